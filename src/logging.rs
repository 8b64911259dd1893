//! Sets up the log of a node: what is logged, how a line looks, and where it goes.

use std::io::{self, Write};

use anstream::{AutoStream, ColorChoice};
use env_logger::fmt::style::{AnsiColor, Style};
use env_logger::fmt::Formatter;
use env_logger::{Target, WriteStyle};
use jiff::Timestamp;
use vaultdb_kv::pinned_path::as_given;
use vaultdb_kv::text::without_credentials;

use crate::escape::escape_text;
use crate::repeated_logs::{RepeatedLogs, AUDIT};
use crate::stderr_queue::{self, QueuedStderr};

/// These libraries log each heartbeat or vote request that a peer misses, each invalid HTTP request, or each retry. openraft also
/// logs an error for each request that is in progress when it stops; the node itself says why it stops.
const QUIET_LOGS: &str = "openraft=warn,openraft::replication=error,openraft::core::heartbeat=error,openraft::core::raft_core=error,openraft::raft::raft_inner=off,tracing::span=warn,actix_http=off,actix_server=warn,object_store=warn";

pub fn start_logging(filter: &str) {
    let write_line = |out: &mut Formatter, record: &log::Record<'_>| {
        // The audit log has a thread and a larger queue of its own, and reports what it loses.
        if record.target() == AUDIT {
            stderr_queue::wait_for_room();
        }
        let level_style = out.default_level_style(record.level());
        out.write_all(format_line(Timestamp::now(), level_style, record).as_bytes())
    };
    let style = match AutoStream::choice(&io::stderr()) {
        ColorChoice::Never => WriteStyle::Never,
        _ => WriteStyle::Always,
    };
    let logger = env_logger::Builder::new()
        .parse_filters(&format!("{filter},{QUIET_LOGS}"))
        .format(write_line)
        .write_style(style)
        .target(Target::Pipe(Box::new(QueuedStderr)))
        .build();
    log::set_max_level(logger.filter());
    stderr_queue::start().expect("a process that starts has room for a thread");
    RepeatedLogs::install(logger)
        .expect("this is the first logger, and a process that starts has room for a thread");
    vaultdb_consensus::forward_library_logs();
}

/// Formats a line as env_logger usually does. A log without colors has a plain `level_style`.
fn format_line(time: Timestamp, level_style: Style, record: &log::Record<'_>) -> String {
    let dim = if level_style.is_plain() { Style::new() } else { AnsiColor::BrightBlack.on_default() };
    let text = as_given(record.args());
    // The audit log must name keys and users exactly, even those that look like a credential.
    let text = if record.target() == AUDIT { text } else { without_credentials(&text) };
    // Lines quote what others have sent, such as the address of a member that an earlier release admitted unchecked.
    // Further lines are indented, so that none of them passes for an entry of its own.
    let text = escape_text(&text).replace('\n', "\n    ");
    let level = record.level();
    let target = record.target();
    format!("{dim}[{dim:#}{time:.3} {level_style}{level:<5}{level_style:#} {target}{dim}]{dim:#} {text}\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_has_milliseconds_and_indents_its_continuation() {
        let mut record = log::Record::builder();
        let record = record.level(log::Level::Warn).target("vaultdb").args(format_args!("a\nb\x07")).build();
        assert_eq!(
            format_line(Timestamp::UNIX_EPOCH, Style::new(), &record),
            "[1970-01-01T00:00:00.000Z WARN  vaultdb] a\n    b\\x07\n"
        );
    }

    #[test]
    fn a_line_has_no_token_and_no_password() {
        let message = format_args!("vdb_0123456789abcdef0123456789abcdef at http://ada:secret@host");
        let record = log::Record::builder().args(message).build();
        let line = format_line(Timestamp::UNIX_EPOCH, Style::new(), &record);
        assert!(line.ends_with("] vdb_… at http://ada:…@host\n"), "{line}");
    }
}
