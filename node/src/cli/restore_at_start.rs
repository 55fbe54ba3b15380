//! The restore flags of `start`: where a new cluster gets its data from, if all nodes have one command.
//!
//! Owns the files. Next: `server::bootstrap`, which decides whether a node restores, and which one.

use super::Failure;
use super::restore::read_up_to;
use crate::DiskPort;
use crate::disk::{Directory, FileDisk};
use crate::security::Secret;
use crate::settings::MergedSettings;
use engine::ids::{ClusterId, LogPosition, NodeId};
use engine::storage::backup::Header;
use engine::storage::disk::{Disk, FileName};
use engine::storage::{Identity, Rescue, Store, backup};
use engine::wire::evidence::{Evidence, Fact};
use server::bootstrap::{
    DataDirectory, ExaminedCopy, GROUP, InitialState, Offer, copy_folder, identity_if_any,
    keep_live_entries, kept_copies, successor_cluster_id,
};
use server::claims::{
    METADATA_FILES, acknowledged_position, custom_machine_of, evidence_of, initial_limits,
};
use server::program::program;
use server::shell::quoted;
use server::time_findings::RESUME_EXPIRY_ADVICE;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

/// Exists while a restore writes, so that the next start may delete what an interrupted one has left.
const MARKER_FILE: &str = "restoring";
/// A backup is read once its file has not changed for this long.
const UPLOAD_PAUSE: Duration = Duration::from_secs(1);
/// How many of a restored log's last terms are remembered, to compare later copies with.
const TERMS_KEPT: usize = 32;
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Debug, Default, clap::Args)]
#[command(next_help_heading = "Restore")]
pub(super) struct RestoreArgs {
    /// If the data directories of all members are empty, create the cluster from this backup. Give it on all nodes; only
    /// the first member needs the file, and waits for it.
    #[arg(long, value_name = "FILE")]
    restore_backup: Option<PathBuf>,
    /// Create a new cluster from the newest complete one of the members' data directories that belong to the cluster with this id,
    /// such as volume snapshots. Give it on all nodes. With `show`, a node prints that id and exits.
    #[arg(long, value_name = "ID")]
    restore_volumes: Option<String>,
}

pub(super) struct RestoreSource {
    /// An id with the name that the new cluster gets.
    name: ClusterId,
    kind: Kind,
}

enum Kind {
    Backup(BackupFile),
    /// `old` is `None` for `show`.
    Volumes {
        old: Option<ClusterId>,
        copy: Option<ExaminedCopy>,
    },
}

#[derive(Default)]
struct BackupFile {
    path: PathBuf,
    is_needed: bool,
    /// The file's length and modification time at the last look.
    seen: Option<(u64, SystemTime)>,
    verify_at: Option<Instant>,
    verified: Option<Box<Header>>,
}

impl RestoreArgs {
    /// `name` is an id with the cluster's name, if that is given.
    pub(super) fn read(
        self,
        settings: &MergedSettings,
        name: Option<ClusterId>,
    ) -> Result<Option<RestoreSource>, String> {
        let configured = settings.startup.clone();
        let kind = match (
            self.restore_backup.or(configured.restore_backup),
            self.restore_volumes.or(configured.restore_volumes),
        ) {
            (None, None) => return Ok(None),
            (Some(_), Some(_)) => {
                return Err(
                    "give either --restore-backup or --restore-volumes, not both".to_owned()
                );
            }
            (Some(path), None) => Kind::Backup(BackupFile { path, ..BackupFile::default() }),
            (None, Some(text)) => {
                let old = (text != "show").then(|| uuid::Uuid::parse_str(text.trim())).transpose();
                let old = old.map_err(|_| {
                    format!(
                        "--restore-volumes: `{text}` is not a cluster id; give `show` to print it"
                    )
                })?;
                Kind::Volumes { old: old.map(|id| ClusterId(id.into_bytes())), copy: None }
            }
        };
        let name = name.ok_or("a restore needs --member, and --cluster with a name, because the restored cluster gets a new id")?;
        Ok(Some(RestoreSource { name, kind }))
    }
}

