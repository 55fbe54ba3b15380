//! The flags and steps that `recover` and `salvage` share: both make a new single-node cluster from old directories.

use super::addresses::parse_address;
use super::closed::check_secret_is_kept;
use super::secure::{SECRET_ENV_VAR, SecretArgs};
use super::{BOLD_STYLE, Failure, data};
use crate::disk::FileDisk;
use crate::security::{Secret, SecretError};
use engine::ids::{ClusterId, GroupId, NodeId};
use engine::state_machine::MachineName;
use engine::storage::Identity;
use server::bootstrap::successor_cluster_id;
use server::program::program;
use server::shell::quoted;
use std::fmt::Display;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use zeroize::Zeroizing;

#[derive(Debug, clap::Args)]
pub(super) struct NewCluster {
    /// Directory to make for the new cluster's node; must be empty or not exist.
    #[arg(long, value_name = "NEWDIR")]
    pub(super) data: PathBuf,
    /// Confirm the recovery with the old cluster's id, as the report shows it.
    #[arg(long, value_name = "ID", value_parser = parse_cluster)]
    confirm_cluster: Option<ClusterId>,
    /// Where clients and further nodes will reach the new node [default: the survivor's address].
    #[arg(long, value_name = "HOST:PORT", value_parser = parse_address)]
    address: Option<String>,
    /// Start Raft terms, and the revisions of a replicated map, above all that a lower epoch has issued, so that fencing
    /// tokens keep rising. Use it if the clock is wrong: an embedded cluster continues from the time by default.
    #[arg(long, value_name = "N")]
    pub(super) fencing_epoch: Option<u16>,
    /// File with the cluster's secret, if the old directories have lost theirs; or set POSTHASTE_SECRET.
    #[arg(long, value_name = "FILE")]
    secret_file: Option<PathBuf>,
}

fn parse_cluster(text: &str) -> Result<ClusterId, String> {
    let id = uuid::Uuid::parse_str(text)
        .map_err(|error| format!("give the cluster id as the report shows it: {error}"))?;
    Ok(ClusterId(id.into_bytes()))
}

impl NewCluster {
    /// Whether the operator has confirmed `here`, the cluster of the directory `from`.
    pub(super) fn is_confirmed(&self, from: &Path, here: ClusterId) -> Result<bool, Failure> {
        match self.confirm_cluster {
            Some(wanted) if wanted != here => Err(format!(
                "{} belongs to cluster {here}, but --confirm-cluster names {wanted}; nothing was done; check the \
                 directory", from.display()
            ).into()),
            confirmed => Ok(confirmed.is_some()),
        }
    }

    /// These flags, with the confirmation of `cluster`.
    pub(super) fn confirming_flags(&self, cluster: ClusterId) -> String {
        let mut flags = format!("--data {} --confirm-cluster {cluster}", quoted(&self.data));
        flags.extend(self.address.iter().map(|address| format!(" --address {}", quoted(address))));
        flags.extend(self.fencing_epoch.map(|epoch| format!(" --fencing-epoch {epoch}")));
        flags.extend(self.secret_file.iter().map(|it| format!(" --secret-file {}", quoted(it))));
        flags
    }

    /// The new cluster's secret. A secured cluster stays secured, and existing credentials files stay valid.
    pub(super) fn secret(&self, from: &[PathBuf]) -> Result<Option<Secret>, Failure> {
        let given = match &self.secret_file {
            Some(file) => {
                let read = || -> Result<_, Failure> {
                    Ok(Secret::all_in(&Zeroizing::new(fs::read(file)?))?)
                };
                read().map_err(|error| format!("{}: {error}", file.display()))?.into_iter().next()
            }
            None => SecretArgs::default().read()?,
        };
        for data in from {
            let stored = Secret::all_of(data).unwrap_or_default();
            let Some(active) = stored.first() else { continue };
            if given.is_some_and(|given| !stored.iter().any(|it| it.is(&given))) {
                return Err(
                    SecretError::Other { file: data.join("secret").display().to_string() }.into()
                );
            }
            return Ok(Some(active.clone()));
        }
        if given.is_some() {
            return Ok(given);
        }
        for data in from {
            check_secret_is_kept(data)?;
            Secret::of(data).map_err(|error| {
                format!("{error}; or give the secret by --secret-file FILE or {SECRET_ENV_VAR}")
            })?;
        }
        Ok(None)
    }

    /// Creates the directory, and returns it with the identity that its copy is to end with.
    pub(super) fn create(
        &self,
        secret: Option<&Secret>,
        group: GroupId,
        node: NodeId,
        old_address: String,
    ) -> Result<(FileDisk, Identity), Failure> {
        let address = self.address.clone().unwrap_or(old_address);
        if address.is_empty() {
            return Err("this node does not know its own address; give --address HOST:PORT".into());
        }
        let members = vec![(node, address)];
        let old = self.confirm_cluster.expect("the operator has confirmed it");
        let identity =
            Identity::founder(successor_cluster_id(old, &members)?, group, node, members);
        Ok((data::create(&self.data, secret)?, identity))
    }

    pub(super) fn incomplete_copy_error(&self, error: &dyn Display) -> String {
        let data = self.data.display();
        format!(
            "the copy to {data} is incomplete: {error}. Keep the old directory, and delete only {data}"
        )
    }

    pub(super) fn print_next_steps(
        &self,
        identity: &Identity,
        copied: &str,
        machine: Option<&MachineName>,
    ) {
        let (Identity { cluster, node, address, .. }, data) = (identity, self.data.display());
        say!("{BOLD_STYLE}cluster {cluster}{BOLD_STYLE:#}");
        say!("Copied {copied} to {data}, for node {node} at {address}.");
        say!("Keep the old directories until you have verified the new cluster.\n");
        if let Some(machine) = machine {
            say!(
                "Never start a node of the old cluster again. Start the program of {machine} on {data}, and let others join."
            );
            return;
        }
        say!(
            "Never start a node of the old cluster again. Start this one:\n\n  \
             {program} start --data {data}\n\n\
             Then let others join, until there are as many as there were, each on its machine:\n\n  \
             {program} join --data DIR --address HOST:PORT --cluster-address {}",
            quoted(address),
            program = program(),
            data = quoted(&self.data)
        );
    }
}

/// ext4 creates this in every new file system, and a data directory is often a mount point.
const LOST_AND_FOUND: &str = "lost+found";

/// Refuses a directory that contains any file, even one that is not a node's.
pub(super) fn check_is_empty(path: &Path) -> Result<(), Failure> {
    let shown = path.display();
    let is_empty = |mut entries: fs::ReadDir| {
        entries.all(|entry| entry.is_ok_and(|entry| entry.file_name() == LOST_AND_FOUND))
    };
    match fs::read_dir(path).map(is_empty) {
        Ok(true) => Ok(()),
        Ok(false) => Err(format!("{shown} is not empty; choose an empty or new directory").into()),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        Err(error) => Err(format!("cannot use {shown}: {error}").into()),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may fail")]
mod tests {
    use super::*;

    #[test]
    fn a_new_file_system_is_empty_and_a_directory_with_any_other_file_is_not() {
        let home = tempfile::tempdir().unwrap();
        check_is_empty(home.path()).unwrap();
        check_is_empty(&home.path().join("absent")).unwrap();
        fs::create_dir(home.path().join(LOST_AND_FOUND)).unwrap();
        check_is_empty(home.path()).unwrap();
        fs::write(home.path().join("notes"), "").unwrap();
        let refusal = check_is_empty(home.path()).unwrap_err().to_string();
        assert!(refusal.contains("is not empty"), "{refusal}");
    }
}
