//! `POST /v1/copy` and `POST /v1/move`. Each request is one transaction, and its response names the next request.

use actix_web::dev::Payload;
use percent_encoding::percent_encode;
use vaultdb_actors::{copy_part, CopiedPart, CopyObstacle, CopyOrder};
use vaultdb_client::CopyReport;
use vaultdb_kv::limits::KEY_BYTES_MAX;
use vaultdb_kv::{IdempotencyKey, Key, KeyBounds, KeySet, Need};

use crate::audit_log::{name_of_keys, note_names};
use crate::handlers::body::{read_body, NO_BODY};
use crate::problem::{Code, Problem};
use crate::request::history_query::ESCAPED;
use crate::request::key_path::echo;
use crate::request::preconditions::Preconditions;
use crate::request::query::{decode, find, find_flag, find_key};
use crate::response::reply::Reply;
use crate::route::Route;
use crate::worker::{Call, Worker};

pub(crate) async fn copy(worker: &Worker, call: Call<'_>, payload: Payload) -> Result<Reply, Problem> {
    let permit = worker.shared.edge.admission.admit()?;
    let params = call.params()?;
    let query = call.http.uri().query();
    let deadline = call.deadline(worker, &params);
    let (kind, [source, target]) = parse_places(query)?;
    note_names(call.http, vec![name_of_keys(&source), name_of_keys(&target)]);
    let is_move = call.route == Route::Move;
    let needs = [Need::read(&source), Need::read(&target), Need::write(&target)];
    needs
        .into_iter()
        .chain(is_move.then_some(Need::write(&source)))
        .try_for_each(|need| call.caller.check(&need))?;

    let own_id = Preconditions::read(call.http.headers())?.into_idempotency_key()?;
    let after = find_key(query, "after")?;
    // A client may use one key for all parts.
    let own_id = own_id.map(|id| id.derive(&(params.revision, &after)));
    let id = find(query, "part", |text| Ok(IdempotencyKey::new(decode(text)?)?))?.or(own_id);
    let order = CopyOrder {
        source: source.bounds(),
        target: target.bounds(),
        is_move,
        may_overwrite: find_flag(query, "overwrite")?,
        is_dry_run: find_flag(query, "dry_run")?,
        revision: params.revision,
        after,
        may_be_repeated: id.is_none() && params.revision.is_some(),
        id,
    };
    if order.source.intersection(&order.target).is_some() {
        return Err(Problem::parameter("to", "overlaps the source: go through a third prefix"));
    }
    read_body(worker, &call, payload, NO_BODY, &permit, deadline).await?;

    let node = call.writer(worker);
    let limits = worker.shared.options.limits;
    let reserve = |bytes| permit.reserve_body_up_to(bytes);
    let copied = copy_part::<Problem>(&node, order.clone(), limits, reserve, deadline).await?;
    let CopiedPart { began_at, revision, keys, leased, missing, next } =
        copied.map_err(|obstacle| explain(&obstacle, kind, &order))?;
    let complete = next.is_none() && !order.is_dry_run;
    let id = Some(order.next_id());
    let rest = CopyOrder { after: next.or(order.after), id, ..order };
    let next = (!complete)
        .then(|| format!("{}?revision={began_at}&{}", call.route.pattern(), to_query(kind, &rest)));
    let report = CopyReport { complete, keys, leased, revision, next, missing };
    Ok(Reply::json(&report).at(revision))
}

/// Returns the name of the parameter that has the source, and the source and the target.
fn parse_places(query: Option<&str>) -> Result<(&'static str, [KeySet; 2]), Problem> {
    let to = find_key(query, "to")?.ok_or_else(|| Problem::parameter("to", "is required"))?;
    match (find_key(query, "key")?, find_key(query, "prefix")?) {
        (Some(key), None) => Ok(("key", [key, to].map(KeySet::One))),
        (None, Some(prefix)) => {
            Ok(("prefix", [prefix, to].map(|prefix| KeySet::Range(KeyBounds::prefix(prefix.as_bytes())))))
        }
        _ => Err(Problem::parameter("prefix", "give either a key or a prefix")),
    }
}

fn to_query(kind: &str, CopyOrder { source, target, may_overwrite, after, id, .. }: &CopyOrder) -> String {
    let [source, target] = [source, target].map(|keys| percent_encode(&keys.lower, ESCAPED));
    let after = after.as_ref().map(|last| format!("&after={}", percent_encode(last.as_bytes(), ESCAPED)));
    let id = id.as_ref().map(|id| format!("&part={}", id.as_str()));
    format!("{kind}={source}&to={target}&overwrite={may_overwrite}")
        + &String::from_iter([after, id].into_iter().flatten())
}

fn explain(obstacle: &CopyObstacle, kind: &str, order: &CopyOrder) -> Problem {
    let conflict =
        |key: &Key, what| Problem::new(Code::Conflict, format!("the key {} {what}", echo(key.as_bytes())));
    match obstacle {
        CopyObstacle::NoSource => {
            Problem::new(Code::KeyNotFound, format!("nothing has the {kind} {}", echo(&order.source.lower)))
        }
        CopyObstacle::BadName(key) => {
            let detail = format!("the new name of {} would be too long", echo(key.as_bytes()));
            Problem::new(Code::KeyTooLarge, detail).with_limit(KEY_BYTES_MAX as u64)
        }
        CopyObstacle::TargetExists(key) => {
            conflict(key, "exists with another value: to replace it, give --overwrite, or overwrite=true")
        }
        CopyObstacle::TargetIsLeased(key) => conflict(key, "has a lease, so it is not replaced"),
        CopyObstacle::TargetHasChanged(key) => conflict(key, "was written meanwhile, so it is not replaced"),
        CopyObstacle::Contended => {
            Problem::new(Code::Conflict, "the keys change all the time: stop their writers first")
        }
    }
}
