//! Makes a stream a stage of a pipeline.

use std::pin::pin;

use futures::future::select;
use futures::stream::{poll_fn, Stream, StreamExt};
use tokio::sync::mpsc::channel;
use vaultdb_consensus::tasks::spawn_local;

use crate::fairness::Flow;

/// Produces the next item on a task of its own, while the caller works on the current one.
///
/// At most one item is ahead. The task ends when the returned stream is dropped. `permit` stands for the memory of that item,
/// and is released then, too.
pub(crate) fn run_ahead<T: 'static>(
    items: impl Stream<Item = T> + 'static,
    permit: impl Sized,
) -> impl Stream<Item = T> {
    let (sender, mut receiver) = channel(1);
    spawn_local(Flow::current().run(async move {
        let produce = async {
            let mut items = pin!(items);
            // The slot is reserved before the item is produced. Otherwise a second item would wait for it in memory.
            while let Ok(slot) = sender.reserve().await {
                let Some(item) = items.next().await else { return };
                slot.send(item);
            }
        };
        select(pin!(produce), pin!(sender.closed())).await;
    }));
    poll_fn(move |context| {
        // Naming the permit moves it into the closure, so that it lives as long as the stream.
        let _permit = &permit;
        receiver.poll_recv(context)
    })
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::rc::Rc;

    use futures::stream::{iter, pending};
    use tokio::task::yield_now;

    use super::*;

    async fn let_other_tasks_run() {
        for _ in 0..10 {
            yield_now().await;
        }
    }

    #[actix_rt::test]
    async fn one_item_is_produced_ahead_until_the_stream_is_dropped() {
        let produced = Rc::new(Cell::new(0));
        let counter = produced.clone();
        let mut items =
            run_ahead(iter(1..=3).chain(pending()).inspect(move |number| counter.set(*number)), ());
        for number in 1..=3 {
            let_other_tasks_run().await;
            assert_eq!(produced.get(), number);
            assert_eq!(items.next().await, Some(number));
        }
        let_other_tasks_run().await;
        drop(items);
        let_other_tasks_run().await;
        assert_eq!(Rc::strong_count(&produced), 1);
    }
}