impl RestoreSource {
    pub(super) fn initial_state(&self) -> InitialState {
        match self.kind {
            Kind::Backup(_) => InitialState::Backup,
            Kind::Volumes { old, .. } => {
                InitialState::Volumes(old.expect("`show` has ended the start"))
            }
        }
    }

    /// Moves a node of the old cluster aside, and deletes the files of an interrupted restore.
    pub(super) fn prepare(&self, data: &Path) -> Result<(), Failure> {
        let (mut disk, shown) = (FileDisk::create(data)?, data.display());
        let identity = identity_if_any(&mut disk, data)?;
        let files = Vec::from_iter(disk.recovery().list()?.into_iter().map(|(file, _)| file));
        match (&self.kind, identity) {
            (Kind::Volumes { old: None, .. }, Some(Identity { cluster, .. })) => {
                return Err(format!("{shown} belongs to cluster {cluster}; to restore it, give that id in place of `show`").into());
            }
            (Kind::Volumes { old: None, .. }, None) => {
                return Err(match kept_copies(data).first() {
                    Some(old) => format!("{shown} has a copy from cluster {old}; to restore it, give that id in place of `show`"),
                    None => format!("there is no node in {shown}; see another member for the cluster id"),
                }
                .into());
            }
            (Kind::Volumes { old: Some(old), .. }, Some(identity)) if identity.cluster == *old => {
                if let Some(machine) = custom_machine_of(data, &identity) {
                    return Err(format!("{shown} contains {machine}, not queues").into());
                }
                let copy = copy_folder(data, *old);
                move_aside(data, &files, &copy).map_err(|error| {
                    format!("cannot move the old node to {}: {error}", copy.display())
                })?;
                tracing::warn!(
                    "moved node {} of cluster {old} to {}; keep it until the restored cluster is verified, and `posthaste doctor` reports no loss",
                    identity.node,
                    copy.display()
                );
            }
            (_, Some(Identity { cluster, .. })) => tracing::info!(
                "nothing is restored, because {shown} holds a node of cluster {cluster}"
            ),
            (_, None) if data.join(MARKER_FILE).exists() => {
                files.iter().try_for_each(|file| fs::remove_file(data.join(file.to_string())))?;
            }
            (_, None) => {}
        }
        set_marker(data, false)
    }

    /// Finds out what the node can restore. `listed` is its place in the member list.
    pub(super) fn examine(&mut self, data: &Path, listed: &Identity) -> Result<(), Failure> {
        match &mut self.kind {
            Kind::Backup(file) if listed.members[0].0 == listed.node => {
                file.is_needed = true;
                tracing::info!(
                    "if all members are empty, this node restores the backup {} once it exists",
                    file.path.display()
                );
            }
            Kind::Volumes { old: Some(old), copy } if copy_folder(data, *old).exists() => {
                let folder = copy_folder(data, *old);
                let examined = examine(&folder).map_err(|error| refusal(&folder, &error))?;
                let ExaminedCopy { last, last_stamp, flaw, .. } = copy.insert(examined);
                let at = last_stamp.to_rfc3339();
                match flaw {
                    None => tracing::info!(
                        "this copy ends with entry {} of term {}, at {at}",
                        last.index,
                        last.term
                    ),
                    Some(flaw) => tracing::warn!(
                        "this copy is incomplete: {flaw}. An equally new one is restored, if there is one"
                    ),
                }
            }
            Kind::Backup(_) | Kind::Volumes { .. } => {}
        }
        Ok(())
    }

    /// What the node can restore now.
    pub(super) fn offer(&mut self, data: &Path) -> Option<Offer> {
        match &mut self.kind {
            Kind::Backup(file) => file.poll(data),
            Kind::Volumes { copy, .. } => copy.as_ref().map(ExaminedCopy::offer),
        }
    }

