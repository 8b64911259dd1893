//! Chooses the member from which a node copies its state: the first one that offers a snapshot.

use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt};
use tokio::time::sleep;
use vaultdb_storage::{LogId, SnapshotMeta};

use super::error::BootError;
use super::facts::Donor;
use super::options::BootOptions;
use crate::identity::Identity;
use crate::snapshot::fetch::ask_for_offer;
use crate::snapshot::send::lost;
use crate::transport::connection::{CallError, PeerConnection};

/// Each donor is asked this long after the one before it. That one keeps its chance: a large state and a hung disk look the same.
const HEAD_START: Duration = Duration::from_secs(2);

pub(super) struct Offer {
    pub donor: String,
    /// The offer lasts for as long as this does.
    pub connection: PeerConnection,
    pub meta: SnapshotMeta,
}

/// `is_enough` judges the last entry of a snapshot. After the inner error, another attempt may succeed.
pub(super) async fn first_offer(
    options: &BootOptions,
    me: &Identity,
    donors: &[Donor],
    is_enough: impl Fn(Option<LogId>) -> bool,
) -> Result<Result<Offer, CallError>, BootError> {
    let mut asked = FuturesUnordered::new();
    for (donor, place) in donors.iter().zip(0..) {
        let connection = options.connect(me, (donor.id, &donor.address))?;
        asked.push(async move {
            sleep(HEAD_START * place).await;
            (donor.name.clone(), ask_for_offer(&connection).await, connection)
        });
    }
    let mut failures = Vec::new();
    while let Some((donor, answer, connection)) = asked.next().await {
        match answer {
            Ok(meta) if is_enough(meta.applied.log_id) => return Ok(Ok(Offer { donor, connection, meta })),
            Ok(_) => failures.push(format!("the state of {donor} ends before this node's log begins")),
            Err(error) => failures.push(format!("{donor}: {error}")),
        }
    }
    Ok(Err(lost(failures.join("; "))))
}
