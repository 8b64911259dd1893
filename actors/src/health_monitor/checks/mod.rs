//! Checks the components that are not actors. A check reads only memory and never blocks.
//!
//! To check another component, implement [`Check`] and add a line to [`all`].

mod check;
mod cluster;
mod connections;
mod leases;
mod process;
mod security;
mod storage;

use crate::runtime::component::ComponentId;

pub(crate) use check::{Check, Observation};

pub(crate) fn all() -> Vec<(ComponentId, Box<dyn Check>)> {
    vec![
        (ComponentId::StoreWrites, Box::new(storage::check_writes)),
        (ComponentId::Wal, Box::<storage::Wal>::default()),
        (ComponentId::Cluster, Box::<cluster::Cluster>::default()),
        (ComponentId::Process, Box::<process::Process>::default()),
        (ComponentId::Identity, Box::new(cluster::check_identity)),
        (ComponentId::Connections, Box::<connections::Connections>::default()),
        (ComponentId::Leases, Box::new(leases::check)),
        (ComponentId::Security, Box::<security::Security>::default()),
        (ComponentId::Clock, Box::<process::WallClock>::default()),
        (ComponentId::Source, Box::new(cluster::check_following)),
        (ComponentId::Backup, Box::new(storage::check_backup)),
        (ComponentId::Settings, Box::new(cluster::check_flags)),
    ]
}
