//! `node recover-from-lost-quorum`: rescues a survivor's data into a new single-node cluster.
//!
//! Owns the report and its warnings: what may be lost, and that another directory may have more. Without the old
//! cluster's id it is a dry run. Next: `engine::storage::Rescue`, which copies.

use super::new_cluster::{NewCluster, check_is_empty};
use super::verify::shortened_log;
use super::{BOLD_STYLE, Failure};
use crate::DiskPort;
use crate::disk::Directory;
use crate::security::Secret;
use engine::ids::{ClusterId, LogIndex};
use engine::storage::{Findings, Rescue, RescueError, StorageError};
use queues::backup::State;
use server::bootstrap::term_before_restart;
use server::claims::{custom_machine_of, set_machine};
use server::program::program;
use server::shell::quoted;
use std::path::PathBuf;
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
    #[command(flatten)]
    new: NewCluster,
}

impl Recover {
    pub(super) fn run(self) -> Result<ExitCode, Failure> {
        let from = self.from.display();
        let mut source = Directory::open_to_look(&self.from)?;
        let mut rescue = Rescue::open(&mut source)
            .map_err(|error| format!("cannot recover from {from}: {error}"))?;
        check_is_empty(&self.new.data)?;
        let secret = self.new.secret(std::slice::from_ref(&self.from))?;
        self.report(rescue.findings());
        let is_custom = custom_machine_of(&self.from, &rescue.findings().identity).is_some();
        let last = rescue.findings().hard_state.term;
        rescue.raise_term(term_before_restart(self.new.fencing_epoch, last, is_custom)?);
        self.keep_live_entries(&mut rescue);
        let here = rescue.findings().identity.cluster;
        let complete = rescue.check_complete().map_err(|error| self.refusal(&error));
        if self.new.is_confirmed(&self.from, here)? {
            complete?;
            return self.copy(&mut rescue, secret.as_ref());
        }
        match complete {
            Ok(()) => self.print_risks_and_next_steps(here),
            Err(refusal) => say!("Nothing was done. This command {refusal}"),
        }
        Ok(ExitCode::SUCCESS)
    }

    fn refusal(&self, error: &RescueError) -> String {
        format!("cannot recover from {}: {error}. {}", self.from.display(), self.salvage_advice())
    }

    fn salvage_advice(&self) -> String {
        let (from, data) = (quoted(&self.from), quoted(&self.new.data));
        format!(
            "If no member's directory is intact, save what is readable with `{} salvage --from {from} --data {data}`",
            program()
        )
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
        if let Some(problem) =
            shortened_log(&self.from, identity, last.index.max(findings.snapshot), LogIndex::ZERO)
        {
            say!("  {BOLD_STYLE}incomplete{BOLD_STYLE:#}    {problem}");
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
             prefer another member's directory:\n\n  {} inspect --verify {}\n\n{}\n",
            missing.len(),
            program(),
            quoted(&self.from),
            self.salvage_advice()
        );
    }

    /// Prints the risks and the next steps.
    fn print_risks_and_next_steps(&self, cluster: ClusterId) {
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
             \x20 {} recover-from-lost-quorum --from {} {}\n\n\
             The new cluster gets a new id. Old nodes never mix with it; they have to join it anew, \
             with empty directories.",
            program(),
            quoted(&self.from),
            self.new.confirming_flags(cluster)
        );
    }

    fn copy(
        &self,
        rescue: &mut Rescue<'_, Directory>,
        secret: Option<&Secret>,
    ) -> Result<ExitCode, Failure> {
        let (node, group) = (rescue.next_node(), rescue.findings().identity.group);
        let (mut target, identity) =
            self.new.create(secret, group, node, rescue.findings().address())?;
        let machine = custom_machine_of(&self.from, &rescue.findings().identity);
        if let Some(machine) = &machine {
            set_machine(&self.new.data, &identity, machine)?;
        }
        let last = rescue.findings().last.index;
        let bar = indicatif::ProgressBar::new(last.0);
        rescue.copy(target.recovery(), &identity, |index| bar.set_position(index.0)).map_err(
            |error| {
                let text = self.new.incomplete_copy_error(&error);
                let is_corrupt = matches!(
                    error,
                    RescueError::Missing { .. }
                        | RescueError::Storage(StorageError::Unreadable { .. })
                );
                if is_corrupt { format!("{text}. {}", self.salvage_advice()) } else { text }
            },
        )?;
        bar.finish_and_clear();
        self.new.print_next_steps(
            &identity,
            &format!("all entries up to {last}"),
            machine.as_ref(),
        );
        Ok(ExitCode::SUCCESS)
    }
}
