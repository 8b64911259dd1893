//! Tells callers that this node is alive while it verifies and repairs its data, so that its leader does not remove it.

use std::future::Future;
use std::io;

use tokio::time::{sleep, timeout};

use super::discovery::CALL_TIMEOUT;
use super::error::BootError;
use super::options::BootOptions;
use crate::transport::hello::{self, HelloAnswer, Refusal};
use crate::transport::link::Link;
use crate::transport::places::Place;
use crate::transport::{server, Accept, Connection};

pub(super) async fn report_during<T>(options: &BootOptions, repair: impl Future<Output = T>) -> T {
    let mut repair = std::pin::pin!(repair);
    tokio::select! {
        repaired = &mut repair => return repaired,
        Err(error) = serve(options) => log::warn!("cannot tell the other members about the repair: {error}"),
    }
    repair.await
}

async fn serve(options: &BootOptions) -> Result<(), BootError> {
    // After a short repair, the callers that have waited get a full response.
    sleep(CALL_TIMEOUT).await;
    let link = options.link(None)?;
    let mut listener = options.raft_port()?;
    listener.start().map_err(BootError::of_raft_port)?;
    server::accept(Box::new(listener), |place, stream| refuse(link.clone(), place, stream)).await;
    Ok(())
}

async fn refuse(link: Link, place: Place, stream: Connection) -> io::Result<()> {
    let greeting = server::receive_greeting(&link, place, stream);
    let (_, _reader, mut writer) = timeout(CALL_TIMEOUT, greeting).await??;
    timeout(CALL_TIMEOUT, hello::send(&mut writer, &HelloAnswer::Refused(Refusal::during_repair()))).await?
}
