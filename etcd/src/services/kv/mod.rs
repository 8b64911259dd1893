//! The service `KV`. Each request becomes a transaction, except for a plain `Put`, which takes the shorter path of native writes.

mod items;
mod large_range;
mod range_stream;
pub(super) mod request;
pub(super) mod response;
mod txn_parts;

use prost::Message;
use vaultdb_actors::{
    await_own_writes, clean_history, leases, transact, RangePages, Transacted, TxnOptions, SMALL_ANSWER_BYTES,
};
use vaultdb_kv::transaction::{Attach, Get, OpAnswer, Operation, Txn, TxnAnswer};
use vaultdb_kv::{Command, Consistency, Need, ReadError, TxnError};

pub(crate) use txn_parts::check_txn_parts;

use crate::answer::AnswerBody;
use crate::call::Call;
use crate::error::Error;
use crate::proto::etcdserverpb::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, PutRequest, RangeRequest, TxnRequest,
};

/// The outcome of the first attempt to read a range.
enum Read {
    /// The result was small enough to be read at once.
    Whole(Transacted),
    /// The result is too large to be read at once. The first attempt has passed the read barrier, so the store is fresh enough.
    InPages(Get),
}

pub(crate) async fn range(range: RangeRequest, call: &mut Call) -> Result<AnswerBody, Error> {
    match read(range, call).await? {
        Read::Whole(done) => Ok(reply_to_one(call, done).await),
        Read::InPages(get) => Box::pin(large_range::answer(call, get)).await,
    }
}

/// Serves `RangeStream`, which exists only in gRPC.
pub(crate) async fn range_stream(range: RangeRequest, call: &mut Call) -> Result<AnswerBody, Error> {
    request::check_streamable(&range)?;
    let Transacted { revision, mut answer, reservation } = match read(range, call).await? {
        Read::Whole(done) => done,
        Read::InPages(get) => return range_stream::answer(call, get).await,
    };
    let Some((_, OpAnswer::Found(found))) = answer.results.pop() else {
        unreachable!("the response to a read")
    };
    let header = call.header(revision);
    Ok(call.reply_with(reservation, move || range_stream::message(response::range(header, found))).await)
}

/// Tries to read a range as one small result.
async fn read(range: RangeRequest, call: &mut Call) -> Result<Read, Error> {
    let is_serializable = range.serializable;
    let get = match request::range(range)? {
        Operation::Get(get) if RangePages::can_read(&get) => get,
        other => return run(call, other.into(), is_serializable).await.map(Read::Whole),
    };
    let txn = Operation::Get(get.clone()).into();
    let options =
        TxnOptions { results_bytes_max: SMALL_ANSWER_BYTES, ..prepare(call, &txn, is_serializable).await? };
    match transact(&call.worker.node, txn, options, call.scan_deadline()).await {
        Err(TxnError::Read(ReadError::TooLarge { .. })) => Ok(Read::InPages(get)),
        small => Ok(Read::Whole(small?)),
    }
}

pub(crate) async fn put(put: PutRequest, call: &mut Call) -> Result<AnswerBody, Error> {
    check_write_size(call, put.encoded_len())?;
    // Only a plain `Put` becomes a `Set`. One with a lease or another option runs as a transaction.
    let (key, value) = match request::put(put)? {
        Operation::Set { key, value: Some(value), lease: Attach::To(None), with_before: false } => {
            (key, value)
        }
        other @ Operation::Set { value: None, lease: Attach::To(Some(id)), .. } => {
            // Outside of a transaction, etcd reports an unknown lease before a missing key.
            Box::pin(leases::find(&call.worker.node, id, call.deadline)).await?;
            return run_one(call, other, false).await;
        }
        other => return run_one(call, other, false).await,
    };
    call.authorize([Need::WriteKey(&key)])?;
    let pairs = vec![(key, value)];
    call.worker.shared.options.limits.check_pairs(&pairs)?;
    call.confirm_token().await?;
    let committed = call.writer().submit(Command::Set { pairs }, call.deadline).await?;
    Ok(call.reply(&response::put(call.worker.header(committed.applied.revision), None)))
}

