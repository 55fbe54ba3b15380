//! `node salvage`: saves what is readable in corrupt directories as a new single-node cluster.
//!
//! Owns the report. Without the old cluster's id it is a dry run. Next: `queues::salvage`, which reads and writes.

use super::new_cluster::{NewCluster, check_is_empty};
use super::{BOLD_STYLE, Failure};
use crate::DiskPort;
use crate::disk::Directory;
use engine::ids::fencing::term_before;
use engine::ids::{ClusterId, LogIndex};
use engine::storage::Identity;
use engine::storage::disk::{DiskError, FileName};
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use queues::salvage::{LostEntries, LostMessage, Report, Salvage, Survey};
use serde_json::{Value, json};
use server::claims;
use server::escape::Escaped;
use server::program::program;
use server::shell::quoted;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// The most lines of each list in the text report.
const LINES_MAX: usize = 50;

/// Save what is readable in corrupt data directories as a new single-node cluster, and list what is lost.
///
/// Use it only if no member has an intact copy: otherwise start that member, and the nodes repair each other. Without
/// --confirm-cluster it only reports what it would do. The old directories stay as they are.
#[derive(Debug, clap::Args)]
pub(super) struct SalvageArgs {
    /// Data directory of a stopped node; repeat it for other members, and any intact copy is used.
    #[arg(long, value_name = "DIR", required = true)]
    from: Vec<PathBuf>,
    #[command(flatten)]
    new: NewCluster,
    /// As JSON, for programs.
    #[arg(long)]
    json: bool,
}

impl SalvageArgs {
    pub(super) fn run(self) -> Result<ExitCode, Failure> {
        self.from.iter().try_for_each(|it| server::bootstrap::check_has_no_copy(it))?;
        let disks = self.from.iter().map(|it| Directory::open_to_look(it));
        let mut disks = disks.collect::<Result<Vec<_>, _>>()?;
        check_is_empty(&self.new.data)?;
        let secret = self.new.secret(&self.from)?;
        let mut lost_files = Vec::new();
        for disk in &mut disks {
            lost_files.extend(disk.skip_lost_files()?);
        }
        let surveys = self.from.iter().zip(&mut disks).map(|(path, disk)| survey(path, disk));
        let surveys = surveys.collect::<Result<Vec<_>, _>>()?;
        let (from, old) = (&self.from[0], identity_of(&surveys[0]));
        if let Some(at) = surveys.iter().position(|it| it.whose().cluster != old.cluster) {
            return Err(format!(
                "{} belongs to cluster {}, but {} to cluster {}; give directories of one cluster",
                from.display(),
                old.cluster,
                self.from[at].display(),
                surveys[at].whose().cluster
            )
            .into());
        }
        let is_confirmed = self.new.is_confirmed(from, old.cluster)?;
        let mut salvage = replay(from, surveys)?;
        let term = term_before(self.new.fencing_epoch, salvage.term())?;
        if !self.json {
            print_report(old.cluster, salvage.report(), &lost_files);
        }
        let mut new = None;
        if is_confirmed {
            let address = claims::address_of(from, &old);
            let (mut target, identity) =
                self.new.create(secret.as_ref(), old.group, salvage.next_node(), address)?;
            let written = salvage.write(target.recovery(), &identity, term, progress("writing"));
            written.map_err(|error| self.new.incomplete_copy_error(&error))?;
            new = Some(identity);
        }
        if self.json {
            say!("{:#}", to_json(old.cluster, salvage.report(), &lost_files, new.as_ref()));
        } else if let Some(identity) = new {
            self.new.print_next_steps(&identity, "what is readable", None);
        } else {
            let from =
                String::from_iter(self.from.iter().map(|it| format!("--from {} ", quoted(it))));
            say!(
                "Nothing was done. If another member has an intact copy, start it instead, or add its directory\n\
                 with --from. To make a {BOLD_STYLE}new{BOLD_STYLE:#} cluster of one node, stop every node of the old one, and run:\n\n  \
                 {} salvage {from}{}",
                program(),
                self.new.confirming_flags(old.cluster)
            );
        }
        Ok(ExitCode::SUCCESS)
    }
}

/// Finds the readable records of a directory of queues.
fn survey<'a>(path: &Path, disk: &'a mut Directory) -> Result<Survey<'a, Directory>, Failure> {
    let shown = path.display();
    let mut survey = Survey::of(disk, progress("reading"))
        .map_err(|error| format!("cannot read {shown}: {error}"))?;
    let identity = identity_of(&survey);
    if let Some(machine) = claims::custom_machine_of(path, &identity) {
        return Err(format!(
            "{shown} belongs to {machine}, and only queues can be salvaged; keep the directory, and restore a backup"
        ).into());
    }
    survey.note_reached(claims::acknowledged_position(path, &identity));
    Ok(survey)
}

/// Applies the readable log. `path` is the directory of the first survey.
fn replay<'a>(
    path: &Path,
    surveys: Vec<Survey<'a, Directory>>,
) -> Result<Salvage<'a, Directory>, Failure> {
    let limits = claims::initial_limits(path, &identity_of(&surveys[0]));
    let id_secret =
        getrandom::u64().map_err(|error| format!("cannot get random bytes: {error}; try again"))?;
    Ok(Salvage::of(surveys, &limits, id_secret, progress("applying"))?)
}

