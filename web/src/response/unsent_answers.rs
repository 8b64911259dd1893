//! Large answers that their clients have not taken yet, with a limit on the bytes of all together.
//!
//! actix-http copies what it gets of an answer into a buffer of the connection. So an answer is handed over in pieces, as
//! the client reads, and is counted until the last one. Invariant: uncounted are only answers of one piece, of which a
//! connection holds one at a time.

use std::collections::HashMap;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use actix_web::body::{BodySize, MessageBody};
use bytes::Bytes;
use tokio::sync::Semaphore;
use tokio::time::sleep;

use crate::problem::{Code, Problem};

/// As much as actix-http buffers for a connection. Larger answers are counted.
pub(crate) const PIECE_BYTES: usize = 32 * 1024;
/// When room is needed, an answer is dropped if its client took nothing for this long.
const STALL_MAX: Duration = Duration::from_secs(5);
/// Time between two checks for a stream that waits for room.
const ROOM_POLL: Duration = Duration::from_millis(10);
/// Status and metrics can go beyond the limit by this much, so that they are readable when it is reached.
pub(crate) const STATUS_BYTES_RESERVED: usize = 16 * 1024 * 1024;

#[derive(Debug)]
pub(crate) struct UnsentAnswers {
    bytes_max: usize,
    answers: Mutex<Answers>,
    /// Of the streams that wait for room, only the first one checks.
    first_in_line: Semaphore,
}

#[derive(Debug, Default)]
struct Answers {
    bytes: usize,
    last_number: u64,
    by_number: HashMap<u64, Answer>,
}

#[derive(Debug)]
struct Answer {
    /// Memory that is freed with the last piece.
    bytes: usize,
    rest: Bytes,
    taken: Instant,
}

/// The body of one of these answers.
#[derive(Debug)]
pub(crate) struct UnsentBody {
    answers: Arc<UnsentAnswers>,
    number: u64,
    size: usize,
    left: usize,
}

impl UnsentAnswers {
    pub(crate) fn new(bytes_max: usize) -> Self {
        Self { bytes_max, answers: Mutex::default(), first_in_line: Semaphore::new(1) }
    }

    fn answers(&self) -> MutexGuard<'_, Answers> {
        // No change of them can panic halfway.
        self.answers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn bytes(&self) -> usize {
        self.answers().bytes
    }

    /// Called before a large answer is prepared, and again when its size is known. `reserved` is added to the limit, which
    /// the last answer may exceed.
    ///
    /// # Errors
    /// 429 `overloaded` at the limit, unless answers can be dropped whose clients have stopped reading.
    pub(crate) fn check(&self, reserved: usize, now: Instant) -> Result<(), Problem> {
        let bytes_max = self.bytes_max + reserved;
        let mut answers = self.answers();
        let stalled = match answers.bytes < bytes_max {
            true => Vec::new(),
            false => answers.remove_stalled(now),
        };
        let has_room = answers.bytes < bytes_max;
        drop(answers);
        drop(stalled);
        if has_room {
            return Ok(());
        }
        let detail =
            format!("this node is at its limit of {bytes_max} bytes of responses that clients have not read");
        Err(Problem::new(Code::Overloaded, detail).with_limit(bytes_max as u64))
    }

    /// For streams, which cannot be refused any more.
    pub(crate) async fn wait_for_room(&self) {
        let _turn = self.first_in_line.acquire().await;
        while self.check(0, Instant::now()).is_err() {
            sleep(ROOM_POLL).await;
        }
    }

    pub(crate) fn add(self: &Arc<Self>, body: Bytes) -> UnsentBody {
        let size = body.len();
        let mut answers = self.answers();
        answers.bytes += size;
        answers.last_number += 1;
        let number = answers.last_number;
        answers.by_number.insert(number, Answer { bytes: size, rest: body, taken: Instant::now() });
        UnsentBody { answers: Arc::clone(self), number, size, left: size }
    }
}

impl Answers {
    fn remove(&mut self, number: u64) -> Option<Answer> {
        let answer = self.by_number.remove(&number)?;
        self.bytes -= answer.bytes;
        Some(answer)
    }

    /// Their memory is freed after the lock is released.
    fn remove_stalled(&mut self, now: Instant) -> Vec<Answer> {
        let is_stalled = |answer: &Answer| now.saturating_duration_since(answer.taken) >= STALL_MAX;
        let answers = self.by_number.iter().filter(|(_, answer)| is_stalled(answer));
        let numbers: Vec<_> = answers.map(|(number, _)| *number).collect();
        numbers.into_iter().filter_map(|number| self.remove(number)).collect()
    }

    /// `None` if the answer was dropped.
    fn next_piece(&mut self, number: u64) -> Option<Bytes> {
        let answer = self.by_number.get_mut(&number)?;
        answer.taken = Instant::now();
        Some(answer.rest.split_to(answer.rest.len().min(PIECE_BYTES)))
    }
}

impl MessageBody for UnsentBody {
    type Error = io::Error;

    fn size(&self) -> BodySize {
        BodySize::Sized(self.size as u64)
    }

    fn poll_next(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<io::Result<Bytes>>> {
        if self.left == 0 {
            return Poll::Ready(None);
        }
        let piece = self.answers.answers().next_piece(self.number);
        self.left -= piece.as_ref().map_or(0, Bytes::len);
        // An error closes the connection, which tells the client that the answer is not complete.
        Poll::Ready(Some(piece.ok_or_else(|| io::Error::other("the client read nothing for too long"))))
    }
}

impl Drop for UnsentBody {
    fn drop(&mut self) {
        let answer = self.answers.answers().remove(self.number);
        drop(answer);
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use super::*;

    fn next(body: &mut UnsentBody) -> Option<io::Result<Bytes>> {
        match Pin::new(body).poll_next(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(piece) => piece,
            Poll::Pending => panic!("a piece is always ready"),
        }
    }

    /// An answer is complete and counted to its end. At the limit, one whose client stopped reading makes room.
    #[test]
    fn answers_are_counted_until_they_are_sent() {
        let (unsent, size) = (Arc::new(UnsentAnswers::new(PIECE_BYTES)), PIECE_BYTES + 1);
        let sent: Vec<u8> = (0..size).map(|at| at as u8).collect();
        let mut body = unsent.add(sent.clone().into());
        assert_eq!(unsent.check(0, Instant::now()).expect_err("at the limit").code, Code::Overloaded);
        unsent.check(STATUS_BYTES_RESERVED, Instant::now()).expect("a reserve");
        let mut received = Vec::new();
        while let Some(piece) = next(&mut body) {
            assert_eq!(unsent.bytes(), size);
            received.extend(piece.expect("a piece"));
        }
        assert!(received == sent);
        drop(body);
        assert_eq!(unsent.bytes(), 0);

        let mut stalled = unsent.add(sent.into());
        let now = Instant::now();
        unsent.check(0, now + STALL_MAX / 2).expect_err("the client may be slow");
        assert!(matches!(next(&mut stalled), Some(Ok(_))));
        unsent.check(0, Instant::now() + STALL_MAX).expect("room for another one");
        assert_eq!(unsent.bytes(), 0);
        assert!(matches!(next(&mut stalled), Some(Err(_))), "the connection is closed");
    }
}