pub(crate) async fn delete_range(delete: DeleteRangeRequest, call: &mut Call) -> Result<AnswerBody, Error> {
    check_write_size(call, delete.encoded_len())?;
    run_one(call, request::delete_range(delete)?, false).await
}

pub(crate) async fn txn(txn: TxnRequest, call: &mut Call) -> Result<AnswerBody, Error> {
    let is_serializable = request::is_serializable(&txn);
    // The size limit applies only to a transaction that can write, which is known once it has been converted.
    let fits = check_write_size(call, txn.encoded_len());
    let txn = request::txn_within(txn, call.worker.shared.options.limits.txn_list_max)?;
    if !txn.is_read_only() {
        fits?;
    }
    let Transacted { revision, answer, reservation } = run(call, txn, is_serializable).await?;
    let header = call.header(revision);
    Ok(call.reply_with(reservation, move || response::txn(header, answer)).await)
}

pub(crate) async fn compact(request: CompactionRequest, call: &mut Call) -> Result<AnswerBody, Error> {
    call.waits = request.physical;
    let oldest = u64::try_from(request.revision).map_err(|_| Error::COMPACTED)?;
    let revision = vaultdb_actors::compact(&call.writer(), oldest, call.deadline).await?;
    if request.physical {
        // The compaction has been applied, but any other error would tell the client that nothing was compacted.
        clean_history(&call.worker.node, oldest, call.deadline).await.map_err(|_| Error::TIMED_OUT)?;
    }
    Ok(call.reply(&CompactionResponse { header: call.header(revision) }))
}

fn check_write_size(call: &Call, bytes: usize) -> Result<(), Error> {
    match call.worker.shared.options.flags.write_bytes_max {
        Some(bytes_max) if bytes > bytes_max => Err(Error::TOO_LARGE),
        _ => Ok(()),
    }
}

async fn run_one(call: &mut Call, operation: Operation, is_serializable: bool) -> Result<AnswerBody, Error> {
    let done = run(call, operation.into(), is_serializable).await?;
    Ok(reply_to_one(call, done).await)
}

async fn reply_to_one(call: &Call, done: Transacted) -> AnswerBody {
    let Transacted { revision, answer: TxnAnswer { mut results, .. }, reservation } = done;
    let header = call.header(revision);
    match results.pop().expect("an operation without a condition has run").1 {
        OpAnswer::Found(found) => call.reply_with(reservation, move || response::range(header, found)).await,
        OpAnswer::Set { before } => call.reply_with(reservation, move || response::put(header, before)).await,
        OpAnswer::Deleted { count, before } => {
            call.reply_with(reservation, move || response::delete_range(header, count, before)).await
        }
        OpAnswer::Incremented { .. } => unreachable!("no request of etcd increments"),
        OpAnswer::Txn(answer) => call.reply_with(reservation, move || response::txn(header, answer)).await,
    }
}

pub(super) async fn run(call: &mut Call, txn: Txn, is_serializable: bool) -> Result<Transacted, Error> {
    let options = prepare(call, &txn, is_serializable).await?;
    Ok(transact(&call.writer(), txn, options, call.scan_deadline()).await?)
}

/// Checks the client's access, and chooses the state that the transaction reads.
async fn prepare(call: &mut Call, txn: &Txn, is_serializable: bool) -> Result<TxnOptions, Error> {
    call.authorize(txn.needs())?;
    if is_serializable {
        await_own_writes(&call.worker.node, call.deadline).await;
    } else {
        call.confirm_token().await?;
    }
    call.check_attach(txn.attached_leases()).await?;
    call.term_before_read = is_serializable.then(|| call.worker.node.applied_term());
    let level = if is_serializable { Consistency::Stale } else { Consistency::Linearizable };
    Ok(TxnOptions {
        limits: call.worker.shared.options.limits,
        freshness: level.into(),
        copies: call.wire.copies(),
        ..TxnOptions::default()
    })
}
