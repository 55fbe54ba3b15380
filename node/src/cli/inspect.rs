//! `node inspect`: what is in a data directory, whatever state it is in.
//!
//! Owns the text and JSON output. Never writes to the directory. Next: `engine::storage::Inspection`, which reads it.

use super::verify::further_problems;
use super::{BOLD_STYLE, Failure};
use crate::claims;
use crate::disk::Directory;
use engine::agreement::Agreement;
use engine::ids::LogIndex;
use engine::raft::LogPosition;
use engine::record::EntryKind;
use engine::storage::{Inspection, ListedRecord, Standing, Start, list_records, read_agreement};
use serde_json::{Value, json};
use server::program::program;
use std::io::{self, BufWriter, ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// Show what is in a data directory, and check it; its node must be stopped.
///
/// Shows the directory's owner, its segments and snapshots, the state its node would start with, and any corruption.
/// Every byte is read and checked; nothing is written.
#[derive(Debug, clap::Args)]
pub(super) struct Inspect {
    /// The data directory.
    #[arg(value_name = "DATA", required_unless_present = "directory")]
    data: Option<PathBuf>,
    /// The data directory, as a flag like in the other commands.
    #[arg(long = "data", value_name = "DIR", id = "directory", conflicts_with = "data")]
    directory: Option<PathBuf>,
    /// Exit with a failure if anything is corrupt.
    #[arg(long)]
    verify: bool,
    /// Show every record instead, each on a line, and which records are corrupt.
    #[arg(long, conflicts_with = "verify")]
    records: bool,
    /// Show only the records of this segment, by the number in its file name.
    #[arg(long, value_name = "HEX", requires = "records", value_parser = parse_segment)]
    segment: Option<u64>,
    /// As JSON, for programs.
    #[arg(long)]
    json: bool,
}

impl Inspect {
    /// The data directory, given as an argument or as a flag.
    fn data(&self) -> &Path {
        self.data.as_ref().or(self.directory.as_ref()).expect("clap requires a directory")
    }

    pub(super) fn run(self) -> Result<ExitCode, Failure> {
        let mut disk = Directory::open_to_look(self.data())?;
        if self.records {
            return match self.list(&mut disk) {
                // The reader closed the pipe, as `head` does.
                Err(error) if is_broken_pipe(&error) => Ok(ExitCode::SUCCESS),
                listed => listed.map(|()| ExitCode::SUCCESS),
            };
        }
        let mut inspection = Inspection::of(&mut disk)
            .map_err(|error| format!("cannot inspect {}: {error}", self.data().display()))?;
        let problems = further_problems(self.data(), &mut disk, &inspection);
        if let Ok(identity) = &mut inspection.identity {
            identity.address = claims::address_of(self.data(), identity);
        }
        let agreement = read_agreement(&mut disk).ok();
        if self.json {
            let mut value = to_json(&inspection, &problems);
            value["level"] = json!(agreement.map(|agreement| agreement.level));
            say!("{value:#}");
        } else {
            self.report(&inspection, agreement, &problems);
        }
        let is_bad = self.verify && (inspection.is_damaged() || !problems.is_empty());
        Ok(if is_bad { ExitCode::FAILURE } else { ExitCode::SUCCESS })
    }

    fn list(&self, disk: &mut Directory) -> Result<(), Failure> {
        let mut out = BufWriter::new(io::stdout().lock());
        if !self.json {
            writeln!(out, "{}", format_row(&COLUMN_TITLES))?;
        }
        list_records::<Failure>(disk, self.segment, |record| {
            let line =
                if self.json { record_json(&record).to_string() } else { record_line(&record) };
            Ok(writeln!(out, "{line}")?)
        })?;
        Ok(out.flush()?)
    }

    fn report(&self, inspection: &Inspection, agreement: Option<Agreement>, problems: &[String]) {
        say!("{BOLD_STYLE}{}{BOLD_STYLE:#}", self.data().display());
        match &inspection.identity {
            Ok(identity) => {
                say!("  cluster       {}", identity.cluster);
                say!("  node          {} at {}", identity.node, identity.address);
            }
            Err(error) => match server::bootstrap::check_has_no_copy(self.data()) {
                Ok(()) => say!("  identity      {error}"),
                Err(unrestored) => say!("  identity      none; {unrestored}"),
            },
        }
        print_startup_state(&inspection.start);
        if let Some(agreement) = agreement {
            say!("  level         {}, on which the members had agreed", agreement.level);
        }
        for segment in &inspection.segments {
            let range = segment.range.map_or_else(String::new, |(first, last)| {
                format!(
                    ", {} of the log from {first} to {last}",
                    count_with_noun(segment.entries, "record")
                )
            });
            let archived = match segment.archived {
                0 => String::new(),
                archived => format!(", {} of older entries", count_with_noun(archived, "copy")),
            };
            let torn = match segment.torn_bytes {
                0 => String::new(),
                bytes => format!(", {bytes} bytes torn at its end"),
            };
            let index = segment.index_bytes.map_or_else(String::new, |_| ", indexed".to_owned());
            let anew = if segment.is_reset { ", the log restarts here" } else { "" };
            say!(
                "  segment       {:016x}: {} bytes, {}{range}{archived}{anew}{index}{torn}",
                segment.segment,
                segment.bytes,
                count_with_noun(segment.flushes, "flush")
            );
        }
        for snapshot in &inspection.snapshots {
            let state = if snapshot.is_whole { "intact" } else { "corrupt" };
            say!("  snapshot      up to {}: {} bytes, {state}", snapshot.index, snapshot.bytes);
        }
        for damaged in &inspection.damaged {
            say!("  {BOLD_STYLE}corrupt{BOLD_STYLE:#}       {damaged}");
        }
        for error in &inspection.unreadable {
            say!("  {BOLD_STYLE}unreadable{BOLD_STYLE:#}    {error}");
        }
        for error in problems {
            say!("  {BOLD_STYLE}unreadable{BOLD_STYLE:#}    {error}");
        }
        if inspection.segments.iter().any(|segment| segment.torn_bytes > 0) {
            say!(
                "  The last write is torn or corrupt. The node fetches it from any other that has it. Unless the node \
                 crashed or lost power, check the disk."
            );
        } else if !inspection.is_damaged() && problems.is_empty() {
            say!("  No corruption found.");
        }
        if inspection.is_damaged() || !problems.is_empty() {
            say!(
                "  Keep this directory until the cluster is verified. If no other member has an intact copy, see \
                 `{} salvage --help`.",
                program()
            );
        }
    }
}

fn parse_segment(text: &str) -> Result<u64, String> {
    u64::from_str_radix(text, 16).map_err(|error| {
        format!("expected the hexadecimal digits of the file name, like 1f: {error}")
    })
}

fn is_broken_pipe(error: &Failure) -> bool {
    let error = error.downcast_ref::<io::Error>();
    error.is_some_and(|error| error.kind() == ErrorKind::BrokenPipe)
}

const COLUMN_TITLES: [&str; 7] = ["segment", "offset", "bytes", "index", "term", "kind", "state"];

fn format_row([segment, offset, bytes, index, term, kind, state]: &[&str; 7]) -> String {
    format!("{segment:16} {offset:>10} {bytes:>9} {index:>12} {term:>6} {kind:10} {state}")
}

fn record_line(record: &ListedRecord) -> String {
    let number = |number: Option<u64>| number.map_or_else(|| "-".to_owned(), |it| it.to_string());
    let head = record.content.ok().map(|(head, _)| head);
    let state = match record.content {
        Ok((_, standing)) => record_state_name(standing).to_owned(),
        Err(damage) => format!("corrupt: {damage}"),
    };
    format_row(&[
        &format!("{:016x}", record.segment),
        &record.offset.to_string(),
        &number(record.len.map(|len| len as u64)),
        &number(head.map(|head| head.index.0)),
        &number(head.map(|head| head.term.0)),
        head.map_or("-", |head| name_of_kind(head.kind)),
        &state,
    ])
}

fn record_json(record: &ListedRecord) -> Value {
    let head = record.content.ok().map(|(head, _)| head);
    json!({
        "segment": record.segment,
        "offset": record.offset,
        "bytes": record.len,
        "index": head.map(|head| head.index.0),
        "term": head.map(|head| head.term.0),
        "kind": head.map(|head| name_of_kind(head.kind)),
        "state": record.content.map_or("damaged", |(_, standing)| record_state_name(standing)),
        "damage": record.content.err().map(|damage| damage.to_string()),
    })
}

fn record_state_name(standing: Standing) -> &'static str {
    match standing {
        Standing::Appended => "appended",
        Standing::Archived => "archived",
        Standing::Doubtful => "doubtful",
    }
}

