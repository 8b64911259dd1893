//! The runtime that openraft gets: tokio, with a cheaper [`WatchChannel`].

use std::future::Future;
use std::time::Duration;

use openraft::async_runtime::AsyncRuntime;
use openraft::impls::TokioRuntime as Tokio;

use super::watch_channel::WatchChannel;

#[derive(Debug)]
pub struct Runtime(Tokio);

impl AsyncRuntime for Runtime {
    type Watch = WatchChannel;

    type JoinError = <Tokio as AsyncRuntime>::JoinError;
    type JoinHandle<T: Send + 'static> = <Tokio as AsyncRuntime>::JoinHandle<T>;
    type Sleep = <Tokio as AsyncRuntime>::Sleep;
    type Instant = <Tokio as AsyncRuntime>::Instant;
    type TimeoutError = <Tokio as AsyncRuntime>::TimeoutError;
    type Timeout<R, T: Future<Output = R> + Send> = <Tokio as AsyncRuntime>::Timeout<R, T>;
    type ThreadLocalRng = <Tokio as AsyncRuntime>::ThreadLocalRng;
    type Mpsc = <Tokio as AsyncRuntime>::Mpsc;
    type Oneshot = <Tokio as AsyncRuntime>::Oneshot;
    type Mutex<T: Send + 'static> = <Tokio as AsyncRuntime>::Mutex<T>;

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + Send + 'static,
        T::Output: Send + 'static,
    {
        Tokio::spawn(future)
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        Tokio::sleep(duration)
    }

    fn sleep_until(deadline: Self::Instant) -> Self::Sleep {
        Tokio::sleep_until(deadline)
    }

    fn timeout<R, F: Future<Output = R> + Send>(duration: Duration, future: F) -> Self::Timeout<R, F> {
        Tokio::timeout(duration, future)
    }

    fn timeout_at<R, F: Future<Output = R> + Send>(
        deadline: Self::Instant,
        future: F,
    ) -> Self::Timeout<R, F> {
        Tokio::timeout_at(deadline, future)
    }

    fn is_panic(error: &Self::JoinError) -> bool {
        Tokio::is_panic(error)
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        Tokio::thread_rng()
    }

    fn new(threads: usize) -> Self {
        Self(Tokio::new(threads))
    }

    fn block_on<F: Future<Output = T>, T>(&mut self, future: F) -> T {
        self.0.block_on(future)
    }
}

#[cfg(test)]
mod tests {
    use openraft::async_runtime::{Watch, WatchReceiver, WatchSender};
    use openraft::rt::testing::Suite;

    use super::*;

    #[test]
    fn passes_the_suite_of_openraft() {
        Suite::<Runtime>::test_all_on(&mut Runtime::new(1));
    }

    /// Each side sends only after it has seen the other's value, so one lost wake-up stops both.
    #[tokio::test]
    async fn no_change_from_another_thread_is_missed() {
        let ((ask, mut asked), (answer, mut answered)) = (WatchChannel::channel(0), WatchChannel::channel(0));
        let echo = async move {
            while asked.changed().await.is_ok() {
                answer.send(*asked.borrow_watched()).expect("the other side waits");
            }
        };
        std::thread::spawn(|| futures::executor::block_on(echo));
        let exchange = async move {
            for number in 1..=5_000 {
                ask.send(number).expect("the other side waits");
                answered.changed().await.expect("the other side runs");
                assert_eq!(*answered.borrow_watched(), number);
            }
            drop(ask);
            assert!(answered.changed().await.is_err());
        };
        tokio::select! {
            biased;
            () = tokio::time::sleep(Duration::from_secs(300)) => panic!("a wake-up was lost"),
            () = exchange => {}
        }
    }
}
