//! `GET /v1/usage`: keys, bytes and recent writes for each next part of the keys' paths.

use std::time::Duration;

use vaultdb_actors::{History, Measure, UsagePart, UsageReport, UsageRequest, USAGE_SCAN_BYTES};
use vaultdb_client::{PartUsage, Usage, UsageAmount, UsageOrder, UsageQuery, UsageSize, UsageTotal};
use vaultdb_kv::limits::KEY_BYTES_MAX;
use vaultdb_kv::units::parse_duration;
use vaultdb_kv::{unix_ms, BadInput, KeyBounds, KeySet, Need};

use crate::problem::Problem;
use crate::request::query::{decode, find, find_bytes, number, parse_bool};
use crate::response::reply::Reply;
use crate::worker::{Call, Worker};

const PARTS_MAX: u64 = 1_000;
const SEPARATOR_BYTES_MAX: usize = 16;

pub(crate) async fn usage(worker: &Worker, call: Call<'_>) -> Result<Reply, Problem> {
    let (params, request) = (call.params()?, parse(call.http.uri().query())?);
    call.caller.check(&Need::read(&KeySet::Range(KeyBounds::prefix(&request.prefix))))?;
    let read = move |history: &History<'_>| history.usage(&request, unix_ms());
    let (report, consistency) = call.read_history(worker, &params, read).await?;
    let usage = answer(report);
    Ok(Reply::json(&usage).at(usage.revision).of_read(consistency))
}

fn parse(query: Option<&str>) -> Result<UsageRequest, Problem> {
    let default = UsageQuery::default();
    let prefix = find_bytes(query, "prefix")?.unwrap_or(default.prefix);
    if prefix.len() > KEY_BYTES_MAX {
        return Err(BadInput::KeyTooLarge { bytes: prefix.len() }.into());
    }
    let separator = find_bytes(query, "separator")?.unwrap_or(default.separator);
    if separator.len() > SEPARATOR_BYTES_MAX {
        return Err(Problem::parameter(
            "separator",
            format!("must have at most {SEPARATOR_BYTES_MAX} bytes"),
        ));
    }
    let window = find(query, "window", parse_window)?.unwrap_or(default.window);
    let is_exact = find(query, "exact", |value| parse_bool("exact", value))?.unwrap_or(default.exact);
    Ok(UsageRequest {
        prefix: prefix.into(),
        separator: separator.into(),
        largest_by: match find(query, "sort", parse_order)?.unwrap_or(default.sort) {
            UsageOrder::Bytes => Measure::Bytes,
            UsageOrder::Keys => Measure::Keys,
            UsageOrder::Writes => Measure::Writes,
        },
        parts_max: find(query, "limit", parse_limit)?.unwrap_or(default.limit),
        window_ms: window.as_millis().try_into().unwrap_or(u64::MAX),
        scan_bytes_max: if is_exact { u64::MAX } else { USAGE_SCAN_BYTES },
    })
}

fn parse_order(value: &str) -> Result<UsageOrder, Problem> {
    decode(value)?.parse().map_err(|reason: &str| Problem::parameter("sort", reason))
}

fn parse_window(value: &str) -> Result<Duration, Problem> {
    parse_duration(&decode(value)?).map_err(|reason| Problem::parameter("window", reason))
}

fn parse_limit(value: &str) -> Result<usize, Problem> {
    match number(&decode(value)?) {
        Some(limit @ 1..=PARTS_MAX) => Ok(limit as usize),
        _ => Err(Problem::parameter("limit", format!("must be from 1 to {PARTS_MAX}")).with_limit(PARTS_MAX)),
    }
}

fn answer(UsageReport { revision, parts, size, is_exact, writes, unread, window_ms }: UsageReport) -> Usage {
    let amount = UsageAmount { keys: size.keys, bytes: size.bytes, writes };
    let rest = parts.iter().fold(amount, |rest, part| UsageAmount {
        keys: rest.keys - part.size.keys,
        bytes: rest.bytes - part.size.bytes,
        writes: rest.writes - part.writes,
    });
    let parts = parts.into_iter().map(|UsagePart { name, is_folder, size, writes, is_exact }| PartUsage {
        key: name.into(),
        folder: is_folder,
        amount: UsageAmount { keys: size.keys, bytes: size.bytes, writes },
        exact: is_exact,
    });
    let (total, unread) =
        (UsageTotal { amount, exact: is_exact }, UsageSize { keys: unread.keys, bytes: unread.bytes });
    Usage { revision, total, parts: parts.collect(), rest, unread, window_ms }
}
