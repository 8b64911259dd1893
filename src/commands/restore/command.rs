//! `vaultdb restore`: a new data directory from a backup file, an archive or the data of etcd.
//!
//! The backup is read once. This thread reads and verifies it while another one writes, and removes what it wrote after an error.

use std::ffi::OsString;
use std::fmt::Display;
use std::iter::{from_fn, once};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread;

use clap::Parser;
use tokio::sync::mpsc::{channel, Sender};
use vaultdb_archive::read::{RestoreError, Source, Target};
use vaultdb_archive::{Archive, Identities, Location, Plan};
use vaultdb_config::Config;
use vaultdb_consensus::offline::{restore, OfflineError, OldState, RestorePlan, Restored};
use vaultdb_etcd_data::{Database, EtcdDataError};
use vaultdb_kv::backup::{BackupHeader, BackupSummary, Piece, RestoreStep, SavedCredentials};
use vaultdb_kv::{unix_ms, ClusterSecrets, Moment, Tokens};

use super::credentials::{ChosenCredentials, CredentialArgs, CredentialChoice};
use crate::commands::backup::{
    archive_access, avoid_damage, describe, failed_at, read_backup, read_identities, Input, Place,
};
use crate::commands::block_on::block_on;
use crate::commands::moment::{parse_moment, target_of, MOMENT_HELP};
use crate::commands::node_args::NewClusterArgs;
use crate::commands::output::print;
use crate::commands::progress;
use crate::data_dir_lock::DataDirLock;
use crate::failure::Failure;
use crate::memory::Memory;
use crate::node_options::{log_options, member_addr, store_options};
use crate::security::{keep_secrets, Mode};

/// Steps that wait for the writer. One can have the largest value.
const STEPS_MAX: usize = 2;
const USAGE: &str = "vaultdb restore <FILE> -id NAME [FLAGS] <data-dir>
       vaultdb restore <URL> [--to WHEN] [--identity FILE] -id NAME [FLAGS] <data-dir>";
const ABOUT: &str = "Restores a backup as the first node of a new cluster";
const AFTER_HELP: &str = "\
Pass the name and addresses that the first node will use. Then start that node, and start the others
with -join. A node with --restore-from does both steps: see docs/operate/restore.md.

The data directory must be empty. Keys keep their revisions. New revisions start at a number that
the clock gives, so this machine's clock must be right. The backup of a secure cluster needs
--cluster-secret-file, or --insecure. An archive gives its newest tokens, users and roles.

Exit codes: 0 restored, 2 usage or configuration, 70 the restored data is unreadable, 1 anything else.";

#[derive(Debug, Parser)]
#[command(about = ABOUT, override_usage = USAGE, after_help = format!("{MOMENT_HELP}.\n\n{AFTER_HELP}"))]
pub struct RestoreArgs {
    #[command(flatten)]
    state: StateArgs,
    #[command(flatten)]
    cluster: NewClusterArgs,
}

// The arguments that say what to restore.
#[derive(Debug, Parser)]
pub struct StateArgs {
    /// A backup file, a snapshot or data directory of etcd, - for standard input, or an archive: s3://BUCKET/PREFIX or a directory
    #[arg(value_name = "FILE|URL")]
    pub place: PathBuf,
    /// The moment to restore from an archive [default: the newest]
    #[arg(long, value_name = "WHEN", value_parser = parse_moment)]
    pub to: Option<Moment>,
    /// The private key of an encrypted archive, as age-keygen writes it; - is standard input
    #[arg(long, value_name = "FILE")]
    pub identity: Option<PathBuf>,
    /// The cluster to restore, if several in the archive have that moment
    #[arg(long = "cluster", value_name = "ID")]
    pub cluster_id: Option<String>,
    /// Restore a backup that names something as omitted, such as leases or the versions of keys
    #[arg(long)]
    pub allow_incomplete: bool,
    #[command(flatten)]
    pub credentials: CredentialArgs,
}

