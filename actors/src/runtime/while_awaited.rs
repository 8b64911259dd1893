//! Answers of actors that are only computed while their callers wait for them.

use actix::dev::{MessageResponse, OneshotSender};
use actix::{Actor, Message};
use futures::future::{ready, LocalBoxFuture};
use futures::FutureExt;

/// Like [`actix::ResponseFuture`], but the future is dropped once its caller is gone. A client could otherwise leave
/// work behind by disconnecting, without any limit.
pub(crate) struct WhileAwaited<T>(pub LocalBoxFuture<'static, T>);

impl<T: 'static> WhileAwaited<T> {
    pub fn reply(answer: T) -> Self {
        Self(ready(answer).boxed_local())
    }
}

impl<A, M> MessageResponse<A, M> for WhileAwaited<M::Result>
where
    A: Actor,
    M: Message,
{
    fn handle(self, _: &mut A::Context, caller: Option<OneshotSender<M::Result>>) {
        let Some(mut caller) = caller else { return };
        actix_rt::spawn(async move {
            tokio::select! {
                answer = self.0 => drop(caller.send(answer)),
                () = caller.closed() => {}
            }
        });
    }
}