    /// Writes what the node has offered, as a cluster of one node.
    pub(super) fn restore(
        self,
        data: &Path,
        mut disk: FileDisk,
        address: String,
    ) -> Result<DataDirectory, Failure> {
        let identity_of = |node: NodeId| -> Result<_, Failure> {
            let members = vec![(node, address.clone())];
            Ok(Identity::founder(successor_cluster_id(self.name, &members)?, GROUP, node, members))
        };
        let (identity, fact) = match &self.kind {
            Kind::Backup(BackupFile { path, verified, .. }) => {
                let header = verified.as_ref().expect("it was offered");
                let (identity, file) =
                    (identity_of(backup::restored_node(header))?, File::open(path)?);
                set_marker(data, true)?;
                backup::restore(
                    disk.recovery(),
                    &identity,
                    |len| read_up_to(&file, len),
                    progress("restoring the backup, at byte"),
                )?;
                let Header { cluster, meta, .. } = &**header;
                let terms = meta.term_runs.iter().map(|&(index, term)| LogPosition { term, index });
                (identity, restored(*cluster, meta.last, terms.collect()))
            }
            Kind::Volumes { old, copy } => {
                let (cluster, copy) = old.zip(copy.as_ref()).expect("it was offered");
                let folder = copy_folder(data, cluster);
                if let Some(flaw) = &copy.flaw {
                    return Err(refusal(&folder, &format!("it is the newest copy, but {flaw}")));
                }
                let mut source = Directory::open_to_look(&folder)?;
                let mut rescue = Rescue::open(&mut source)?;
                keep_live_entries(&mut rescue)?;
                let identity = identity_of(rescue.next_node())?;
                let mut progress = progress("restoring the copy, at entry");
                set_marker(data, true)?;
                rescue.copy(disk.recovery(), &identity, |index| progress(index.0)).map_err(
                    |error| {
                        format!(
                            "cannot restore {} into {}: {error}",
                            folder.display(),
                            data.display()
                        )
                    },
                )?;
                (identity, restored(cluster, copy.last, rescue.terms()))
            }
        };
        set_marker(data, false)?;
        let Identity { node, cluster, .. } = identity;
        tracing::info!(target: "audit", "restore complete: created node {node} of cluster {cluster}");
        let directory = DataDirectory::open_with_identity(data, disk, identity)?;
        directory.add_evidence(Evidence::of([fact]));
        report_copies(data, &directory, Some(&self));
        Ok(directory)
    }
}

impl BackupFile {
    /// Verifies the file after each change, so that it can be uploaded while the node waits.
    fn poll(&mut self, data: &Path) -> Option<Offer> {
        let metadata = fs::metadata(&self.path).ok().filter(|_| self.is_needed)?;
        let seen = Some((metadata.len(), metadata.modified().ok()?));
        if seen != self.seen {
            (self.seen, self.verified) = (seen, None);
            self.verify_at = Some(Instant::now() + UPLOAD_PAUSE);
        }
        if self.verify_at.take_if(|at| *at <= Instant::now()).is_some() {
            match self.verify(data) {
                Ok(header) => self.verified = Some(Box::new(header)),
                Err(error) => tracing::error!(
                    "cannot restore {}: {error}; waiting for the file to change",
                    self.path.display()
                ),
            }
        }
        self.verified.as_ref().map(|header| Offer { last: header.meta.last, is_complete: true })
    }

    fn verify(&self, data: &Path) -> Result<Header, Failure> {
        let file = File::open(&self.path)?;
        let (contents, state) = queues::backup::check_with_state(
            |len| read_up_to(&file, len),
            progress("verifying the backup, at byte"),
        )?;
        if let Some(machine) = state.custom_machine() {
            return Err(format!("it contains {machine}, not queues").into());
        }
        if state.has_users() && Secret::of(data)?.is_none() {
            return Err("it is from a secured cluster, so all nodes need a secret".into());
        }
        tracing::info!(
            "the backup is intact, and has {} messages in {} queues",
            contents.messages,
            contents.queues.len()
        );
        if state.expiring_queues() > 0 {
            tracing::warn!("expiry will be suspended after the restore: {RESUME_EXPIRY_ADVICE}");
        }
        Ok(contents.header)
    }
}

fn restored(cluster: ClusterId, last: LogPosition, mut terms: Vec<LogPosition>) -> Fact {
    Fact::Restored { cluster, last, terms: terms.split_off(terms.len().saturating_sub(TERMS_KEPT)) }
}

