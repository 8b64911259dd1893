//! Starts tasks whose types are erased.
//!
//! The compiler generates tokio's whole task machinery again for each type of future or closure. The tasks that start here share one
//! copy, at the price of an allocation. A task that starts for every write or read in memory uses tokio directly.

use std::any::Any;
use std::future::Future;
use std::marker::PhantomData;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures::FutureExt;
use tokio::runtime::Handle;
use tokio::task::{JoinError, JoinHandle};

type AnyOutput = Box<dyn Any + Send>;

/// Starts a task in the background, on the current runtime.
pub(crate) fn spawn(task: impl Future<Output = ()> + Send + 'static) {
    spawn_on(&Handle::current(), task);
}

/// Starts a task in the background.
pub(crate) fn spawn_on(runtime: &Handle, task: impl Future<Output = ()> + Send + 'static) {
    runtime.spawn(task.boxed());
}

/// Starts a task in the background, on the thread of the current actor.
pub fn spawn_local(task: impl Future<Output = ()> + 'static) {
    tokio::task::spawn_local(task.boxed_local());
}

/// Starts work on the blocking pool at once. The work continues if the returned future is dropped.
pub fn spawn_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> BlockingTask<T> {
    fn spawn_boxed(work: Box<dyn FnOnce() -> AnyOutput + Send>) -> JoinHandle<AnyOutput> {
        tokio::task::spawn_blocking(work)
    }
    BlockingTask { handle: spawn_boxed(Box::new(|| Box::new(work()))), output: PhantomData }
}

/// Resolves to the output of the work that `spawn_blocking` has started.
pub struct BlockingTask<T> {
    handle: JoinHandle<AnyOutput>,
    output: PhantomData<fn() -> T>,
}

impl<T: 'static> Future for BlockingTask<T> {
    type Output = Result<T, JoinError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        self.handle.poll_unpin(context).map_ok(|output| *output.downcast().expect("the work returns a T"))
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn blocking_work_returns_its_output_or_its_panic() {
        assert_eq!(spawn_blocking(|| "done".to_owned()).await.unwrap(), "done");
        assert!(spawn_blocking::<()>(|| panic!("on purpose")).await.unwrap_err().is_panic());
    }

    #[tokio::test]
    async fn blocking_work_runs_although_nobody_awaits_it() {
        let (sender, receiver) = oneshot::channel();
        drop(spawn_blocking(move || sender.send(7)));
        assert_eq!(receiver.await, Ok(7));
    }
}
