//! `node recover-from-lost-quorum`: rescues a survivor's data into a new single-node cluster.
//!
//! Owns the report and its warnings: what may be lost, and that another directory may have more. Without the old
//! cluster's id it is a dry run. Next: `engine::storage::Rescue`, which copies.

use super::addresses::parse_address;
use super::{BOLD_STYLE, Failure, data};
use crate::DiskPort;
use crate::disk::Directory;
use crate::security::Secret;
use engine::backup::State;
use engine::ids::{ClusterId, LogIndex};
use engine::storage::{Findings, Identity, Rescue};
use server::bootstrap::generate_cluster_id;
use server::claims::{custom_machine_of, set_machine};
use server::program::program;
use server::shell::quoted;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// Recover from a permanent loss of quorum: create a single-node cluster from a surviving node's data.
///
/// While a majority can still be brought back, bring it back instead: this
/// command may lose messages that were acknowledged. Without --confirm-cluster it only reports what
/// it would do. The old directory stays as it is.
#[derive(Debug, clap::Args)]
pub(super) struct Recover {
    /// Data directory of the survivor, whose node must be stopped.
    #[arg(long, value_name = "DIR")]
    from: PathBuf,
    /// Directory to make for the new cluster's node; must be empty or not exist.
    #[arg(long, value_name = "NEWDIR")]
    data: PathBuf,
    /// Confirm the recovery with the old cluster's id, as the report shows it.
    #[arg(long, value_name = "ID", value_parser = parse_cluster)]
    confirm_cluster: Option<ClusterId>,
    /// Where clients and further nodes will reach the new node [default: the survivor's address].
    #[arg(long, value_name = "HOST:PORT", value_parser = parse_address)]
    address: Option<String>,
    /// Start Raft terms, and the revisions of a replicated map, above all that a lower epoch has issued, so that fencing
    /// tokens keep rising. Give 1 at the first restore or recovery, 2 at the next, and so on.
    #[arg(long, value_name = "N")]
    fencing_epoch: Option<u16>,
}

fn parse_cluster(text: &str) -> Result<ClusterId, String> {
    let id = uuid::Uuid::parse_str(text)
        .map_err(|error| format!("give the cluster id as the report shows it: {error}"))?;
    Ok(ClusterId(id.into_bytes()))
}

impl Recover {
    pub(super) fn run(self) -> Result<ExitCode, Failure> {
        let from = self.from.display();
        let mut source = Directory::open_to_look(&self.from)?;
        let mut rescue = Rescue::open(&mut source)
            .map_err(|error| format!("cannot recover from {from}: {error}"))?;
        check_is_empty(&self.data)?;
        self.report(rescue.findings());
        rescue.set_fencing_epoch(self.fencing_epoch)?;
        self.keep_live_entries(&mut rescue);
        let here = rescue.findings().identity.cluster;
        match self.confirm_cluster {
            None => {
                self.print_risks_and_next_steps(here);
                Ok(ExitCode::SUCCESS)
            }
            Some(wanted) if wanted == here => self.copy(&mut rescue),
            Some(wanted) => Err(format!(
                "{from} belongs to cluster {here}, but --confirm-cluster names {wanted}; nothing was done; check the \
                 report above and the directory"
            )
            .into()),
        }
    }

    fn report(&self, findings: &Findings) {
        let Findings { identity, hard_state, last, last_stamp, membership, .. } = findings;
        let vote = match hard_state.voted_for {
            Some(node) => format!("voted for node {node}"),
            None => "has not voted".to_owned(),
        };
        say!("{BOLD_STYLE}{}{BOLD_STYLE:#}", self.from.display());
        say!("  cluster       {}", identity.cluster);
        say!("  node          {}", identity.node);
        say!("  term          {}, {vote}", hard_state.term);
        say!(
            "  last entry    {BOLD_STYLE}term {}, index {}{BOLD_STYLE:#}, of {}",
            last.term,
            last.index,
            last_stamp.to_rfc3339()
        );
        let known = hard_state.commit.max(findings.snapshot);
        say!("  committed     at least up to {known}");
        if findings.snapshot > LogIndex::ZERO {
            say!("  snapshot      up to {}", findings.snapshot);
        }
        for member in membership.members() {
            let role = if membership.is_voter(member.node) { "voter" } else { "learner" };
            say!("  member        {} at {}, {role}", member.node, member.address);
        }
        say!();
    }

