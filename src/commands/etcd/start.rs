//! Starts a node from etcd's flags.

use std::ffi::OsString;

use vaultdb_config::Config;
use vaultdb_consensus::transport::call_peers_from;

use super::access::{doubtful_flags, source_ip};
use super::data_dir::{examine, lock_out_etcd, record_origin, Content};
use super::flags::{invalid, Flags};
use super::membership::place_node;
use super::ports::etcd_setup;
use super::settings::{configure, etcd_dir};
use super::sources::read_flags;
use crate::commands::restore::{restorer, takeover};
use crate::etcd_layout::Layout;
use crate::failure::Failure;
use crate::node;

/// What the flags alone say about a start.
#[derive(Debug)]
pub struct Start {
    pub flags: Flags,
    pub layout: Layout,
    pub config: Config,
}

impl Start {
    pub fn parse(args: &[OsString], env: &[(OsString, OsString)]) -> Result<Self, Failure> {
        let flags = read_flags(args, env)?;
        let wal_dir = flags
            .get("wal-dir")
            .map(std::path::absolute)
            .transpose()
            .map_err(|error| invalid("wal-dir", error))?;
        let layout = Layout { wal_dir, ..Layout::of(&etcd_dir(&flags)) };
        if layout.is_beside_member && layout.wal_dir.is_some() {
            return Err(invalid("wal-dir", "this directory has the layout of release 0.5.0: finish the upgrade, then let the member join again with an empty one"));
        }
        Ok(Self { config: configure(&flags, env, &layout.own_dir())?, flags, layout })
    }

    pub fn run(self) -> Result<(), Failure> {
        let Self { flags, layout, mut config } = self;
        node::prepare_process(&config)?;
        source_ip(&flags).into_iter().for_each(call_peers_from);
        let locked_database = lock_out_etcd(&layout)?;
        let content = examine(&layout)?;
        let setup = etcd_setup(&flags, layout, place_node(&mut config, &flags, &content)?)?;
        if let Some(doubtful) = doubtful_flags(&flags).into_iter().next() {
            return Err(doubtful);
        }
        for unmet in &setup.unmet_flags {
            if matches!(content, Content::OfEtcd(..)) {
                return Err(unmet.clone());
            }
            log::warn!("{unmet}");
        }
        *setup.locked_database.lock() = locked_database;
        log::info!("VaultDB {} runs as the etcd member \"{}\"", env!("CARGO_PKG_VERSION"), setup.member.name);
        let mut source = restorer(&config);
        if let Content::OfEtcd(data, _) = content {
            record_origin(&setup.layout)?;
            log::info!(
                "{} has data of etcd at revision {}",
                setup.layout.dir.display(),
                data.database.revision
            );
            source = Some(takeover(&config, &setup.layout));
            *setup.locked_database.lock() = Some(data.database);
        }
        node::run_prepared(source, config, Some(&setup))
    }
}
