//! Chooses how a node gets its data directory. Next: `server::bootstrap`, which makes it.

use crate::disk::StoreError;
use crate::handle::check_machine;
use crate::host::Build;
use crate::node::error::StartError;
use crate::node::lifecycle::NODE_PANICKED;
use crate::node::settings::{FirstStart, Settings};
use bytes::Bytes;
use client::{Client, MachineName, NodeId, Options};
use engine::storage::{Identity, StorageError};
use queues::backup::check_with_state;
use server::bootstrap::{
    self, Admission, ClusterSelector, EmptyDirectory, InitialState, Plan, Restore,
    founder_identity, load_security,
};
use server::disk::secured::{check_has_secret, was_secured};
use server::exposure::check_is_loopback;
use server::monitor::Phase;
use server::security::{Secret, Security};
use server::{DataDirectory, Monitor, NodeError, SetupError};
use std::fs::{self, File};
use std::io::Read;
use std::path::Path;

pub(super) enum Directory {
    Ready(Box<DataDirectory>, Option<Security>),
    /// The listed members decide whether it gets this identity, or joins under another.
    Empty(Identity, Box<(EmptyDirectory, bootstrap::FirstStart)>),
}

impl Directory {
    pub(super) async fn prepare(settings: &Settings, build: Build) -> Result<Self, StartError> {
        let (data, secret) = (&settings.data, settings.secret.as_ref());
        if let (None, Err(lost)) = (secret, check_has_secret(data)) {
            let reason = format!("{lost}; give the cluster's secret");
            return Err(StartError::Setting { name: "secret", reason });
        }
        let ready = |directory: DataDirectory| {
            check_is_closed(settings, &directory.identity().address)?;
            let security = load_security(data, directory.identity())?;
            Ok(Self::Ready(Box::new(directory), security))
        };
        let first_start = match (DataDirectory::open(data), &settings.first_start) {
            (Ok(directory), _) => return ready(reopen(directory, settings, build)?),
            (Err(error), Some(first_start)) if holds_no_node(&error) => first_start.clone(),
            (Err(error), _) => return Err(error.into()),
        };
        check_first_start(settings, &first_start)?;
        ready(match first_start {
            FirstStart::Found { node, founders } => {
                keep_secret(data, secret)?;
                if founders.len() > 1 {
                    let founder = founder_identity(build.name, node, founders)?;
                    let plan = Plan::new(
                        founder.clone(),
                        ClusterSelector::Any,
                        build.machine_name(),
                        InitialState::Empty,
                    );
                    let (empty, first_start) = EmptyDirectory::open(data, plan)?;
                    let first_start = first_start.with_secrets(&Secret::all_of(data)?)?;
                    // The administrator's credentials file exists as soon as the node is started.
                    load_security(data, &founder)?;
                    return Ok(Self::Empty(founder, Box::new((empty, first_start))));
                }
                DataDirectory::init(data, build.name, node, founders)?
            }
            FirstStart::Join { address, members } => {
                keep_secret(data, secret)?;
                let cluster = match secret {
                    Some(secret) => {
                        Client::connect_as(secret.administrator(members)?, Options::default())
                            .await?
                    }
                    None => Client::connect(&members, Options::default()).await?,
                };
                check_machine(&cluster, build.name)?;
                DataDirectory::join_with(data, &address, settings.is_learner, |it| {
                    it.ask_once(&cluster)
                })
                .await?
            }
            FirstStart::Restore { address, backup } => {
                let settings = settings.clone();
                let restored = tokio::task::spawn_blocking(move || {
                    restore(&settings, build, &address, &backup)
                        .map_err(|error| StartError::Backup { backup, error })
                });
                restored.await.expect(NODE_PANICKED)?
            }
        })
    }

    pub(super) fn identity(&self) -> &Identity {
        match self {
            Self::Ready(directory, _) => directory.identity(),
            Self::Empty(founder, _) => founder,
        }
    }

    /// At a first start, this waits for the other members.
    pub(super) async fn open(
        self,
        settings: &Settings,
        monitor: &Monitor,
    ) -> Result<(DataDirectory, Option<Security>), NodeError> {
        let (empty, first_start) = match self {
            Self::Ready(directory, security) => return Ok((*directory, security)),
            Self::Empty(_, parts) => *parts,
        };
        let admission =
            first_start.listen(settings.listen.as_deref(), Options::default(), || None).await?;
        monitor.phase().set(Phase::Bootstrapping);
        let Admission::Member(identity) = admission.await.map_err(disk_error)? else {
            unreachable!("it offers nothing to restore")
        };
        let security = load_security(&settings.data, &identity).map_err(disk_error)?;
        Ok((empty.initialise(identity).map_err(disk_error)?, security))
    }
}

pub(super) fn disk_error(error: impl std::error::Error) -> NodeError {
    NodeError::Disk { reason: error.to_string() }
}

