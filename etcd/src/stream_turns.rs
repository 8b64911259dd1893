//! Runs all HTTP/2 streams of a connection in one task, a few in each turn. The connections of a thread thus take turns. With a task
//! for each stream, every step of a request would wait behind the thousands of streams that another connection has.

use std::cell::Cell;
use std::future::{poll_fn, Future};
use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::rc::Rc;
use std::task::Poll;

use futures::channel::mpsc::{unbounded, UnboundedReceiver, UnboundedSender};
use futures::future::LocalBoxFuture;
use futures::stream::{FusedStream, FuturesUnordered};
use futures::{FutureExt, StreamExt};
use tokio::task::coop::has_budget_remaining;
use vaultdb_actors::fairness::ClientConnection;

use crate::intake::{Intake, QueuedStream};

/// A turn ends after about this many steps of streams. Their answers share one write to the socket.
const TURN_STEPS: usize = 32;

type Stream = (LocalBoxFuture<'static, ()>, QueuedStream);

#[derive(Clone)]
pub(crate) struct StreamTurns {
    connection: Rc<ClientConnection>,
    /// Limits the streams that have not had their first turn.
    intake: Rc<Intake>,
    opened: UnboundedSender<Stream>,
}

impl StreamTurns {
    /// The task ends when all clones are dropped and all streams have ended.
    pub(crate) fn start(connection: Rc<ClientConnection>, intake: Rc<Intake>) -> Self {
        let (opened, streams) = unbounded();
        actix_rt::spawn(run(streams));
        Self { connection, intake, opened }
    }
}

impl<F: Future<Output = ()> + 'static> hyper::rt::Executor<F> for StreamTurns {
    fn execute(&self, stream: F) {
        // This fails only while the thread stops.
        let _ = self
            .opened
            .unbounded_send((Box::pin(self.connection.clone().serve(stream)), self.intake.queue_stream()));
    }
}

async fn run(mut opened: UnboundedReceiver<Stream>) {
    let steps = Cell::new(0);
    let mut streams = FuturesUnordered::new();
    poll_fn(|cx| {
        while let Poll::Ready(Some(stream)) = opened.poll_next_unpin(cx) {
            streams.push(count_steps(stream, &steps));
        }
        steps.set(0);
        while steps.get() < TURN_STEPS {
            match streams.poll_next_unpin(cx) {
                Poll::Ready(Some(())) => {}
                Poll::Ready(None) if opened.is_terminated() => return Poll::Ready(()),
                Poll::Ready(None) | Poll::Pending => return Poll::Pending,
            }
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

/// A panic ends only its own stream.
async fn count_steps((stream, queued): Stream, steps: &Cell<usize>) {
    drop(queued);
    let mut stream = pin!(AssertUnwindSafe(stream).catch_unwind());
    poll_fn(|cx| {
        steps.set(steps.get() + 1);
        // The streams share tokio's budget. One that finds it spent must come before the spender in the next turn.
        if steps.get() >= TURN_STEPS || !has_budget_remaining() {
            // `FuturesUnordered` returns early when its futures wake themselves.
            cx.waker().wake_by_ref();
        }
        stream.as_mut().poll(cx).map(drop)
    })
    .await;
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::future::pending;

    use super::*;

    fn queued(stream: impl Future<Output = ()> + 'static) -> Stream {
        (Box::pin(stream), Intake::new(Rc::default()).queue_stream())
    }

    #[test]
    fn a_turn_starts_a_few_streams_in_their_order() {
        for must_wait in [false, true] {
            let ((opened, streams), started) = (unbounded::<Stream>(), Rc::new(RefCell::new(Vec::new())));
            for number in 0..1_000 {
                let started = started.clone();
                let stream = async move {
                    started.borrow_mut().push(number);
                    if must_wait {
                        pending::<()>().await;
                    }
                };
                opened.unbounded_send(queued(stream)).expect("open");
            }
            let mut task = pin!(run(streams));
            assert_eq!(task.as_mut().now_or_never(), None);
            assert!((TURN_STEPS..2 * TURN_STEPS).contains(&started.borrow().len()));
            for _ in 0..1_000 / TURN_STEPS {
                assert_eq!(task.as_mut().now_or_never(), None);
            }
            assert_eq!(*started.borrow(), Vec::from_iter(0..1_000));
        }
    }

    #[test]
    fn a_stream_outlasts_its_connection_and_the_panic_of_another() {
        let ((opened, streams), (end, ended)) = (unbounded::<Stream>(), futures::channel::oneshot::channel());
        opened.unbounded_send(queued(async { panic!("a fault in a handler") })).expect("open");
        opened.unbounded_send(queued(ended.map(drop))).expect("open");
        drop(opened);
        let mut task = pin!(run(streams));
        assert_eq!(task.as_mut().now_or_never(), None);
        end.send(()).expect("the stream waits");
        assert_eq!(task.now_or_never(), Some(()));
    }
}
