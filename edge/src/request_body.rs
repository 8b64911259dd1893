//! Collects the body of a request within its size limit and deadline, and at a minimum rate.

use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::{Stream, StreamExt};
use tokio::time::timeout_at;
use vaultdb_actors::fairness::stopwatch::{self, Phase};
use vaultdb_kv::Overload;

use super::admission::Permit;

/// A body that pauses for this long, or takes longer than [`FAST_BODY_MAX`], makes its request a waiting one.
const PAUSE_MAX: Duration = Duration::from_millis(200);
const FAST_BODY_MAX: Duration = Duration::from_secs(1);
/// Bytes per second that a body must have on average, once it has taken longer than [`SLOW_BODY_GRACE`].
const RATE_MIN: u32 = 32 * 1024;
const SLOW_BODY_GRACE: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub enum BodyError<E> {
    Broken(E),
    TooLarge,
    TooSlow,
    Overload(Overload),
}

/// Appends the pieces to `body`. Without a permit the bytes are not counted, so `bytes_max` must be small.
pub async fn collect_body<E>(
    mut pieces: impl Stream<Item = Result<Bytes, E>> + Unpin,
    bytes_max: usize,
    permit: Option<&Permit>,
    mut body: Vec<u8>,
    deadline: Instant,
) -> Result<Vec<u8>, BodyError<E>> {
    let (started, _timer) = (Instant::now(), stopwatch::time(Phase::Receiving));
    let mut is_slow = false;
    loop {
        let patience = match is_slow {
            false => (started.elapsed() + PAUSE_MAX).min(FAST_BODY_MAX),
            true => SLOW_BODY_GRACE + Duration::from_secs(body.len() as u64) / RATE_MIN,
        };
        match timeout_at(deadline.min(started + patience).into(), pieces.next()).await {
            Ok(None) => return Ok(body),
            Ok(Some(piece)) => {
                let piece = piece.map_err(BodyError::Broken)?;
                if piece.len() > bytes_max - body.len() {
                    return Err(BodyError::TooLarge);
                }
                permit
                    .map_or(Ok(()), |permit| permit.reserve_body(piece.len()))
                    .map_err(BodyError::Overload)?;
                stopwatch::note_received(piece.len());
                body.extend_from_slice(&piece);
            }
            Err(_) if is_slow || Instant::now() >= deadline => return Err(BodyError::TooSlow),
            Err(_) => {
                permit.map_or(Ok(()), Permit::start_waiting).map_err(BodyError::Overload)?;
                is_slow = true;
            }
        }
    }
}