fn name_of_kind(kind: EntryKind) -> &'static str {
    match kind {
        EntryKind::Noop => "noop",
        EntryKind::Commands => "commands",
        EntryKind::Tick => "tick",
        EntryKind::Membership => "membership",
        EntryKind::Control => "space",
        EntryKind::Relocation => "relocation",
    }
}

fn print_startup_state(start: &Result<Start, engine::storage::StorageError>) {
    let start = match start {
        Ok(start) => start,
        Err(error) => return say!("  {BOLD_STYLE}will not start{BOLD_STYLE:#} {error}"),
    };
    let vote = match start.hard_state.voted_for {
        Some(node) => format!("voted for node {node}"),
        None => "has not voted".to_owned(),
    };
    say!("  term          {}, {vote}", start.hard_state.term);
    let (base, last) = (start.base, start.last_index);
    say!("  log           after {base}, up to {last}; {} live bytes", start.live_bytes);
    say!("  committed     at least up to {}", start.hard_state.commit.max(start.snapshot));
    if start.snapshot > LogIndex::ZERO {
        say!("  starts from   the snapshot up to {}", start.snapshot);
    }
    if start.vouched > LogPosition::default() {
        let LogPosition { term, index } = start.vouched;
        say!(
            "  {BOLD_STYLE}acknowledged{BOLD_STYLE:#}  up to entry {index} of term {term}: entries are missing; \
             start the node, and the others send them"
        );
    }
}

