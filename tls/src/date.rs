//! Shows the times of certificates.

use std::time::Duration;

use der::DateTime;

pub(crate) fn date(since_epoch: Duration) -> String {
    DateTime::from_unix_duration(since_epoch).unwrap_or(DateTime::INFINITY).to_string()
}
