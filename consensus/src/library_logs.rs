//! Passes the events of libraries that use `tracing`, above all openraft, to the log.
//!
//! Without a subscriber, `tracing` does that by itself. But it then also builds each of openraft's debug spans, dozens for a write.

use std::fmt::{Debug, Write};

use tracing::field::Field;
use tracing::level_filters::LevelFilter;
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Level, Metadata, Subscriber};

/// Call it after the logger is set, since each place in the code asks only once whether it is logged.
pub fn forward_library_logs() {
    // A release passes debug events on only without a subscriber.
    if log::max_level() <= log::LevelFilter::Info {
        // If the program has a subscriber of its own, that one stays.
        drop(tracing::subscriber::set_global_default(ToLog));
    }
}

struct ToLog;

fn log_metadata<'m>(metadata: &Metadata<'m>) -> log::Metadata<'m> {
    let level = match *metadata.level() {
        Level::ERROR => log::Level::Error,
        Level::WARN => log::Level::Warn,
        _ => log::Level::Info,
    };
    log::Metadata::builder().level(level).target(metadata.target()).build()
}

impl Subscriber for ToLog {
    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(LevelFilter::INFO)
    }

    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.is_event() && log::logger().enabled(&log_metadata(metadata))
    }

    fn event(&self, event: &Event<'_>) {
        let mut text = String::new();
        event.record(&mut |field: &Field, value: &dyn Debug| {
            // Writing to a string cannot fail.
            let _ = match field.name() {
                "message" => write!(text, " {value:?}"),
                name => write!(text, " {name}={value:?}"),
            };
        });
        let (place, mut record) = (event.metadata(), log::Record::builder());
        record.metadata(log_metadata(place)).file_static(place.file()).line(place.line());
        log::logger().log(&record.args(format_args!("{}", text.trim_start())).build());
    }

    // No span is enabled, so the other functions are never called.
    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}

    fn record_follows_from(&self, _: &Id, _: &Id) {}

    fn enter(&self, _: &Id) {}

    fn exit(&self, _: &Id) {}
}