fn count_with_noun(number: u64, noun: &str) -> String {
    let plural = match noun.strip_suffix('y') {
        Some(stem) => format!("{stem}ies"),
        None if noun.ends_with('h') => format!("{noun}es"),
        None => format!("{noun}s"),
    };
    format!("{number} {}", if number == 1 { noun } else { &plural })
}

fn to_json(inspection: &Inspection, problems: &[String]) -> Value {
    let text = |error: &engine::storage::StorageError| error.to_string();
    let identity = match &inspection.identity {
        Ok(identity) => json!({
            "cluster": identity.cluster.to_string(),
            "group": identity.group.0,
            "node": identity.node.0,
            "address": identity.address,
        }),
        Err(error) => json!({ "error": text(error) }),
    };
    let start = match &inspection.start {
        Ok(start) => json!({
            "term": start.hard_state.term.0,
            "voted_for": start.hard_state.voted_for.map(|node| node.0),
            "commit": start.hard_state.commit.0,
            "snapshot": start.snapshot.0,
            "base": start.base.0,
            "last_index": start.last_index.0,
            "vouched": { "term": start.vouched.term.0, "index": start.vouched.index.0 },
            "live_bytes": start.live_bytes,
        }),
        Err(error) => json!({ "error": text(error) }),
    };
    let segments = inspection.segments.iter().map(|segment| {
        json!({
            "segment": segment.segment,
            "bytes": segment.bytes,
            "begins_anew": segment.is_reset,
            "flushes": segment.flushes,
            "entries": segment.entries,
            "first": segment.range.map(|(first, _)| first.0),
            "last": segment.range.map(|(_, last)| last.0),
            "archived": segment.archived,
            "torn_bytes": segment.torn_bytes,
            "index_bytes": segment.index_bytes,
        })
    });
    let snapshots = inspection
        .snapshots
        .iter()
        .map(|it| json!({ "last": it.index.0, "bytes": it.bytes, "is_whole": it.is_whole }));
    let damaged = inspection.damaged.iter().map(|it| {
        json!({ "file": it.file.to_string(), "offset": it.offset, "damage": it.damage.to_string() })
    });
    let unreadable = inspection.unreadable.iter().map(text);
    let unreadable = unreadable.chain(problems.iter().cloned());
    json!({
        "identity": identity,
        "start": start,
        "segments": segments.collect::<Vec<_>>(),
        "snapshots": snapshots.collect::<Vec<_>>(),
        "damaged": damaged.collect::<Vec<_>>(),
        "unreadable": unreadable.collect::<Vec<_>>(),
        "is_damaged": inspection.is_damaged() || !problems.is_empty(),
    })
}
