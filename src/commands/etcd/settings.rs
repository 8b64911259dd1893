//! Turns etcd's flags into the configuration of a node. `VAULTDB_*` variables give the settings that etcd lacks.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::Duration;

use vaultdb_config::{load, Config, FileText, FlagValue, Sources};
use vaultdb_kv::limits::{BATCH_BYTES_MAX, VALUE_BYTES_MAX_MAX};
use vaultdb_kv::units::parse_duration;
use vaultdb_kv::NodeMode;

use super::flags::{invalid, whole_number, Flags};
use crate::failure::Failure;

pub const CLIENT_URL: &str = "http://localhost:2379";
/// etcd keeps all history until a client compacts it, and a removed member exits with 0.
const DEFAULTS: &str =
    "id = 'etcd'\nhistory_retention = '366d'\nexit_code_when_removed = 0\nmetrics_public = true";
/// The beginnings of the variables about names, ports, trust and joining. Only etcd's flags decide these.
const DECIDED_BY_FLAGS: [&str; 17] = [
    "ID",
    "DATA_DIR",
    "CONFIG",
    "INMEM",
    "RADDR",
    "ETCD_ADDR",
    "ADVERTISE_RADDR",
    "ADVERTISE_ETCD_ADDR",
    "JOIN",
    "PEERS",
    "BOOTSTRAP_",
    "LEARNER",
    "INSECURE",
    "CLUSTER_SECRET",
    "TLS_",
    "CLIENT_CERT",
    "JWT_",
];
/// Whoever sets one of these variables expects a closed node, so they are refused instead of ignored.
const PROMISING_SECURITY: [&str; 4] =
    ["VAULTDB_CLUSTER_SECRET", "VAULTDB_JOIN_TOKEN", "VAULTDB_TLS_CERT", "VAULTDB_TLS_CLIENT_CA"];
/// The limits of `history_retention` and `history_revisions_min`.
const RETENTION_MAX: Duration = Duration::from_secs(366 * 24 * 3_600);
const RETAINED_REVISIONS_MAX: u128 = 1_000_000_000;
const ETCD_ELECTION_TIMEOUT_MS: u64 = 1_000;
const ETCD_HEARTBEAT_INTERVAL_MS: u64 = 100;
/// etcd demands the same, and so does the configuration.
const HEARTBEATS_PER_ELECTION: u64 = 5;

pub fn member_name(flags: &Flags) -> &str {
    flags.get("name").unwrap_or("default")
}

pub fn etcd_dir(flags: &Flags) -> PathBuf {
    flags.get("data-dir").map_or_else(|| format!("{}.etcd", member_name(flags)), str::to_owned).into()
}

/// The node has no name, addresses or peers yet.
pub fn configure(flags: &Flags, env: &[(OsString, OsString)], data_dir: &Path) -> Result<Config, Failure> {
    refuse_native_security(env)?;
    let restores = env.iter().any(|(name, _)| name == "VAULTDB_RESTORE_FROM");
    let is_decided = |(name, _): &(OsString, OsString)| {
        let name = name.to_str().and_then(|name| name.strip_prefix("VAULTDB_"));
        // In this mode, `insecure` only allows the restore of a secure cluster without authentication.
        let name = name.filter(|name| !(restores && *name == "INSECURE"));
        name.is_some_and(|name| DECIDED_BY_FLAGS.iter().any(|start| name.starts_with(start)))
    };
    let (ignored, env): (Vec<_>, Vec<_>) = env.iter().cloned().partition(is_decided);
    let mut values = vec![FlagValue { key: "data_dir", shown: "flag --data-dir", value: data_dir.into() }];
    let mut notices = flags.notices.clone();
    let translated =
        [timing(flags)?, history(flags, &mut notices)?, others(flags, &mut notices)?].into_iter().flatten();
    values.extend(translated.map(|(key, shown, value)| FlagValue { key, shown, value: value.into() }));
    let has_http = env.iter().any(|(name, value)| name == "VAULTDB_HADDR" && !value.is_empty());
    let file = Some(FileText { path: "the defaults of etcd", text: DEFAULTS });
    let mut config =
        load(Sources { mode: NodeMode::Etcd, file, env, flags: values }).map_err(Failure::usage)?;
    let ignored =
        ignored.iter().map(|(name, _)| format!("variable {} has no effect in etcd mode", name.display()));
    config.notices.extend(ignored.chain(notices));
    let advertised = flags.urls("advertise-client-urls", CLIENT_URL)?;
    config.allowed_hosts.extend(advertised.into_iter().map(|(_, url)| url.address));
    if has_http {
        // This tells the memory budget that there are two servers.
        config.etcd_addr = flags.urls("listen-client-urls", CLIENT_URL)?.pop().map(|(_, url)| url.address);
    } else {
        (config.haddr, config.advertise_haddr) = Default::default();
    }
    Ok(config)
}

fn refuse_native_security(env: &[(OsString, OsString)]) -> Result<(), Failure> {
    let mut names = env.iter().filter(|(_, value)| !value.is_empty()).filter_map(|(name, _)| name.to_str());
    match names.find(|name| PROMISING_SECURITY.iter().any(|start| name.starts_with(start))) {
        Some(name) => Err(Failure::usage(format!(
            "variable {name} protects nothing in etcd mode: unset it, and see docs/etcd/etcd-mode.md, \"Access control\""
        ))),
        None => Ok(()),
    }
}

/// A setting, the flag that errors name, and the value.
type Translated = Vec<(&'static str, &'static str, String)>;

