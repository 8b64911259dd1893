//! The method `Snapshot`: a backup of this node, in VaultDB's format or in etcd's (ADR 47).

use std::io::{self, Write};
use std::pin::pin;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::stream::{iter, once, poll_fn, Stream, StreamExt, TryStreamExt};
use tokio::sync::mpsc::{channel, Sender};
use tokio::task::spawn_blocking;
use tokio::time::timeout_at;
use tonic::Code;
use vaultdb_actors::{users, Backup, BackupPart, Padding};
use vaultdb_etcd_data::{Auth, SnapshotWriter};
use vaultdb_kv::backup::{Piece, Protection};
use vaultdb_kv::{Consistency, Need, ReadError};

use super::maintenance::CLUSTER_VERSION;
use crate::answer::AnswerBody;
use crate::call::Call;
use crate::error::Error;
use crate::proto::etcdserverpb::{SnapshotRequest, SnapshotResponse};
use crate::stream;

/// Far below the 4 MiB that gRPC clients accept by default.
const MESSAGE_BYTES: usize = 256 * 1024;
/// Messages that wait for the client.
const MESSAGES_MAX: usize = 4;
/// Longer than an election.
const QUORUM_WAIT_MAX: Duration = Duration::from_secs(3);

pub(crate) async fn snapshot(_: SnapshotRequest, call: &Call) -> Result<AnswerBody, Error> {
    let blocks = match call.worker.shared.options.snapshots_in_etcd_format {
        true => in_etcd_format(call).await?.boxed_local(),
        false => in_own_format(call).await?.boxed_local(),
    };
    let blobs = blocks.map_ok(|block| {
        iter(Vec::from_iter(block.chunks(MESSAGE_BYTES).map(|blob| Ok(block.slice_ref(blob)))))
    });
    let (wire, outbox) = (call.wire, call.client.outbox.clone());
    let message = move |blob| {
        outbox.add(wire.encode_streamed(&SnapshotResponse { blob, version: CLUSTER_VERSION.into() }), None)
    };
    stream::answer(call, blobs.try_flatten().map_ok(message))
}

async fn in_own_format(call: &Call) -> Result<impl Stream<Item = Result<Bytes, Error>> + use<>, Error> {
    let (node, timeout) = (&call.worker.node, call.worker.shared.options.request_timeout);
    // With the hash of an admin's password, an operator could guess it.
    let protection = if call.caller.may(&Need::Admin) { Protection::Open } else { Protection::Sealed };
    let blocks = begin(call).await?.with_credentials(protection).stream(node, timeout, Padding::Etcd)?;
    Ok(blocks.map_err(not_read))
}

async fn begin(call: &Call) -> Result<Backup, Error> {
    Ok(Backup::begin(&call.worker.node, consistency(call).await.into(), call.deadline).await?)
}

fn not_read(error: io::Error) -> Error {
    Error::new(Code::Unavailable, error)
}

/// In etcd mode, a node without a quorum gives what it has, as etcd does.
async fn consistency(call: &Call) -> Consistency {
    if !call.worker.node.mode().is_etcd() {
        return Consistency::Linearizable;
    }
    let now = Instant::now();
    let until = now + QUORUM_WAIT_MAX.min(call.deadline.saturating_duration_since(now) / 2);
    match call.worker.node.local_read_barrier(Consistency::Linearizable.into(), until).await {
        Err(ReadError::NoLeader) => {
            log::warn!("saving a snapshot without a quorum: it may lack the last writes, so compare the revisions of all members");
            Consistency::Stale
        }
        _ => Consistency::Linearizable,
    }
}

/// The first message follows once the keys are sorted by their revisions. Large values are read only then, in the order of the disk.
async fn in_etcd_format(call: &Call) -> Result<impl Stream<Item = Result<Bytes, Error>> + use<>, Error> {
    let (node, shared) = (&call.worker.node, &call.worker.shared);
    let turn = timeout_at(call.deadline.into(), shared.snapshot_turn.clone().lock_owned()).await;
    let Ok(turn) = turn else {
        // etcd's clients match the text of this error, so only the log can explain it.
        log::warn!(
            "refused a snapshot with \"too many requests\", because this node saves one at a time and another is in progress: \
             try again when that has ended, or use another member"
        );
        return Err(Error::TOO_MANY_REQUESTS);
    };
    let backup = begin(call).await?;
    let header = backup.header.clone();
    let auth = Auth::new(users::known(node), call.worker.is_auth_enabled());
    if !auth.users.users().is_empty() {
        // The file has the hashes of their passwords.
        call.caller.check(&Need::Admin)?;
    }
    let (read, large_values) = backup.without_blobs(node, shared.options.request_timeout)?;
    let room = node.status().await.disk.map_or(u64::MAX, |disk| disk.scratch_bytes);
    let scratch_dir = shared.options.scratch_dir.clone();
    let (parts_in, mut parts) = channel::<io::Result<BackupPart>>(1);
    let (blobs_in, mut blobs) = channel(MESSAGES_MAX);
    // It ends soon after the client has gone, because that closes both channels.
    spawn_blocking(move || {
        let _turn = turn;
        let convert = || {
            let failed = |error| Error::new(Code::FailedPrecondition, error);
            let mut writer = SnapshotWriter::new(&scratch_dir, room, auth).map_err(failed)?;
            writer.add(Piece::Header(header)).map_err(failed)?;
            loop {
                let part = parts.blocking_recv().unwrap_or(Err(io::ErrorKind::UnexpectedEof.into()));
                let part = part.map_err(not_read)?;
                let is_last = part.is_last();
                let added = match part {
                    BackupPart::Leases(leases) => writer.add(Piece::Leases(leases)),
                    BackupPart::Keys(page) => writer.add_page(page),
                };
                added.map_err(failed)?;
                if is_last {
                    return writer
                        .finish_with(Messages(&blobs_in), &|ids| large_values.read(ids))
                        .map_err(failed);
                }
            }
        };
        if let Err(error) = convert() {
            // The client may have gone.
            let _ = blobs_in.blocking_send(Err(error));
        }
    });
    let feeding = async move {
        let mut read = pin!(read);
        while let Some(part) = read.next().await {
            if parts_in.send(part).await.is_err() {
                break;
            }
        }
        poll_fn(move |context| blobs.poll_recv(context))
    };
    Ok(once(feeding).flatten())
}

struct Messages<'s>(&'s Sender<Result<Bytes, Error>>);

impl Write for Messages<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let blob = &bytes[..bytes.len().min(MESSAGE_BYTES)];
        let sent = self.0.blocking_send(Ok(Bytes::copy_from_slice(blob)));
        sent.map(|()| blob.len()).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
