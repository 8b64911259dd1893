//! The checks of the components that are no actors. A check reads only memory and never blocks.
//!
//! To check another component, implement [`Check`] and add a line to [`all`].

mod backup;
mod check;
mod cluster;
mod connections;
mod follow;
mod identity;
mod process;
mod security;
mod settings;
mod storage;

use crate::runtime::component::ComponentId;

pub(crate) use check::{Check, Observation};

pub(crate) fn all() -> Vec<(ComponentId, Box<dyn Check>)> {
    vec![
        (ComponentId::StoreWrites, Box::new(storage::StoreWrites)),
        (ComponentId::Wal, Box::<storage::Wal>::default()),
        (ComponentId::Cluster, Box::<cluster::Cluster>::default()),
        (ComponentId::Process, Box::<process::Process>::default()),
        (ComponentId::Identity, Box::new(identity::Identity)),
        (ComponentId::Connections, Box::<connections::Connections>::default()),
        (ComponentId::Security, Box::<security::Security>::default()),
        (ComponentId::Clock, Box::<process::WallClock>::default()),
        (ComponentId::Source, Box::new(follow::Following)),
        (ComponentId::Backup, Box::new(backup::ContinuousBackup)),
        (ComponentId::Settings, Box::new(settings::Flags)),
    ]
}
