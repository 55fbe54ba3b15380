//! The restore flags of `start`: where a new cluster gets its data from, if all nodes have one command.
//!
//! Owns the files. Next: `server::bootstrap`, which decides whether a node restores, and which one.

use super::Failure;
use super::restore::read_up_to;
use crate::DiskPort;
use crate::disk::{Directory, FileDisk};
use crate::security::Secret;
use crate::settings::MergedSettings;
use engine::backup::{self, Header, State};
use engine::ids::{ClusterId, NodeId};
use engine::raft::LogPosition;
use engine::storage::disk::{Disk, FileName};
use engine::storage::{Identity, Rescue};
use server::bootstrap::{
    DataDirectory, GROUP, InitialState, identity_if_any, successor_cluster_id,
};
use server::claims::{METADATA_FILES, custom_machine_of};
use server::time_findings::RESUME_EXPIRY_ADVICE;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

/// Exists while a restore writes, so that the next start may delete what an interrupted one has left.
const MARKER_FILE: &str = "restoring";
/// A backup is read once its file has not changed for this long.
const UPLOAD_PAUSE: Duration = Duration::from_secs(1);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Debug, Default, clap::Args)]
#[command(next_help_heading = "Restore")]
pub(super) struct RestoreArgs {
    /// If the data directories of all members are empty, create the cluster from this backup. Give it on all nodes; only
    /// the first member needs the file, and waits for it.
    #[arg(long, value_name = "FILE")]
    restore_backup: Option<PathBuf>,
    /// Create a new cluster from the newest of the members' data directories that belong to the cluster with this id,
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
        last: Option<LogPosition>,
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
                Kind::Volumes { old: old.map(|id| ClusterId(id.into_bytes())), last: None }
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
                return Err(format!(
                    "there is no node in {shown}; see another member for the cluster id"
                )
                .into());
            }
            (Kind::Volumes { old: Some(old), .. }, Some(identity)) if identity.cluster == *old => {
                if let Some(machine) = custom_machine_of(data, &identity) {
                    return Err(format!("{shown} contains {machine}, not queues").into());
                }
                let copy = copy_of(data, *old);
                move_aside(data, &files, &copy).map_err(|error| {
                    format!("cannot move the old node to {}: {error}", copy.display())
                })?;
                tracing::warn!(
                    "moved node {} of cluster {old} to {}; delete it once the restored cluster is verified",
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
            Kind::Volumes { old: Some(old), last } if copy_of(data, *old).exists() => {
                let findings =
                    with_copy(&copy_of(data, *old), |rescue| Ok(rescue.findings().clone()))?;
                let LogPosition { term, index } = *last.insert(findings.last);
                tracing::info!(
                    "this copy ends with entry {index} of term {term}, at {}",
                    findings.last_stamp.to_rfc3339()
                );
            }
            Kind::Backup(_) | Kind::Volumes { .. } => {}
        }
        Ok(())
    }

    /// The last entry that the node can restore now.
    pub(super) fn offer(&mut self, data: &Path) -> Option<LogPosition> {
        match &mut self.kind {
            Kind::Backup(file) => file.poll(data),
            Kind::Volumes { last, .. } => *last,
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
        set_marker(data, true)?;
        let identity = match &self.kind {
            Kind::Backup(BackupFile { path, verified, .. }) => {
                let header = verified.as_ref().expect("it was offered");
                let (identity, file) =
                    (identity_of(backup::restored_node(header))?, File::open(path)?);
                backup::restore(
                    disk.recovery(),
                    &identity,
                    |len| read_up_to(&file, len),
                    progress("restoring the backup, at byte"),
                )?;
                identity
            }
            Kind::Volumes { old, .. } => {
                with_copy(&copy_of(data, old.expect("it was offered")), |rescue| {
                    let (identity, mut progress) = (
                        identity_of(rescue.next_node())?,
                        progress("restoring the copy, at entry"),
                    );
                    rescue.copy(disk.recovery(), &identity, |index| progress(index.0))?;
                    Ok(identity)
                })?
            }
        };
        set_marker(data, false)?;
        let Identity { node, cluster, .. } = identity;
        tracing::info!(target: "audit", "restore complete: created node {node} of cluster {cluster}");
        Ok(DataDirectory::open_with_identity(data, disk, identity)?)
    }
}

impl BackupFile {
    /// Verifies the file after each change, so that it can be uploaded while the node waits.
    fn poll(&mut self, data: &Path) -> Option<LogPosition> {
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
        self.verified.as_ref().map(|header| header.meta.last)
    }

    fn verify(&self, data: &Path) -> Result<Header, Failure> {
        let file = File::open(&self.path)?;
        let (contents, state) = backup::check_with_state(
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

/// Where the files of the node of cluster `old` are kept.
fn copy_of(data: &Path, old: ClusterId) -> PathBuf {
    data.join(format!("before-restore-{old}"))
}

/// The identity moves last, so that the next start resumes an interrupted move.
fn move_aside(data: &Path, files: &[FileName], copy: &Path) -> Result<(), Failure> {
    let identity = FileName::Identity.to_string();
    if copy.join(&identity).exists() {
        return Err("it holds an earlier copy; delete or rename it".into());
    }
    fs::create_dir_all(copy)?;
    if server::disk::secured::was_secured(data) {
        server::disk::secured::mark(copy)?;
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

fn with_copy<T>(
    copy: &Path,
    action: impl FnOnce(&mut Rescue<'_, Directory>) -> Result<T, Failure>,
) -> Result<T, Failure> {
    let opened = || {
        let mut directory = Directory::open_to_look(copy)?;
        let mut rescue = Rescue::open(&mut directory)?;
        if let Some(Ok(state)) = rescue.snapshot().map(|it| State::restore(&it.meta, &it.bytes))
            && let [first, ..] = rescue.keep_only(&state.live_entries())[..]
        {
            tracing::warn!(
                "this copy lacks older entries, the first of which is {first}; their messages are lost unless they were consumed"
            );
        }
        rescue.check_complete()?;
        action(&mut rescue)
    };
    opened().map_err(|error| {
        let copy = copy.display();
        format!("cannot restore from {copy}: {error}. To do without this copy, rename that folder, or begin again with an empty volume for this node").into()
    })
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
