//! Takes the steps of a rehearsal in order. After a finding, it goes on with all steps that do not depend on the failed one.

use std::ffi::OsString;
use std::fs;
use std::future::Future;
use std::io::{stderr, IsTerminal};
use std::path::Path;
use std::pin::pin;
use std::time::{Duration, Instant};

use rustix::process::Signal;
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use vaultdb_config::Config;
use vaultdb_consensus::transport::call_peers_from;
use vaultdb_etcd_data::{DataDirectory, Database};
use vaultdb_kv::units::show_size;

use super::arguments::RehearsalArgs;
use super::report::Report;
use super::scratch::{used_bytes, Scratch};
use super::snapshot::{self, Snapshot};
use super::{machine, peers};
use crate::cluster_settings::local_settings;
use crate::commands::block_on::block_on;
use crate::commands::etcd::access::{source_ip, JWT_DIFFERENCES};
use crate::commands::etcd::data_dir::{content_of_etcd, own_content, Content};
use crate::commands::etcd::membership::{advertised, place_node, Place};
use crate::commands::etcd::ports::etcd_setup;
use crate::commands::etcd::settings::quota_bytes;
use crate::commands::etcd::start::Start;
use crate::commands::output::remark;
use crate::commands::restore::convert_etcd;
use crate::commands::signals::{Signals, EXIT_SIGNALLED};
use crate::data_dir_lock::DataDirLock;
use crate::etcd_layout::Layout;
use crate::failure::Failure;
use crate::memory::Memory;

/// These checks need a snapshot.
const OF_THE_DATA: &str = "data, users, alarms, peers and disk space";
const AFTER_REFUSAL: &str = "they depend on what would be refused";
/// A read of etcd's log fails if it meets a record that is half written, or a file that is being purged.
const READ_ATTEMPTS_MAX: usize = 3;
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);
/// The nodes take this long to find each other and to elect a leader.
const FORMATION_TIME: Duration = Duration::from_secs(2);
/// The other members fetch the converted data from one node. The estimate assumes a network of 1 Gbit/s.
const COPY_BYTES_PER_SECOND: f64 = 100e6;

/// Prints the report.
///
/// # Errors
/// If the verdict is no go, or a signal has ended the rehearsal.
pub fn rehearse(
    args: RehearsalArgs,
    flags: &[OsString],
    env: &[(OsString, OsString)],
) -> Result<(), Failure> {
    let report = Report::install();
    let Some(start) = report.require(Start::parse(flags, env)) else {
        report.unchecked("all other things", AFTER_REFUSAL);
        return report.finish(None);
    };
    let outage = block_on(async {
        let mut signals =
            Signals::catch([Signal::HUP], [Signal::INT, Signal::TERM]).map_err(Failure::other)?;
        // Dropping the rehearsal removes its scratch directory.
        tokio::select! {
            outage = Rehearsal { report, args, start }.run() => Ok(outage),
            signal = signals.next() => Err(Failure::Exit(EXIT_SIGNALLED + signal.as_raw())),
        }
    })?;
    report.finish(outage)
}

struct Rehearsal {
    report: &'static Report,
    args: RehearsalArgs,
    start: Start,
}

/// The member's data directory, with a snapshot in the place of its database.
struct CopiedData {
    content: Content,
    snapshot_bytes: u64,
    scratch: Scratch,
}

impl Rehearsal {
    /// Returns the expected outage if the data could be converted.
    async fn run(mut self) -> Option<Duration> {
        self.check_settings();
        let copied = match self.copy_data().await {
            Ok(copied) => Some(copied),
            Err(reason) => {
                self.report.unchecked(OF_THE_DATA, reason);
                None
            }
        };
        let content = copied.as_ref().map(|copied| &copied.content);
        if self.check_ports(content).await.is_none() {
            self.report.unchecked("certificates, ports and peers", AFTER_REFUSAL);
        }
        let outage = self.convert(copied?).await;
        if outage.is_none() {
            self.report.unchecked("disk space and quota", AFTER_REFUSAL);
        }
        outage
    }

    fn check_settings(&self) {
        let Self { report, start: Start { config, .. }, .. } = self;
        for warning in vaultdb_config::warnings(config) {
            report.different(warning);
        }
        report.require(local_settings(config));
        if let Some(Memory { budget, .. }) = report.require(Memory::of(config)) {
            report.passed(format!(
                "memory: {} (source: {})",
                show_size(budget.bytes),
                budget.source.as_str()
            ));
        }
    }

    /// The error says why the data cannot be checked.
    async fn copy_data(&self) -> Result<CopiedData, String> {
        let Self { report, args, start: Start { flags, layout, config } } = self;
        let dir = layout.dir.display();
        match report.require(own_content(layout)).ok_or(AFTER_REFUSAL)? {
            None => machine::check_files(report, layout, config),
            Some(Content::OfMember(_)) => return Err(format!("VaultDB has started in {dir} already")),
            Some(_) => return Err(format!("this user finds no data of etcd in {dir}: check --data-dir")),
        }
        let scratch = Scratch::create(args.scratch_dir.as_deref());
        let scratch = scratch.map_err(|error| {
            format!("cannot create a scratch directory: {error}; give another --scratch-dir")
        })?;
        machine::check_hard_links(report, layout, &scratch.path);

        let downloaded =
            with_progress("downloading a snapshot", snapshot::download(args, flags, &scratch.path));
        let Snapshot { file, bytes, status } = downloaded.await?;
        peers::check_version(report, "this member", &status.version);
        for alarm in &status.errors {
            report.different(format!("alarms are not kept, and etcd reports: {}", alarm.trim()));
        }

        let layout = layout.clone();
        let content =
            blocking("reading the snapshot and etcd's log", move || read_data(&layout, &file)).await;
        let content = report.require(content).ok_or(AFTER_REFUSAL)?;
        let header = status.header.unwrap_or_default();
        match &content {
            Content::OfEtcd(data, _)
                if data.member_id == header.member_id && data.cluster_id == header.cluster_id =>
            {
                Ok(CopiedData { content, snapshot_bytes: bytes, scratch })
            }
            _ => Err(format!("{dir} is not the directory of the member at these client URLs")),
        }
    }