impl RestoreArgs {
    /// Prints what was restored.
    pub fn run(self, env: Vec<(OsString, OsString)>) -> Result<(), Failure> {
        let state = self.state.check(unix_ms())?;
        let bump_revision = self.cluster.bump_revision;
        let mut config = self.cluster.config(env)?;
        let given = config.data_dir.display().to_string();
        let _lock = DataDirLock::pin(&mut config.data_dir)?;
        let mode = Mode::of(&config)?;
        let secrets = block_on(mode.find_secrets(&config)).map_err(Failure::other)?;
        let report = state.write(&config, bump_revision, secrets.as_ref())?;
        // The node would refuse to start on a public address: it belongs to a cluster now, and that had no security.
        keep_secrets(&config, secrets.as_ref()).map_err(Failure::other)?;
        print(format!("{given} is restored from {}\n", report.facts.join("\n")))?;
        report.warnings.iter().try_for_each(|warning| print(format!("warning: {warning}\n")))?;
        let Restored { cluster_id, revision, .. } = report.restored;
        print(format!("new cluster_id: {cluster_id}\nrevisions continue from: {revision}\n"))?;
        if secrets.is_some() {
            print(format!("an admin token: vaultdb token admin {given}\n"))?;
        }
        Ok(())
    }
}

pub struct RestoreReport {
    pub restored: Restored,
    /// The name of the source, and then lines of `name: value`.
    pub facts: Vec<String>,
    pub warnings: Vec<&'static str>,
}

impl RestoreReport {
    fn new(
        restored: Restored,
        source: impl Display,
        content: Vec<String>,
        chosen: ChosenCredentials,
    ) -> Self {
        let facts = once(source.to_string()).chain(content).chain(chosen.facts).collect();
        Self { restored, facts, warnings: chosen.warnings }
    }
}

impl StateArgs {
    /// An age counts back from `now_ms`.
    pub fn check(self, now_ms: u64) -> Result<WantedState, Failure> {
        let Self { place, to, identity, cluster_id, allow_incomplete, credentials } = self;
        let flags = [
            ("--to", to.is_some()),
            ("--identity", identity.is_some()),
            ("--cluster", cluster_id.is_some()),
            ("--newest-credentials", credentials.newest_credentials),
            ("--old-credentials", credentials.old_credentials),
        ];
        let place = Place::parse_source(&place, &flags).map_err(Failure::usage)?;
        let target = target_of(to, now_ms);
        let identities = read_identities(identity.as_deref()).map_err(Failure::usage)?;
        Ok(WantedState { place, target, identities, cluster_id, allow_incomplete, credentials })
    }
}

#[derive(Debug)]
pub struct WantedState {
    place: Place,
    target: Target,
    identities: Identities,
    cluster_id: Option<String>,
    allow_incomplete: bool,
    credentials: CredentialArgs,
}

impl WantedState {
    /// Fills the empty data directory of `config`.
    pub fn write(
        self,
        config: &Config,
        bump_revision: Option<u64>,
        secrets: Option<&ClusterSecrets>,
    ) -> Result<RestoreReport, Failure> {
        let Self { place, target, identities, cluster_id, allow_incomplete, credentials: args } = self;
        let are_newest =
            matches!(place, Place::Archive(_)) && (target == Target::Newest || !args.old_credentials);
        let choice = CredentialChoice {
            args,
            secrets,
            mode: config.mode,
            insecure: config.insecure,
            are_newest,
            were_required: false,
        };
        let plan = plan(config, bump_revision)?;
        match place {
            Place::File(file) => from_file(&plan, &file, choice, allow_incomplete),
            Place::Archive(location) => block_on(async {
                let access = archive_access(false, config.backup_machine_credentials);
                let archive = Archive::open(&location, access)?;
                let listing = progress::of_time("listing");
                let mut source = Source::choose(archive, identities, cluster_id.as_deref(), target).await?;
                drop(listing);
                let read = async |source: &mut Source| {
                    from_archive(&plan, &location, source, choice, allow_incomplete).await
                };
                avoid_damage(&mut source, read).await?
            }),
        }
    }
}

