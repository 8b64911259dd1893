//! Lets a node that cannot run give its intact state to the members that have lost theirs.
//!
//! Invariant: it answers under an id that no member has. So nobody takes it for a running member, or counts on its vote.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures::StreamExt;
use tokio::sync::OnceCell;
use tokio::time::timeout;
use vaultdb_kv::{version, NodeId};
use vaultdb_storage::{Snapshot, StateFiles, StateMachine, StorageError, StoreOptions};

use crate::identity::Member;
use crate::snapshot::send::{lost, read, ChunkRange, STEP_MAX};
use crate::tasks::spawn_blocking;
use crate::transport::connection::CallError;
use crate::transport::hello::{self, Hello, HelloAnswer};
use crate::transport::link::Link;
use crate::transport::message::{
    self, Reader, Request, Response, Writer, SNAPSHOT_CHUNKS_MAX, SNAPSHOT_CHUNK_BYTES,
};

pub const HOLDER_ID: NodeId = NodeId::MAX;

pub(super) struct Holder {
    /// Has [`HOLDER_ID`], and so has the certificate of the link.
    me: Member,
    pub link: Link,
    data_dir: PathBuf,
    store: StoreOptions,
    /// The snapshot is built for the first member that asks. Until then, the directory stays as it is.
    snapshot: OnceCell<Snapshot>,
}

impl Holder {
    pub fn new(link: Link, me: Member, data_dir: &Path, store: StoreOptions) -> Self {
        Self { me, link, data_dir: data_dir.into(), store, snapshot: OnceCell::new() }
    }

    /// Whether a connection or a build uses the directory.
    pub fn is_busy(self: &Arc<Self>) -> bool {
        Arc::strong_count(self) > 1
    }

    pub async fn serve(self: Arc<Self>, hello: Hello, reader: Reader, mut writer: Writer) -> io::Result<()> {
        let welcome = hello.answer(&self.me, self.store.versions, version::UNSET);
        hello::send(&mut writer, &welcome).await?;
        if !matches!(welcome, HelloAnswer::Welcome { .. }) {
            return Ok(());
        }
        // Pings are answered while the snapshot is built.
        let requests = reader.map(|frame| async {
            let (id, request) = message::parse::<Request>(frame?)?;
            let response = self.answer(request).await;
            io::Result::Ok((id, response.unwrap_or_else(|error| Response::Refused(error.to_string()))))
        });
        let mut answers = requests.buffer_unordered(SNAPSHOT_CHUNKS_MAX);
        let mut out = Vec::new();
        while let Some(answer) = timeout(STEP_MAX, answers.next()).await? {
            let (id, response) = answer?;
            message::push_frame(&mut out, id, &response)?;
            timeout(STEP_MAX, message::write_out(&mut writer, &mut out)).await??;
        }
        Ok(())
    }

    async fn answer(self: &Arc<Self>, request: Request) -> Result<Response, CallError> {
        match request {
            Request::Ping => Ok(Response::Done),
            Request::GetSnapshot => Ok(Response::SnapshotOffer(self.snapshot().await?.meta().clone().into())),
            Request::GetChunk { file, offset } => {
                let range = ChunkRange { file, offset, bytes: SNAPSHOT_CHUNK_BYTES };
                read(self.snapshot().await?, range).await.map(Response::Chunk)
            }
            _ => Err(lost("this node only gives its state")),
        }
    }

    async fn snapshot(self: &Arc<Self>) -> Result<Snapshot, CallError> {
        let holder = self.clone();
        let build = || async {
            let built = spawn_blocking(move || holder.build()).await.map_err(lost)?.map_err(lost)?;
            built.ok_or_else(|| lost("its state is empty"))
        };
        self.snapshot.get_or_try_init(build).await.cloned()
    }

    fn build(&self) -> Result<Option<Snapshot>, StorageError> {
        log::info!("giving the intact state of this node to a member that needs it");
        let files = StateFiles::new(&self.data_dir, &self.store);
        let kept = files.verify_snapshot().ok().flatten();
        // Opening a state that was set back would remove the newer snapshot.
        let kept_id = kept.as_ref().and_then(|snapshot| snapshot.meta().applied.log_id);
        if !files.verify_state().is_ok_and(|applied| applied >= kept_id) {
            return Ok(kept);
        }
        StateMachine::open(&self.data_dir, self.store.clone())?.build_snapshot()?;
        files.verify_snapshot()
    }
}