    /// Without the data, the flags stand in for the member's peer URLs.
    async fn check_ports(&mut self, content: Option<&Content>) -> Option<()> {
        let Self { report, args, start: Start { flags, layout, config } } = self;
        let place = report.require(match content {
            Some(content) => place_node(config, flags, content),
            None => advertised(flags, None).map(|peer_urls| Place { peer_urls, foreign: None }),
        })?;
        let setup = report.require(etcd_setup(flags, layout.clone(), place))?;
        for unmet in &setup.unmet_flags {
            report.refused(unmet);
        }
        if setup.unmet_flags.is_empty() {
            report.passed("flags, and the files that they name");
        }
        if setup.tokens.jwt.is_some() {
            for difference in JWT_DIFFERENCES {
                report.different(difference);
            }
        }
        // This is the only certificate of a client that the rehearsal sees.
        let given = args.access.credentials().ok().and_then(|given| given.cert);
        if let Some((rules, pem)) = setup.client_certificates.as_ref().zip(given) {
            report.require(
                rules.trust.check(&pem).map_err(|reason| format!("the certificate of --etcd-cert {reason}")),
            );
        }
        machine::check_addresses(report, &setup, config);
        if let Some(data) = &setup.foreign {
            if let Some(ip) = source_ip(flags) {
                call_peers_from(ip);
            }
            with_progress("calling the other members", peers::check_peers(report, &setup, data)).await;
        }
        Some(())
    }

    /// Returns the expected outage.
    async fn convert(&self, CopiedData { content, snapshot_bytes, scratch }: CopiedData) -> Option<Duration> {
        let Self { report, start: Start { flags, layout, config }, .. } = self;
        let Content::OfEtcd(data, membership) = content else { return None };
        let mut in_scratch = Config { data_dir: scratch.path.clone(), ..config.clone() };
        let begun = Instant::now();
        let converted = blocking("converting the snapshot", move || {
            let _lock = DataDirLock::pin(&mut in_scratch.data_dir)?;
            convert_etcd(&in_scratch, Path::new("etcd's data"), &data.database)
        });
        let converted = report.require(converted.await)?;
        report.passed(converted.facts.join(", "));
        let conversion_time = begun.elapsed();
        let converted_bytes = report.require(used_bytes(&scratch.path))?;
        let log_bytes = report.require(used_bytes(&vaultdb_consensus::wal_dir(&scratch.path)))?;
        let store_bytes = converted_bytes - log_bytes;
        // The scratch directory may be on the disk whose free space is measured next.
        drop(scratch);

        machine::check_space(report, layout, config, snapshot_bytes, converted_bytes);
        let quota = report.require(quota_bytes(flags))?;
        if quota.is_some_and(|quota| store_bytes > quota) {
            report.refused(format!(
                "flag --quota-backend-bytes: the data takes {}, so writes would fail: raise it",
                show_size(store_bytes)
            ));
        }
        let copied_bytes = store_bytes * (membership.members.len() as u64).saturating_sub(1);
        Some(
            FORMATION_TIME
                + conversion_time
                + Duration::from_secs_f64(copied_bytes as f64 / COPY_BYTES_PER_SECOND),
        )
    }
}

fn read_data(layout: &Layout, snapshot: &fs::File) -> Result<Content, Failure> {
    let attempt = || {
        let database = snapshot.try_clone().map_err(Into::into).and_then(Database::open);
        let opened = database.and_then(|database| {
            DataDirectory::open_running(&layout.dir, layout.wal_dir.as_deref(), database)
        });
        content_of_etcd(layout, opened)
    };
    for _ in 1..READ_ATTEMPTS_MAX {
        if let Ok(content) = attempt() {
            return Ok(content);
        }
    }
    attempt()
}

/// The work runs on another thread, so that this one notices signals.
async fn blocking<T: Send + 'static>(activity: &str, work: impl FnOnce() -> T + Send + 'static) -> T {
    with_progress(activity, spawn_blocking(work)).await.expect("the work does not panic")
}

/// Names the activity on standard error. A log gets further lines where a terminal has a progress bar.
async fn with_progress<T>(activity: &str, work: impl Future<Output = T>) -> T {
    remark(activity);
    let begun = Instant::now();
    let mut work = pin!(work);
    loop {
        match timeout(PROGRESS_INTERVAL, &mut work).await {
            Ok(result) => return result,
            Err(_) if stderr().is_terminal() => {}
            Err(_) => remark(&format!("{activity}: {} s", begun.elapsed().as_secs())),
        }
    }
}