/// Lets a node's new cluster know of its copies, which may have what the cluster lacks, and of the losses that they knew.
pub(super) fn report_copies(data: &Path, new: &DataDirectory, source: Option<&RestoreSource>) {
    let (&Identity { node, cluster: own, .. }, mut evidence) =
        (new.identity(), Evidence::default());
    for cluster in kept_copies(data).into_iter().filter(|it| *it != own) {
        let folder = copy_folder(data, cluster);
        let mut report = || -> Result<(), Failure> {
            let identity = Store::read_identity(&mut Directory::open_to_look(&folder)?)?;
            evidence.merge(evidence_of(&folder, &identity));
            let ExaminedCopy { last, committed, .. } = match source.map(|it| &it.kind) {
                Some(Kind::Volumes { old, copy: Some(copy) }) if *old == Some(cluster) => {
                    copy.clone()
                }
                _ => examine(&folder)?,
            };
            if !evidence.has_copy(cluster, last) {
                let folder = folder.display().to_string();
                evidence.merge(Evidence::of([Fact::Copy {
                    cluster,
                    last,
                    committed,
                    node,
                    folder,
                }]));
            }
            Ok(())
        };
        if let Err(error) = report() {
            tracing::warn!("cannot tell how new {} is: {error}", folder.display());
        }
    }
    new.add_evidence(evidence);
}

/// The identity moves last, so that the next start resumes an interrupted move.
fn move_aside(data: &Path, files: &[FileName], copy: &Path) -> Result<(), Failure> {
    let identity = FileName::Identity.to_string();
    if copy.join(&identity).exists() {
        return Err("it holds an earlier copy; rename that folder, and keep it".into());
    }
    fs::create_dir_all(copy)?;
    if server::disk::secured::was_secured(data) {
        server::disk::secured::mark(copy)?;
        // A secret that is unreadable here is reported when the node needs it.
        Secret::of(data).ok().flatten().map_or(Ok(()), |secret| secret.keep(copy))?;
    }
    let all = files.iter().map(ToString::to_string).chain(METADATA_FILES.map(str::to_owned));
    let others = Vec::from_iter(all.filter(|name| *name != identity && data.join(name).exists()));
    for names in [others, vec![identity]] {
        names.iter().try_for_each(|name| fs::rename(data.join(name), copy.join(name)))?;
        File::open(copy)?.sync_all()?;
        File::open(data)?.sync_all()?;
    }
    Ok(())
}

fn examine(copy: &Path) -> Result<ExaminedCopy, Failure> {
    let mut disk = Directory::open_to_look(copy)?;
    let identity = Store::read_identity(&mut disk)?;
    let limits = initial_limits(copy, &identity);
    Ok(ExaminedCopy::of(&mut disk, &limits, acknowledged_position(copy, &identity))?)
}

fn refusal(copy: &Path, reason: &dyn std::fmt::Display) -> Failure {
    let (from, aside) = (quoted(copy), quoted(copy.with_extension("unused")));
    format!(
        "cannot restore from {from}: {reason}. To restore the best of the other copies, which may be older, run `mv \
         {from} {aside}` and start this node again. To save what is readable in all copies, see `{} salvage --help`",
        program()
    )
    .into()
}

fn set_marker(data: &Path, is_restoring: bool) -> Result<(), Failure> {
    let marker = data.join(MARKER_FILE);
    let sync = || File::open(data)?.sync_all();
    let changed = match is_restoring {
        true => fs::write(&marker, "").and_then(|()| sync()),
        false if marker.exists() => {
            sync().and_then(|()| fs::remove_file(&marker)).and_then(|()| sync())
        }
        false => Ok(()),
    };
    Ok(changed.map_err(|error| format!("cannot use {}: {error}", marker.display()))?)
}

fn progress(what: &'static str) -> impl FnMut(u64) {
    let mut logged_at = Instant::now();
    move |position| {
        if logged_at.elapsed() >= PROGRESS_INTERVAL {
            logged_at = Instant::now();
            tracing::info!("{what} {position}");
        }
    }
}