/// Fills the empty data directory of a node in etcd mode. Clients keep their revisions, because etcd has stopped and can use no
/// further one. Errors call the database `name`.
pub fn convert_etcd(config: &Config, name: &Path, database: &Database) -> Result<RestoreReport, Failure> {
    let choice = CredentialChoice {
        args: CredentialArgs::default(),
        secrets: None,
        mode: config.mode,
        insecure: false,
        are_newest: true,
        were_required: false,
    };
    from_etcd(&plan(config, Some(0))?, name, database, choice)
}

fn plan(config: &Config, bump_revision: Option<u64>) -> Result<Arc<RestorePlan>, Failure> {
    let shares = Memory::of(config)?.shares;
    Ok(Arc::new(RestorePlan {
        name: config.id.clone(),
        addr: member_addr(config),
        bump_revision,
        store: store_options(&shares),
        log: log_options(config, &shares),
        data_dir: config.data_dir.clone(),
    }))
}

/// Starts the writer. The function waits for it, so the sender must be dropped before.
fn start_writer(
    plan: &Arc<RestorePlan>,
    latest: Option<OldState>,
    tokens: Option<Arc<Tokens>>,
) -> (Sender<RestoreStep>, impl FnOnce() -> Result<Restored, OfflineError> + use<>) {
    let (plan, (sender, mut steps)) = (plan.clone(), channel(STEPS_MAX));
    let writer = thread::spawn(move || {
        let beginning = steps.blocking_recv().into_iter().chain(tokens.map(RestoreStep::Credentials));
        restore(&plan, latest, beginning.chain(from_fn(|| steps.blocking_recv())))
    });
    (sender, || writer.join().expect("restoring does not panic"))
}

fn check_complete(header: &BackupHeader, allow_incomplete: bool) -> Result<(), Failure> {
    match header.omitted_data().filter(|_| !allow_incomplete) {
        Some(omitted) => Err(Failure::usage(format!(
            "the backup is incomplete, because it omits {omitted}. Use another backup, or restore it with --allow-incomplete"
        ))),
        None => Ok(()),
    }
}

fn from_file(
    plan: &Arc<RestorePlan>,
    file: &Path,
    choice: CredentialChoice<'_>,
    allow_incomplete: bool,
) -> Result<RestoreReport, Failure> {
    let (name, input) = Input::open(file, &plan.data_dir)?;
    let input = match input {
        Input::Backup(input) => input,
        Input::Etcd(database) => return from_etcd(plan, name, &database, choice),
    };
    let mut pieces = read_backup(name, input, "restoring");
    let beginning: Vec<Piece> = pieces.by_ref().take(2).collect::<Result<_, _>>()?;
    let saved = if let [_, Piece::Credentials(saved)] = &beginning[..] { Some(saved) } else { None };
    let Some(Piece::Header(header)) = beginning.first() else {
        unreachable!("a backup begins with its header")
    };
    let chosen = check_complete(header, allow_incomplete).and_then(|()| choice.open(header, saved))?;
    let (steps, written) = start_writer(plan, None, chosen.tokens.clone());
    let sent = send_file(beginning.into_iter().map(Ok).chain(pieces), steps);
    let written = written();
    let summary = sent?;
    let restored = written?;
    let content = describe(&restored.header, &summary.expect("the writer has got the end"));
    Ok(RestoreReport::new(restored, name.display(), content, chosen))
}

fn from_etcd(
    plan: &Arc<RestorePlan>,
    name: &Path,
    database: &Database,
    choice: CredentialChoice<'_>,
) -> Result<RestoreReport, Failure> {
    let _progress = progress::of_time("restoring");
    let failed = failed_at(name);
    let tokens =
        (!choice.args.without_credentials).then(|| database.credentials()).transpose().map_err(failed)?;
    let chosen = choice.open_etcd(database, tokens)?;
    let pieces = etcd_pieces(database, plan).map_err(failed)?;
    let (steps, written) = start_writer(plan, None, chosen.tokens.clone());
    let sent = send_file(pieces.map(|piece| piece.map_err(failed)), steps);
    let written = written();
    let (_, restored) = (sent?, written?);
    let content = vec![format!("revision: {}", database.revision), format!("keys: {}", restored.keys)];
    Ok(RestoreReport::new(restored, name.display(), content, chosen))
}

