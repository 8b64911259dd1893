//! Damages the disk of a node, and does what its next start would do about that.

use std::time::Duration;

use tokio::time::{sleep, timeout};
use vaultdb_storage::sim_disk::Image;
use vaultdb_storage::END_MARK;

use crate::cluster::{Cluster, REQUEST_MAX};
use crate::events::record;
use crate::random::Random;

/// The log loses its end, or is set back by `lasts`. A node that notices that joins again under a new id.
pub async fn damage_log(cluster: &Cluster, node: usize, lasts: Duration, random: &mut Random) {
    let damage = async {
        let older = cluster.with(node, |node| node.copy_disk()).log;
        sleep(lasts).await;
        // A power cut may take the last second of the mark with it, so the node must have run since the last one.
        if !cluster.is_complete().await {
            return;
        }
        cluster.kill(node, None);
        let opens = cluster.with(node, |node| {
            let mut disk = node.copy_disk();
            harm(&mut disk.log, older, random);
            node.set_disk(disk);
            node.log_opens()
        });
        record(&format!("the log of {} is damaged, and opens: {opens}", cluster.name(node)));
        match opens {
            true => cluster.start(node),
            false => cluster.rebuild(node).await,
        }
    };
    cluster.while_one_is_spare(damage).await;
}

fn harm(log: &mut Image, mut older: Image, random: &mut Random) {
    let used =
        |(name, bytes): (&String, &Vec<u8>)| Some((name.clone(), bytes.iter().rposition(|byte| *byte != 0)?));
    let Some((newest, end)) = log.iter().rev().filter(|(name, _)| *name != END_MARK).find_map(used) else {
        return;
    };
    let from = random.between(0, end as u64) as usize;
    match random.below(4) {
        0 => log.entry(newest).or_default().truncate(from),
        1 => log.entry(newest).or_default()[from..].fill(0),
        2 => log.retain(|name, _| *name < newest || name == END_MARK),
        _ => {
            older.extend(log.remove_entry(END_MARK));
            *log = older;
        }
    }
}

/// The node starts again with its own log and the state of the donor, unless that is too old for the log.
pub async fn replace_state(cluster: &Cluster, node: usize, donor: usize, random: &mut Random) {
    let Some(client) = cluster.client(donor) else { return };
    let build =
        client.ask(async |donor| tokio::task::spawn_blocking(move || donor.store().build_snapshot()).await);
    let Ok(Some(Ok(Ok(snapshot)))) = timeout(REQUEST_MAX, build).await else { return };
    cluster.kill(node, Some(random));
    cluster.with(node, |node| {
        let mut disk = node.copy_disk();
        let applied = snapshot.meta().applied.log_id;
        if applied > disk.snapshot.as_ref().and_then(|own| own.meta().applied.log_id) {
            record(&format!("{} gets a state up to {applied:?}", node.member.name));
            disk.snapshot = Some(snapshot);
            node.set_disk(disk);
        }
    });
    cluster.start(node);
}