/// Without either flag, the node keeps its own timeouts, which fail over sooner.
fn timing(flags: &Flags) -> Result<Translated, Failure> {
    let (election, heartbeat) = match (flags.number("election-timeout")?, flags.number("heartbeat-interval")?)
    {
        (None, None) => return Ok(Vec::new()),
        (election, heartbeat) => (election.unwrap_or(ETCD_ELECTION_TIMEOUT_MS), heartbeat),
    };
    let heartbeat = heartbeat.unwrap_or(ETCD_HEARTBEAT_INTERVAL_MS.min(election / HEARTBEATS_PER_ELECTION));
    Ok(vec![
        ("election_timeout_ms_min", "flag --election-timeout", election.to_string()),
        ("election_timeout_ms_max", "flag --election-timeout", election.saturating_mul(2).to_string()),
        ("heartbeat_interval_ms", "flag --heartbeat-interval", heartbeat.to_string()),
    ])
}

fn history(flags: &Flags, notices: &mut Vec<String>) -> Result<Translated, Failure> {
    const SHOWN: &str = "flag --auto-compaction-retention";
    let text = flags.get("auto-compaction-retention").unwrap_or("0");
    let retention = |of_number: fn(u64) -> Duration| {
        duration(text, of_number).map_err(|reason| invalid("auto-compaction-retention", reason))
    };
    let mut keep_longest = || {
        notices.push(format!("{SHOWN} is {text}, but the limit is 366 days"));
        Vec::new()
    };
    let mut settings = match flags.get("auto-compaction-mode").unwrap_or("periodic") {
        "periodic" => match retention(|hours| Duration::from_secs(hours.saturating_mul(3_600)))? {
            Duration::ZERO => Vec::new(),
            time if time > RETENTION_MAX => keep_longest(),
            time => vec![("history_retention", SHOWN, format!("{}ms", time.as_millis()))],
        },
        // etcd takes a duration for as many revisions as it has nanoseconds.
        "revision" => match retention(Duration::from_nanos)?.as_nanos() {
            0 => Vec::new(),
            count if count > RETAINED_REVISIONS_MAX => keep_longest(),
            count => vec![
                ("history_retention", SHOWN, "0".into()),
                ("history_revisions_min", SHOWN, count.to_string()),
            ],
        },
        other => {
            return Err(invalid("auto-compaction-mode", format!("\"{other}\" is not periodic or revision")))
        }
    };
    // The history alone must not fill the quota.
    let limit = quota_bytes(flags)?
        .map(|quota| quota / 2)
        .filter(|limit| *limit < Config::default().raft.history.bytes_max);
    settings.extend(
        limit.map(|limit| ("history_bytes_max", "half of flag --quota-backend-bytes", limit.to_string())),
    );
    Ok(settings)
}

/// # Errors
/// If it is no number. A negative one means no quota.
pub fn quota_bytes(flags: &Flags) -> Result<Option<u64>, Failure> {
    match flags
        .get("quota-backend-bytes")
        .and_then(|text| text.strip_prefix('-'))
        .and_then(whole_number)
        .is_some()
    {
        true => Ok(None),
        false => flags.number("quota-backend-bytes"),
    }
}

fn others(flags: &Flags, notices: &mut Vec<String>) -> Result<Translated, Failure> {
    let request_bytes = flags.number("max-request-bytes")?;
    if let Some(bytes) = request_bytes.filter(|bytes| *bytes > BATCH_BYTES_MAX as u64) {
        notices.push(format!(
            "flag --max-request-bytes is {bytes}, but the limits are {VALUE_BYTES_MAX_MAX} bytes for one value, and \
             {BATCH_BYTES_MAX} for several in one transaction"
        ));
    }
    // A request is always larger than its value.
    let value_bytes = request_bytes.map(|bytes| (bytes - 1).min(VALUE_BYTES_MAX_MAX as u64).to_string());
    // The YAML file has it in nanoseconds.
    let progress =
        flags.get("watch-progress-notify-interval").filter(|text| !matches!(*text, "0" | "0s")).map(|text| {
            whole_number(text)
                .map_or_else(|| text.to_owned(), |nanoseconds| format!("{}ms", nanoseconds / 1_000_000))
        });
    let log =
        flags.get("log-level").map(|level| if matches!(level, "panic" | "fatal") { "error" } else { level });
    let settings = [
        ("value_bytes_max", "flag --max-request-bytes", value_bytes),
        ("watch_progress_interval_ms", "flag --watch-progress-notify-interval", progress),
        ("slow_request_ms", "flag --warning-unary-request-duration", slow_request_ms(flags, notices)),
        ("log", "flag --log-level", log.map(str::to_owned)),
    ];
    Ok(settings.into_iter().filter_map(|(key, shown, value)| Some((key, shown, value?))).collect())
}

/// etcd warns above either duration, so the shorter one counts. No value of them keeps a node from starting.
fn slow_request_ms(flags: &Flags, notices: &mut Vec<String>) -> Option<String> {
    let durations =
        ["warning-apply-duration", "warning-unary-request-duration"].into_iter().filter_map(|name| {
            let text = flags.get(name)?;
            let duration = duration(text, Duration::from_nanos);
            duration.inspect_err(|reason| notices.push(format!("flag --{name} is ignored: {reason}"))).ok()
        });
    let shortest = durations.filter(|duration| !duration.is_zero()).min()?;
    Some(shortest.clamp(Duration::from_millis(1), Duration::from_secs(3_600)).as_millis().to_string())
}

/// `of_number` gives a plain number its unit.
fn duration(text: &str, of_number: fn(u64) -> Duration) -> Result<Duration, String> {
    // etcd takes the retention as text, in which a leading zero does not make a number octal.
    match text.parse().ok().or_else(|| whole_number(text)) {
        Some(number) => Ok(of_number(number)),
        None => parse_duration(text).map_err(|reason| reason.to_string()),
    }
}
