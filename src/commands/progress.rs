//! Progress on standard error, if that is a terminal. A bar disappears when it is dropped.

use std::time::Duration;

use indicatif::{ProgressBar, ProgressStyle};

const REDRAW_INTERVAL: Duration = Duration::from_millis(200);

/// Counts keys. It shows a bar once [`set_total`] is called.
pub fn of_keys(activity: &str) -> ProgressBar {
    start(activity, "{spinner} {prefix}: {human_pos} keys, {elapsed}")
}

pub fn set_total(progress: &ProgressBar, keys: u64) {
    progress.set_length(keys);
    progress.set_style(style("{prefix} [{bar:24}] {human_pos} of {human_len} keys, {eta} left"));
    progress.reset_eta();
}

pub fn of_bytes(activity: &str) -> ProgressBar {
    start(activity, "{spinner} {prefix}: {bytes}, {bytes_per_sec}")
}

/// Turns the result of [`of_bytes`] into a bar. The count may pass the estimate.
pub fn set_estimated_bytes(progress: &ProgressBar, bytes: u64) {
    progress.set_length(bytes);
    progress
        .set_style(style("{prefix} [{bar:24}] {bytes} of about {total_bytes}, {bytes_per_sec}, {eta} left"));
    progress.reset_eta();
}

pub fn of_total_bytes(activity: &str, bytes: u64) -> ProgressBar {
    let progress =
        start(activity, "{prefix} [{bar:24}] {bytes} of {total_bytes}, {bytes_per_sec}, {eta} left");
    progress.set_length(bytes);
    progress
}

pub fn of_time(activity: &str) -> ProgressBar {
    start(activity, "{spinner} {prefix}: {elapsed}")
}

fn start(activity: &str, template: &str) -> ProgressBar {
    let progress = ProgressBar::no_length().with_style(style(template)).with_prefix(activity.to_owned());
    if !progress.is_hidden() {
        progress.enable_steady_tick(REDRAW_INTERVAL);
    }
    progress
}

fn style(template: &str) -> ProgressStyle {
    ProgressStyle::with_template(template).expect("the templates are constants that indicatif accepts")
}