/// `None` if the writer has failed before the end.
fn send_file(
    pieces: impl Iterator<Item = Result<Piece, Failure>>,
    steps: Sender<RestoreStep>,
) -> Result<Option<BackupSummary>, Failure> {
    let mut summary = None;
    for piece in pieces {
        let piece = piece?;
        if let Piece::End(found) = &piece {
            summary = Some(found.clone());
        }
        if steps.blocking_send(RestoreStep::Backup(piece)).is_err() {
            return Ok(None);
        }
    }
    Ok(steps.blocking_send(RestoreStep::Complete).ok().and(summary))
}

/// The outer error is that of the archive.
async fn from_archive(
    plan: &Arc<RestorePlan>,
    location: &Location,
    source: &mut Source,
    mut choice: CredentialChoice<'_>,
    allow_incomplete: bool,
) -> Result<Result<RestoreReport, Failure>, RestoreError> {
    let objects = source.plan().await?;
    let end = source.end();
    let header = source.header(&objects).await?;
    let saved = archived_credentials(source, &objects, &mut choice).await?;
    let chosen =
        match check_complete(&header, allow_incomplete).and_then(|()| choice.open(&header, saved.as_ref())) {
            Ok(chosen) => chosen,
            Err(refusal) => return Ok(Err(refusal)),
        };
    let progress = progress::of_total_bytes("restoring", objects.bytes());
    let (steps, written) = start_writer(
        plan,
        Some(OldState { revision: end.revision, time_ms: end.time_ms }),
        chosen.tokens.clone(),
    );
    let sent = source.send(&objects, steps, |bytes| progress.inc(bytes)).await;
    let written = written();
    let moment = sent?;
    Ok(written.map_err(Failure::from).map(|restored| {
        let (moment, Restored { keys, header, .. }) =
            (moment.expect("the writer has got the end"), &restored);
        let revision = moment.revision;
        let time = moment.local_time();
        let cluster_id = &header.cluster_id;
        let content = vec![
            format!("revision: {revision}"),
            format!("time: {time}"),
            format!("keys: {keys}"),
            format!("cluster_id: {cluster_id}"),
        ];
        RestoreReport::new(restored, location, content, chosen)
    }))
}

/// Also tells `choice` whether the cluster demanded credentials at the restored moment. In etcd mode, the newest ones may say otherwise.
async fn archived_credentials(
    source: &Source,
    objects: &Plan,
    choice: &mut CredentialChoice<'_>,
) -> Result<Option<SavedCredentials>, RestoreError> {
    let args = choice.args;
    let of_moment = source.credentials(objects, false).await;
    choice.were_required = of_moment.is_ok_and(|saved| saved.is_some_and(|saved| saved.were_required()));
    let has_chosen = args.without_credentials || args.old_credentials || args.newest_credentials;
    match source.credentials(objects, !args.old_credentials).await {
        Ok(Some(saved)) if !has_chosen => {
            source.check_later_credentials(&saved, choice.secrets).await.map(|()| Some(saved))
        }
        Err(RestoreError::Credentials(_)) if args.without_credentials => {
            // A cluster whose credentials cannot be read has had some, so it counts as secure.
            choice.were_required = true;
            Ok(None)
        }
        saved => saved,
    }
}

/// Turns the data of etcd into a backup (ADR 47). etcd's file has no cluster id and no time, and its log has nothing to do with the new one.
fn etcd_pieces(
    database: &Database,
    plan: &RestorePlan,
) -> Result<impl Iterator<Item = Result<Piece, EtcdDataError>> + use<>, EtcdDataError> {
    let header = BackupHeader {
        cluster_id: "etcd".into(),
        node: String::new(),
        version: String::new(),
        revision: database.revision,
        term: 1,
        log_index: 1,
        cluster_version: plan.store.versions.newest,
        created_ms: 0,
        mark: None,
        omitted: None,
        quotas: Default::default(),
    };
    let end = BackupSummary { keys: 0, bytes: 0, sha256: String::new(), credentials: None };
    Ok(once(Ok(Piece::Header(header))).chain(database.pieces(&plan.data_dir)?).chain([Ok(Piece::End(end))]))
}
