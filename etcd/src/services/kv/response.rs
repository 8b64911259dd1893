//! From the answers of transactions to those of etcd.

use vaultdb_kv::transaction::{Found, Item, OpAnswer, TxnAnswer};
use vaultdb_kv::{LeaseId, Revision, Versioned};

use crate::proto::etcdserverpb::response_op::Response;
use crate::proto::etcdserverpb::{
    DeleteRangeResponse, PutResponse, RangeResponse, ResponseHeader, ResponseOp, TxnResponse,
};
use crate::proto::mvccpb::KeyValue;

type Header = Option<ResponseHeader>;

pub(crate) fn key_value((key, Versioned { value, revision, created, version, lease }): Item) -> KeyValue {
    KeyValue {
        key: key.into(),
        create_revision: created as i64,
        mod_revision: revision as i64,
        version: version as i64,
        value,
        lease: lease.map_or(0, LeaseId::get),
    }
}

pub(super) fn range(header: Header, Found { items, count, more }: Found) -> RangeResponse {
    RangeResponse { header, kvs: items.into_iter().map(key_value).collect(), more, count: count as i64 }
}

pub(super) fn put(header: Header, before: Option<Item>) -> PutResponse {
    PutResponse { header, prev_kv: before.map(key_value) }
}

pub(super) fn delete_range(header: Header, count: u64, before: Vec<Item>) -> DeleteRangeResponse {
    DeleteRangeResponse {
        header,
        deleted: count as i64,
        prev_kvs: before.into_iter().map(key_value).collect(),
    }
}

pub(super) fn txn(header: Header, TxnAnswer { succeeded, results }: TxnAnswer) -> TxnResponse {
    TxnResponse { header, succeeded, responses: results.into_iter().map(operation).collect() }
}

/// As in etcd, its header has only the revision, and that of a nested transaction is empty.
fn operation((revision, answer): (Revision, OpAnswer)) -> ResponseOp {
    let header = Some(ResponseHeader { revision: revision as i64, ..ResponseHeader::default() });
    let response = match answer {
        OpAnswer::Found(found) => Response::ResponseRange(range(header, found)),
        OpAnswer::Set { before } => Response::ResponsePut(put(header, before)),
        OpAnswer::Deleted { count, before } => {
            Response::ResponseDeleteRange(delete_range(header, count, before))
        }
        OpAnswer::Incremented { .. } => unreachable!("no request of etcd increments"),
        OpAnswer::Txn(nested) => Response::ResponseTxn(txn(Some(ResponseHeader::default()), nested)),
    };
    ResponseOp { response: Some(response) }
}
