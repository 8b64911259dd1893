//! Runs the uploader of the continuous backup, which ends and is restarted with this actor.

use actix::{Actor, AsyncContext, Context, WrapFuture};
use futures::future::LocalBoxFuture;

use crate::runtime::lifecycle::{impl_supervised, ExitNotice};

pub(crate) struct BackupActor {
    _exit_notice: ExitNotice,
}

impl BackupActor {
    pub fn new(
        ctx: &mut Context<Self>,
        uploader: LocalBoxFuture<'static, ()>,
        exit_notice: ExitNotice,
    ) -> Self {
        let actor = Self { _exit_notice: exit_notice };
        ctx.spawn(uploader.into_actor(&actor));
        actor
    }
}

impl Actor for BackupActor {
    type Context = Context<Self>;
}

impl_supervised!(BackupActor);
