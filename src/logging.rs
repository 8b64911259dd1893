//! Sets up the log of a node: what is logged, how a line looks, and where it goes.

use std::io;

use anstream::{AutoStream, ColorChoice};
use env_logger::fmt::{ConfigurableFormat, Formatter, TimestampPrecision};
use env_logger::{Target, WriteStyle};
use vaultdb_kv::pinned_path::as_given;

use crate::escape::escape_text;
use crate::repeated_logs::{RepeatedLogs, AUDIT};
use crate::stderr_queue::{self, QueuedStderr};

/// Libraries that log each heartbeat or vote request that a peer misses, each invalid HTTP request, or each retry. openraft also
/// logs an error for each request that is in progress when it stops; the node itself says why it stops.
const QUIET_LOGS: &str = "openraft=warn,openraft::replication=error,openraft::core::heartbeat=error,openraft::core::raft_core=error,openraft::raft::raft_inner=off,tracing::span=warn,actix_http=off,actix_server=warn,object_store=warn";

pub fn start_logging(filter: &str) {
    let mut format = ConfigurableFormat::default();
    format.timestamp(Some(TimestampPrecision::Millis));
    let write_line = move |out: &mut Formatter, record: &log::Record<'_>| {
        // The audit log has a thread and a larger queue of its own, and reports what it loses.
        if record.target() == AUDIT {
            stderr_queue::wait_for_room();
        }
        // Lines quote what others have sent, such as the address of a member that an earlier release admitted unchecked.
        let text = escape_text(&as_given(record.args()));
        let mut line = log::Record::builder();
        format.format(out, &line.metadata(record.metadata().clone()).args(format_args!("{text}")).build())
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