/// The directory's identity, without addresses if its file is lost.
fn identity_of(survey: &Survey<'_, Directory>) -> Identity {
    let engine::storage::Whose { cluster, group, node } = survey.whose();
    let bare = Identity { cluster, group, node, address: String::new(), members: Vec::new() };
    survey.identity().cloned().unwrap_or(bare)
}

/// Shows a progress bar on a terminal, until the result is dropped.
fn progress(step: &'static str) -> impl FnMut(u64, u64) {
    let style =
        ProgressStyle::with_template("{msg} {wide_bar} {percent}%").expect("the template is valid");
    let bar = ProgressBar::new(1)
        .with_style(style)
        .with_message(step)
        .with_finish(ProgressFinish::AndClear);
    move |done, total| {
        if bar.length() != Some(total) {
            bar.set_length(total);
        }
        bar.set_position(done);
    }
}

fn print_report(cluster: ClusterId, report: &Report, lost_files: &[DiskError]) {
    let Report { lost_entries, losses, .. } = report;
    say!("{BOLD_STYLE}Salvage of cluster {cluster}{BOLD_STYLE:#}");
    for DiskError { file, reason, .. } in lost_files {
        say!("  {BOLD_STYLE}lost{BOLD_STYLE:#}          file {file}: {reason}");
    }
    for index in &report.unusable_snapshots {
        say!("  corrupt       {}", FileName::Snapshot(*index));
    }
    if report.snapshot > LogIndex::ZERO {
        say!("  snapshot      up to {}", report.snapshot);
    }
    say!("  log           up to {}", report.last_index);
    say!("  saved         {} message(s)", report.messages);
    for LostEntries { first, last, after, before, .. } in lost_entries.iter().take(LINES_MAX) {
        let range = if first == last {
            format!("entry {first}")
        } else {
            format!("entries {first} to {last}")
        };
        let times = [("after", after), ("before", before)].map(|(word, time)| {
            time.map_or_else(String::new, |it| format!(", {word} {}", it.to_rfc3339()))
        });
        say!("  {BOLD_STYLE}lost{BOLD_STYLE:#}          {range}{}", times.concat());
    }
    for LostMessage { id, to, entry, reason, .. } in losses.messages.iter().take(LINES_MAX) {
        say!(
            "  {BOLD_STYLE}lost{BOLD_STYLE:#}          message {id} of {}, in entry {entry}: {}",
            Escaped(to),
            Escaped(reason)
        );
    }
    if lost_entries.len().max(losses.messages.len()) > LINES_MAX {
        say!(
            "  lost in all   {} range(s) of entries, and {} other message(s); see --json",
            lost_entries.len(),
            losses.message_count
        );
    }
    if losses.dropped > 0 {
        say!(
            "  dropped       {} message(s) after a lost entry; see `posthaste dropped list`",
            losses.dropped
        );
    }
    if losses.skipped_takes > 0 {
        say!(
            "  undone        {} receive(s) without a lease, whose messages are delivered again",
            losses.skipped_takes
        );
    }
    for queue in &losses.skipped_removals {
        say!(
            "  undone        a purge or deletion of {}, which may have dead letters",
            Escaped(queue)
        );
    }
    if !lost_entries.is_empty() {
        say!(
            "\nThe content of a lost entry is unknown. Its sends are lost, and consumed messages may be delivered\n\
             again. It may also have changed queues, subscriptions, users or security settings: check them."
        );
    } else if losses.message_count == 0 && lost_files.is_empty() {
        say!("\nNo entry or message is known to be lost.");
    }
    say!();
}

fn to_json(
    cluster: ClusterId,
    report: &Report,
    lost_files: &[DiskError],
    new: Option<&Identity>,
) -> Value {
    let entries = report.lost_entries.iter().map(|it| {
        let [after, before] = [it.after, it.before].map(|time| time.map(|it| it.to_rfc3339()));
        json!({ "first": it.first.0, "last": it.last.0, "after": after, "before": before })
    });
    let messages = report.losses.messages.iter().map(|it| {
        json!({ "id": it.id.to_string(), "to": it.to, "entry": it.entry.0, "reason": it.reason })
    });
    let snapshots = report.unusable_snapshots.iter().map(|it| FileName::Snapshot(*it).to_string());
    let new = new.map(
        |it| json!({ "cluster": it.cluster.to_string(), "node": it.node.0, "address": it.address }),
    );
    json!({
        "cluster": cluster.to_string(),
        "snapshot": report.snapshot.0,
        "last_index": report.last_index.0,
        "messages": report.messages,
        "unusable_snapshots": Vec::from_iter(snapshots),
        "lost_files": Vec::from_iter(lost_files.iter().map(|it| &it.file)),
        "lost_entries": Vec::from_iter(entries),
        "lost_messages": Vec::from_iter(messages),
        "lost_message_count": report.losses.message_count,
        "skipped_takes": report.losses.skipped_takes,
        "skipped_removals": report.losses.skipped_removals,
        "dropped_messages": report.losses.dropped,
        "new": new,
    })
}