/// Checks that a node at `address` has a secret, stays on loopback, or is open on purpose.
fn check_is_closed(settings: &Settings, address: &str) -> Result<(), StartError> {
    if settings.is_insecure || settings.secret.is_some() || was_secured(&settings.data) {
        return Ok(());
    }
    check_is_loopback(settings.listen.as_deref().unwrap_or(address)).map_err(|exposed| {
        let reason = format!("{exposed}; call `secret`, or on a trusted network `insecure`");
        StartError::Setting { name: "listen", reason }
    })
}

/// Refuses the settings that this first start would ignore, or that would leave the node open.
fn check_first_start(settings: &Settings, first_start: &FirstStart) -> Result<(), StartError> {
    let refuse = |name, reason: &str| Err(StartError::Setting { name, reason: reason.to_owned() });
    if settings.is_learner && !matches!(first_start, FirstStart::Join { .. }) {
        return refuse("learner", "only a node that is `joining` can be a learner");
    }
    if settings.fencing_epoch.is_some() && !matches!(first_start, FirstStart::Restore { .. }) {
        return refuse("fencing_epoch", "it applies only with `restoring`");
    }
    let address = match first_start {
        FirstStart::Found { node, founders } => {
            founders.iter().find(|it| it.0 == *node).map(|it| &it.1)
        }
        FirstStart::Join { address, .. } | FirstStart::Restore { address, .. } => Some(address),
    };
    // A node that is not among the founders has an error of its own.
    let Some(address) = address else { return Ok(()) };
    if settings.address.as_ref().is_some_and(|moved| moved != address) {
        return refuse(
            "address",
            &format!("the directory is empty, so the node would start at {address}"),
        );
    }
    check_is_closed(settings, address)
}

fn reopen(
    directory: DataDirectory,
    settings: &Settings,
    build: Build,
) -> Result<DataDirectory, StartError> {
    directory.check_machine(&build.machine_name())?;
    if let Some(secret) = &settings.secret {
        if !was_secured(&settings.data) {
            return Err(StartError::NotSecured(settings.data.clone()));
        }
        secret.keep(&settings.data)?;
    }
    let (own, listed) = listed_addresses(&directory, settings);
    Ok(directory.with_addresses(settings.address.clone().or(own), listed))
}

/// The node's new address, if the list of initial members gives one, and that list. One that has gained, lost or
/// reordered members says nothing about addresses.
fn listed_addresses(
    directory: &DataDirectory,
    settings: &Settings,
) -> (Option<String>, Vec<(NodeId, String)>) {
    let (identity, Some(FirstStart::Found { node, founders })) =
        (directory.identity(), &settings.first_start)
    else {
        return (None, Vec::new());
    };
    let mut moved = founders.iter().filter(|it| !identity.members.contains(it));
    let is_usable = match identity.members.len() {
        // After a replacement or a restore, the node's number in the list is not its id.
        count if count == 0 || count == 1 && identity.members[0].0 != NodeId(1) => {
            founders.iter().all(|it| it.0 == *node || it.1 != identity.address)
        }
        count => {
            let is_reordered = moved.any(|new| identity.members.iter().any(|old| old.1 == new.1));
            *node == identity.node && founders.len() == count && !is_reordered
        }
    };
    if !is_usable {
        return (None, Vec::new());
    }
    let own = founders.iter().find(|it| it.0 == *node && it.1 != directory.original_address());
    (own.map(|it| it.1.clone()), founders.clone())
}

/// The secret comes before the node, so that no interruption leaves one that is open.
fn keep_secret(data: &Path, secret: Option<&Secret>) -> Result<(), StartError> {
    let Some(secret) = secret else { return Ok(()) };
    fs::create_dir_all(data)
        .map_err(|error| StartError::Directory { data: data.to_owned(), error })?;
    Ok(secret.keep(data)?)
}

/// Checks the whole backup before anything is written.
fn restore(
    settings: &Settings,
    build: Build,
    address: &str,
    backup: &Path,
) -> Result<DataDirectory, StoreError> {
    let secret = settings.secret.as_ref();
    let reader = || {
        File::open(backup).map(|file| {
            move |len: usize| {
                let mut bytes = Vec::new();
                (&file).take(len as u64).read_to_end(&mut bytes).map(|_| Bytes::from(bytes))
            }
        })
    };
    let (contents, state) = check_with_state(reader()?, drop)?;
    let (own, found) =
        (build.machine_name(), state.custom_machine().unwrap_or(&MachineName::Queues));
    if *found != own {
        return Err(
            format!("the backup contains {found}, but this program replicates {own}").into()
        );
    }
    if state.has_users() && secret.is_none() {
        return Err("the backup is from a secured cluster; give a secret".into());
    }
    let target =
        Restore { data: &settings.data, address, secret, fencing_epoch: settings.fencing_epoch };
    target.write((&contents.header, &state), reader()?, drop)
}

fn holds_no_node(error: &SetupError) -> bool {
    matches!(
        error,
        SetupError::Missing { .. } | SetupError::Storage { error: StorageError::NoIdentity, .. }
    )
}
