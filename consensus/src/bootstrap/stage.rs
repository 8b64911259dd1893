//! Gives a new node the data of a restored cluster: builds them in a folder of its data directory, then moves them up.
//!
//! Invariant: the directory has no identity while it has a part of those data, so no node starts on that part.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use vaultdb_kv::{failpoint, Command, MemberAddr};
use vaultdb_storage::{create_dir, remove, sync, LogId, Op, StateMachine, StorageError};

use super::decision::Proposal;
use super::donors::Offer;
use super::error::BootError;
use super::facts::Entry;
use super::options::BootOptions;
use crate::cluster_id::mark_founded;
use crate::identity::{self, Identity, Newcomer, FIRST_NODE_ID};
use crate::log_entry::{self, MembershipRecord, PeerNode};
use crate::offline::begin_log;
use crate::options::NodeOptions;
use crate::snapshot::fetch::fetch_offer;
use crate::tasks::spawn_blocking;
use crate::transport::connection::CallError;

const STAGE: &str = "restoring";

/// Makes this node the first of the proposed cluster, with its backup or its foreign data. Nothing may have its stores open.
pub(super) async fn restore(
    options: &BootOptions,
    data_dir: &Path,
    me: Newcomer,
    proposal: Proposal,
) -> Result<(), BootError> {
    let restorer = options.restorer.clone().expect("a node with data to restore has a restorer");
    let node = options.node.clone();
    let secrets = options.cluster_secrets.clone();
    let data_dir = data_dir.to_owned();
    // Without peers, the node would restore the backup again after the loss of its disk. Then it must give way as if it had founded.
    let is_alone = options.restores_backup() && options.entry == Entry::Alone && !options.forces;
    let restore = move || {
        let stage = data_dir.join(STAGE);
        remove(&stage)?;
        create_dir(&stage)?;
        restorer.restore(&stage, secrets.as_deref()).map_err(BootError::Failed)?;
        let restored = Identity::load(&stage, &me.name)?;
        let mut restored = restored.ok_or_else(|| BootError::Fatal("the restore left no identity".into()))?;
        if is_alone {
            restored.cluster_id = restored.cluster_id.as_deref().map(mark_founded);
        }
        let store = StateMachine::open(&stage, node.store.clone())?;
        let LogId { term, index } = store.applied().log_id.unwrap_or_default();
        let ids = (index + 1..).map(|index| LogId { term, index });
        store.apply(&ids.zip(enrolment(&me, proposal)).collect::<Vec<_>>())?;
        store.build_snapshot()?;
        finish(&data_dir, &node, store, &Identity { instance: me.instance, ..restored })
    };
    spawn_blocking(restore).await?
}

/// The entries that make the plan a part of the restored state. With all voters in it, Raft itself commits nothing on a minority.
fn enrolment(me: &Newcomer, Proposal { mut voters, learners }: Proposal) -> Vec<Op> {
    // The restore has given this node the first id.
    voters.sort_by_key(|node| node != me);
    let voter_ids = (FIRST_NODE_ID..).take(voters.len()).collect();
    let voters = voters.into_iter().map(|node| (PeerNode::voter(node.name, node.addr), Some(node.instance)));
    let learners = learners.into_iter().map(|learner| {
        let addr = MemberAddr { raft: learner.address, http: String::new() };
        let instance = me.foreign.as_ref().map(|data| data.learner_instance(learner.id));
        (PeerNode { name: learner.name, addr, stays_learner: true }, instance)
    });
    let mut entries = Vec::new();
    let mut nodes = BTreeMap::new();
    for (id, (node, instance)) in (FIRST_NODE_ID..).zip(voters.chain(learners)) {
        let register = Command::RegisterNode { name: node.name.clone(), instance, addr: node.addr.clone() };
        entries.push(Op::Command(register.into()));
        nodes.insert(id, node);
    }
    entries
        .push(Op::Membership(log_entry::encode(&MembershipRecord { voters: vec![voter_ids], nodes }).into()));
    entries
}

/// Makes this node that member, with the offered state. After the inner error, another attempt may succeed.
pub(super) async fn copy(
    options: &BootOptions,
    data_dir: &Path,
    member: Identity,
    offer: Offer,
) -> Result<Result<(), CallError>, BootError> {
    let stage = data_dir.join(STAGE);
    let store = options.node.store.clone();
    let open = move || create_dir(&stage).and_then(|()| StateMachine::open(&stage, store));
    let store = Arc::new(spawn_blocking(open).await??);
    let fetched = fetch_offer(&offer.connection, store.clone(), offer.meta).await;
    // The donor need not keep its snapshot during the installation.
    drop(offer.connection);
    let snapshot = match fetched {
        Ok(snapshot) => snapshot,
        Err(error) => return Ok(Err(error)),
    };
    let node = options.node.clone();
    let data_dir = data_dir.to_owned();
    let install = move || {
        store.install_snapshot(&snapshot)?;
        finish(&data_dir, &node, Arc::into_inner(store).expect("the fetch has ended"), &member)
    };
    spawn_blocking(install).await?.map(Ok)
}

/// Adds the log and the identity to the staged state, and puts all three in their place.
fn finish(
    data_dir: &Path,
    node: &NodeOptions,
    store: StateMachine,
    member: &Identity,
) -> Result<(), BootError> {
    let stage = data_dir.join(STAGE);
    let applied = store.applied().log_id.unwrap_or_default();
    drop(store);
    begin_log(&stage, node.log.clone(), applied, member.node_id.expect("a member has an id"))?;
    member.save(&stage)?;
    failpoint::reach("restore-staged");
    Ok(move_up(&stage, data_dir)?)
}

/// The folder with the identity that counts. That is the stage while its data are being moved.
pub(super) fn place_of_identity(data_dir: &Path) -> PathBuf {
    let stage = data_dir.join(STAGE);
    let has_identity = |dir: &Path| dir.join(identity::FILE.name).exists();
    match has_identity(&stage) && !has_identity(data_dir) {
        true => stage,
        false => data_dir.into(),
    }
}

/// Finishes a move that was interrupted, and removes a stage that was not complete.
pub(super) fn clean_up(data_dir: &Path) -> Result<(), StorageError> {
    let stage = data_dir.join(STAGE);
    match place_of_identity(data_dir) == stage {
        true => move_up(&stage, data_dir),
        false => remove(&stage),
    }
}

fn move_up(stage: &Path, data_dir: &Path) -> Result<(), StorageError> {
    let entries = fs::read_dir(stage).and_then(Iterator::collect::<io::Result<Vec<_>>>);
    let mut entries = entries.map_err(StorageError::cannot("list", stage))?;
    // The identity moves last, so no node starts on half of the data.
    entries.sort_by_key(|entry| entry.file_name() == identity::FILE.name);
    remove(&data_dir.join(identity::FILE.name))?;
    for entry in entries {
        // The steps must reach the disk in this order.
        sync(data_dir)?;
        let target = data_dir.join(entry.file_name());
        remove(&target)?;
        failpoint::reach("restore-moving");
        fs::rename(entry.path(), &target).map_err(StorageError::cannot("create", &target))?;
    }
    sync(data_dir)?;
    remove(stage)
}
