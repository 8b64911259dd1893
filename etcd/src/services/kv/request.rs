//! From the requests of etcd to transactions.

use std::ops::RangeInclusive;

use bytes::Bytes;
use tonic::Code;
use vaultdb_kv::limits::KEY_BYTES_MAX;
use vaultdb_kv::transaction::{Attach, Compare, Detail, Get, Operand, Operation, Relation, SortBy, Txn};
use vaultdb_kv::{Key, KeyBounds, KeySet, LeaseId, Revision};

use crate::error::Error;
use crate::proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use crate::proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use crate::proto::etcdserverpb::request_op::Request;
use crate::proto::etcdserverpb::{self, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest};

pub(crate) fn key_set(key: Bytes, range_end: &[u8]) -> Result<KeySet, Error> {
    if key.len() > KEY_BYTES_MAX && range_end.is_empty() {
        // No such key exists, and no other key is in this range.
        let bound = |last: u8| [&key[..KEY_BYTES_MAX], &[last]].concat();
        return Ok(KeySet::Range(KeyBounds { lower: bound(0), upper: Some(bound(1)) }));
    }
    if key.is_empty() || range_end.is_empty() {
        return Ok(KeySet::One(Key::new(key)?));
    }
    // Further bytes make no difference to any key.
    let bound = |bytes: &[u8]| bytes[..bytes.len().min(KEY_BYTES_MAX + 1)].to_vec();
    Ok(KeySet::Range(KeyBounds { lower: bound(&key), upper: (range_end != [0]).then(|| bound(range_end)) }))
}

pub(crate) fn positive(number: i64) -> Option<u64> {
    u64::try_from(number).ok().filter(|number| *number > 0)
}

fn revisions(min: i64, max: i64) -> RangeInclusive<Revision> {
    let max = if max == 0 { Revision::MAX } else { positive(max).unwrap_or(0) };
    positive(min).unwrap_or(0)..=max
}

pub(super) fn range(range: RangeRequest) -> Result<Operation, Error> {
    Ok(Operation::Get(Get {
        keys: key_set(range.key, &range.range_end)?,
        revision: positive(range.revision),
        limit: positive(range.limit),
        sort_by: match SortTarget::try_from(range.sort_target).map_err(|_| Error::INVALID_SORT)? {
            SortTarget::Key => SortBy::Key,
            SortTarget::Version => SortBy::Version,
            SortTarget::Create => SortBy::Created,
            SortTarget::Mod => SortBy::Revision,
            SortTarget::Value => SortBy::Value,
        },
        descending: SortOrder::try_from(range.sort_order).map_err(|_| Error::INVALID_SORT)?
            == SortOrder::Descend,
        detail: match (range.count_only, range.keys_only) {
            (true, _) => Detail::CountOnly,
            (false, true) => Detail::KeysOnly,
            (false, false) => Detail::Values,
        },
        changed_in: revisions(range.min_mod_revision, range.max_mod_revision),
        created_in: revisions(range.min_create_revision, range.max_create_revision),
    }))
}

/// etcd has the same restrictions, and its clients fall back on `Range` after this code.
pub(super) fn check_streamable(range: &RangeRequest) -> Result<(), Error> {
    let refuse = |what| Err(Error::new(Code::Unimplemented, format!("RangeStream does not support {what}")));
    let filters = [
        range.min_mod_revision,
        range.max_mod_revision,
        range.min_create_revision,
        range.max_create_revision,
    ];
    if range.sort_target() != SortTarget::Key || range.sort_order() == SortOrder::Descend {
        refuse("custom sort orders")
    } else if filters != [0; 4] {
        refuse("revision filters")
    } else {
        Ok(())
    }
}

pub(super) fn put(put: PutRequest) -> Result<Operation, Error> {
    let key = Key::new(put.key)?;
    if put.ignore_value && !put.value.is_empty() {
        return Err(Error::VALUE_PROVIDED);
    }
    if put.ignore_lease && put.lease != 0 {
        return Err(Error::LEASE_PROVIDED);
    }
    Ok(Operation::Set {
        key,
        value: (!put.ignore_value).then_some(put.value),
        lease: if put.ignore_lease { Attach::Unchanged } else { Attach::To(LeaseId::new(put.lease)) },
        with_before: put.prev_kv,
    })
}

pub(super) fn delete_range(delete: DeleteRangeRequest) -> Result<Operation, Error> {
    Ok(Operation::Delete { keys: key_set(delete.key, &delete.range_end)?, with_before: delete.prev_kv })
}

/// The node checks the lengths, too. But if a list is too long and has an invalid operation, etcd reports the length.
pub(super) fn txn_within(txn: TxnRequest, items_max: usize) -> Result<Txn, Error> {
    let longest = txn.compare.len().max(txn.success.len()).max(txn.failure.len());
    let items_left = items_max.checked_sub(longest).ok_or(Error::TOO_MANY_OPERATIONS)?;
    let operation = |request| operation(request, items_left);
    Ok(Txn {
        compare: txn.compare.into_iter().map(compare).collect::<Result<_, _>>()?,
        success: txn.success.into_iter().map(operation).collect::<Result<_, _>>()?,
        failure: txn.failure.into_iter().map(operation).collect::<Result<_, _>>()?,
    })
}

/// Whether it has only stale reads. One without operations has not asked for stale comparisons.
pub(super) fn is_serializable(txn: &TxnRequest) -> bool {
    let mut requests = txn.success.iter().chain(&txn.failure).map(|operation| &operation.request).peekable();
    requests.peek().is_some()
        && requests.all(|request| matches!(request, Some(Request::RequestRange(range)) if range.serializable))
}

fn operation(operation: RequestOp, items_max: usize) -> Result<Operation, Error> {
    // That is what etcd says of an empty operation.
    match operation.request.ok_or(Error::KEY_NOT_FOUND)? {
        Request::RequestRange(request) => range(request),
        Request::RequestPut(request) => put(request),
        Request::RequestDeleteRange(request) => delete_range(request),
        Request::RequestTxn(request) => txn_within(request, items_max).map(Operation::Txn),
    }
}

fn compare(compare: etcdserverpb::Compare) -> Result<Compare, Error> {
    let keys = key_set(compare.key, &compare.range_end)?;
    let relation = match CompareResult::try_from(compare.result).map_err(Error::invalid)? {
        CompareResult::Equal => Relation::Equal,
        CompareResult::NotEqual => Relation::NotEqual,
        CompareResult::Less => Relation::Less,
        CompareResult::Greater => Relation::Greater,
    };
    let operand =
        match (CompareTarget::try_from(compare.target).map_err(Error::invalid)?, compare.target_union) {
            (CompareTarget::Version, Some(TargetUnion::Version(version))) => Operand::Version(version),
            (CompareTarget::Version, _) => Operand::Version(0),
            (CompareTarget::Create, Some(TargetUnion::CreateRevision(revision))) => {
                Operand::Created(revision)
            }
            (CompareTarget::Create, _) => Operand::Created(0),
            (CompareTarget::Mod, Some(TargetUnion::ModRevision(revision))) => Operand::Revision(revision),
            (CompareTarget::Mod, _) => Operand::Revision(0),
            (CompareTarget::Value, Some(TargetUnion::Value(value))) => Operand::Value(value),
            (CompareTarget::Value, _) => Operand::Value(Bytes::new()),
            (CompareTarget::Lease, Some(TargetUnion::Lease(lease))) => Operand::Lease(lease),
            (CompareTarget::Lease, _) => Operand::Lease(0),
        };
    Ok(Compare { keys, relation, operand })
}