    /// Omits from the copy the old entries that the snapshot no longer refers to. Warns if referenced entries are
    /// missing, since no other member will repair them.
    fn keep_live_entries(&self, rescue: &mut Rescue<'_, Directory>) {
        let state = rescue.snapshot().map(|it| State::restore(&it.meta, &it.bytes));
        // With a custom state machine it is unknown which entries are still referenced, so everything is copied.
        let Some(Ok(state)) = state else { return };
        let missing = rescue.keep_only(&state.live_entries());
        let Some(first) = missing.first() else { return };
        say!(
            "{BOLD_STYLE}Bodies are missing here{BOLD_STYLE:#}: {} of the entries that the snapshot refers to, \
             first entry {first}.\n\
             Unless their messages were consumed since, the new cluster cannot deliver them. If this \
             command finds corruption,\n\
             prefer another member's directory:\n\n  {} inspect --verify {}\n",
            missing.len(),
            program(),
            quoted(&self.from)
        );
    }

    /// Prints the risks and the next steps.
    fn print_risks_and_next_steps(&self, cluster: ClusterId) {
        let epoch = self
            .fencing_epoch
            .map_or_else(String::new, |epoch| format!(" --fencing-epoch {epoch}"));
        let address = self.address.as_ref();
        let address =
            address.map_or_else(String::new, |address| format!(" --address {}", quoted(address)));
        say!(
            "Nothing was done. This command makes a {BOLD_STYLE}new{BOLD_STYLE:#} cluster of one node, with \
             all that this directory holds.\n\n\
             {BOLD_STYLE}Messages may be lost.{BOLD_STYLE:#} Entries that a majority of the others had \
             acknowledged, and that this node\n\
             had not received yet, are not in it: sends and acknowledgements in them are gone. Entries \
             that were\n\
             never acknowledged, and that the old cluster might have dropped, may take effect.\n\n\
             Before you go on:\n\
             \x20 1. Try to bring the lost nodes back. With a majority of them nothing is lost.\n\
             \x20 2. Stop every node of the old cluster that still runs.\n\
             \x20 3. Run this report on the directory of every member that is left, and choose the one \
             whose last entry\n\
             \x20    has the highest term, and among those the highest index.\n\
             \x20 4. Then run:\n\n\
             \x20 {} recover-from-lost-quorum --from {} --data {} --confirm-cluster {cluster}{address}{epoch}\n\n\
             The new cluster gets a new id. Old nodes never mix with it; they have to join it anew, \
             with empty directories.",
            program(),
            quoted(&self.from),
            quoted(&self.data)
        );
    }

    fn copy(&self, rescue: &mut Rescue<'_, Directory>) -> Result<ExitCode, Failure> {
        let (node, group) = (rescue.next_node(), rescue.findings().identity.group);
        let address = self.address.clone().unwrap_or_else(|| rescue.findings().address());
        if address.is_empty() {
            return Err("this node does not know its own address; give --address HOST:PORT".into());
        }
        let members = vec![(node, address.clone())];
        let identity = Identity::founder(generate_cluster_id(&members)?, group, node, members);
        let data = self.data.display();
        // A secured cluster stays secured, and existing credentials files stay valid.
        let mut target = data::create(&self.data, Secret::of(&self.from)?.as_ref())?;
        let machine = custom_machine_of(&self.from, &rescue.findings().identity);
        if let Some(machine) = &machine {
            set_machine(&self.data, &identity, machine)?;
        }
        let last = rescue.findings().last.index;
        let bar = indicatif::ProgressBar::new(last.0);
        rescue
            .copy(target.recovery(), &identity, |index| bar.set_position(index.0))
            .map_err(|error| format!("the copy to {data} is incomplete: {error}; delete it"))?;
        bar.finish_and_clear();
        say!("{BOLD_STYLE}cluster {}{BOLD_STYLE:#}", identity.cluster);
        say!("Copied all entries up to {last} to {data}, for node {node} at {address}.\n");
        if let Some(machine) = machine {
            say!(
                "Never start a node of the old cluster again. Start the program of {machine} on {data}, and let others join."
            );
            return Ok(ExitCode::SUCCESS);
        }
        say!(
            "Never start a node of the old cluster again. Start this one:\n\n  \
             {program} start --data {data}\n\n\
             Then let others join, until there are as many as there were, each on its machine:\n\n  \
             {program} join --data DIR --address HOST:PORT --cluster-address {}",
            quoted(&address),
            program = program(),
            data = quoted(&self.data)
        );
        Ok(ExitCode::SUCCESS)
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
