//! `posthaste backup`: writes the cluster's contents to one file, or verifies such a file.
//!
//! Owns the file: it is written under a temporary name, synced and then renamed, so a file with the final name is
//! complete. Next: `client::backup` for the download, `posthasted restore` for restoring.

use super::inspect::print_counts;
use super::output::{Printer, format_timestamp};
use super::{Failure, Outcome};
use bytes::Bytes;
use clap::Args;
use client::Client;
use client::admin::{BackupError, BackupProgress};
use engine::ids::NodeId;
use engine::state_machine::MachineName;
use engine::storage::backup::Header;
use indicatif::{ProgressBar, ProgressStyle};
use node::cli::quoted;
use queues::backup::{Contents, check_with_state};
use serde_json::json;
use std::fs::{self, File};
use std::io::{self, BufWriter, IsTerminal, Read, Write};
use std::path::{Path, PathBuf};

/// The file name that stands for standard output or input.
const STDIO_PATH: &str = "-";

/// Writes a running cluster's contents to one file, including everything acknowledged so far. Members are tried in turn
/// until one serves it; `posthasted restore` creates a new cluster from it.
#[derive(Args, Debug)]
pub(super) struct BackupArgs {
    /// File to write; it appears once complete. With --verify, the file to check. `-` is standard output or input
    file: PathBuf,
    /// Check all of the file, without a cluster, and show what is in it
    #[arg(long, conflicts_with = "from")]
    pub(super) verify: bool,
    /// Node to take the backup from [default: any that can serve it, followers first]
    #[arg(long, value_name = "NODE")]
    from: Option<u64>,
}

pub(super) async fn backup(client: &Client, args: &BackupArgs, printer: Printer) -> Outcome {
    if args.file == Path::new(STDIO_PATH) {
        return write_to_stdout(client, args, printer).await;
    }
    if args.file.exists() {
        let what = format!("{} already exists; choose another name", args.file.display());
        return Err(Failure::Usage(what));
    }
    let mut temporary = args.file.clone().into_os_string();
    temporary.push(".tmp");
    let temporary = PathBuf::from(temporary);
    let pulled = download_from_any_node(client, args, &temporary, printer).await;
    // Best effort: the partial file is useless, and the first error matters more.
    let header = pulled.inspect_err(|_| _ = fs::remove_file(&temporary))?;
    fs::rename(&temporary, &args.file)?;
    let parent = args.file.parent().filter(|parent| !parent.as_os_str().is_empty());
    File::open(parent.unwrap_or(Path::new(".")))?.sync_all()?;
    let bytes = fs::metadata(&args.file)?.len();
    let Header { cluster, node, meta, .. } = &header;
    let (last, at, file) = (meta.last.index, format_timestamp(meta.stamp), args.file.display());
    let value = json!({
        "file": file.to_string(), "bytes": bytes, "cluster": cluster.to_string(), "node": node.0,
        "index": last.0, "term": meta.last.term.0, "log_time": at,
    });
    let text = format!(
        "{file}: {bytes} bytes, cluster {cluster} up to entry {last} of {at}, from node {node}; check \
         it with `posthaste backup --verify {}`",
        quoted(&args.file)
    );
    Ok(printer.print_result(&value, &text)?)
}

/// Writes the backup to standard output. Output cannot be undone, so the next member is tried only if nothing was
/// written yet. The reader can check it with `--verify -`.
async fn write_to_stdout(client: &Client, args: &BackupArgs, printer: Printer) -> Outcome {
    if io::stdout().is_terminal() {
        let what =
            "cannot write a backup to a terminal; give a file name, or redirect standard output";
        return Err(Failure::Usage(what.to_owned()));
    }
    let mut troubles = Vec::new();
    for node in candidate_nodes(client, args) {
        let (mut out, mut written) = (io::stdout(), 0);
        let write = |bytes: &[u8]| {
            written += bytes.len();
            out.write_all(bytes)
        };
        match pull(client, node, write, printer).await {
            Ok(_) => return Ok(out.flush()?),
            Err(BackupError::Call(error)) if error.denied().is_some() => return Err(error.into()),
            Err(error) => troubles.push((node, error)),
        }
        if written > 0 {
            let what = format!(
                "the backup is incomplete: {written} bytes were written to standard output"
            );
            return Err(Failure::Backup(format!("{what}; {}", causes_and_remedy(&troubles))));
        }
    }
    Err(Failure::Backup(format!(
        "the backup failed on all members; {}",
        causes_and_remedy(&troubles)
    )))
}

fn causes_and_remedy(failures: &[(NodeId, BackupError)]) -> String {
    let causes =
        String::from_iter(failures.iter().map(|(node, error)| format!("node {node}: {error}; ")));
    if !failures.iter().any(|(_, error)| matches!(error, BackupError::Absent { .. })) {
        return format!("{causes}see `posthaste members`, and try again");
    }
    format!(
        "{causes}if all members run and none has an intact copy, it cannot be repaired: stop the nodes, keep their \
         directories, and save the rest with `posthasted salvage --from DIR --data NEWDIR`"
    )
}

/// The members to try, in order: connected ones first, and among them the leader last, since it is the busiest.
fn candidate_nodes(client: &Client, args: &BackupArgs) -> Vec<NodeId> {
    let mut candidates = client.admin().nodes().nodes;
    candidates.sort_by_key(|node| (!node.connected, node.leader, node.node));
    match args.from {
        Some(from) => vec![NodeId(from)],
        None => candidates.iter().map(|node| node.node).collect(),
    }
}

async fn download_from_any_node(
    client: &Client,
    args: &BackupArgs,
    temporary: &Path,
    printer: Printer,
) -> Result<Header, Failure> {
    let unwritable =
        |error| Failure::Backup(format!("cannot write {}: {error}", temporary.display()));
    let mut troubles = Vec::new();
    for node in candidate_nodes(client, args) {
        let mut file =
            BufWriter::new(super::private_file::recreate(temporary).map_err(unwritable)?);
        match pull(client, node, |bytes| file.write_all(bytes), printer).await {
            Ok(header) => {
                file.flush().and_then(|()| file.get_ref().sync_all()).map_err(unwritable)?;
                return Ok(header);
            }
            Err(BackupError::Write(error)) => return Err(unwritable(error)),
            Err(BackupError::Call(error)) if error.denied().is_some() => return Err(error.into()),
            Err(error) => {
                printer.print_note(
                    &json!({"node": node.0, "failed": error.to_string()}),
                    &format!("not from {node}: {error}"),
                );
                troubles.push((node, error));
            }
        }
    }
    let file = args.file.display();
    let what = format!(
        "the backup failed on all members, and {file} was not written; {}",
        causes_and_remedy(&troubles)
    );
    Err(Failure::Backup(what))
}

async fn pull(
    client: &Client,
    node: NodeId,
    write: impl FnMut(&[u8]) -> io::Result<()>,
    printer: Printer,
) -> Result<Header, BackupError> {
    let bar = printer.progress_bar(None);
    let pulled =
        client.admin().backup(node, write, |progress| show_progress(&bar, node, progress)).await;
    bar.finish_and_clear();
    pulled
}

fn show_progress(bar: &ProgressBar, node: NodeId, progress: BackupProgress) {
    let (what, done, total) = match progress {
        BackupProgress::Preparing => {
            bar.set_message(format!("node {node} saves a snapshot"));
            return bar.tick();
        }
        BackupProgress::State(done, total) => ("bytes of state", done, total),
        BackupProgress::Records(done, total) => ("records", done, total),
    };
    let template = "{bar:40} {human_pos}/{human_len} {msg}, {eta} left";
    bar.set_style(ProgressStyle::with_template(template).expect("a valid template"));
    bar.set_length(total);
    bar.set_message(what);
    bar.set_position(done);
}

/// Checks a whole file and shows what is in it.
pub(super) fn verify(args: &BackupArgs, printer: Printer) -> Outcome {
    let shown = args.file.display();
    let unreadable = |error| Failure::Backup(format!("cannot read {shown}: {error}"));
    let bar = printer.progress_bar(None);
    let mut file: Box<dyn Read> = if args.file == Path::new(STDIO_PATH) {
        bar.set_style(ProgressStyle::with_template("{spinner} {bytes}").expect("valid"));
        Box::new(io::stdin().lock())
    } else {
        let file = File::open(&args.file).map_err(unreadable)?;
        let template = "{bar:40} {bytes}/{total_bytes}, {eta} left";
        bar.set_style(ProgressStyle::with_template(template).expect("valid"));
        bar.set_length(file.metadata().map_err(unreadable)?.len());
        Box::new(file)
    };
    let read = |len: usize| {
        let mut bytes = Vec::new();
        (&mut file).take(len as u64).read_to_end(&mut bytes).map(|_| Bytes::from(bytes))
    };
    let checked = check_with_state(read, |at| bar.set_position(at));
    bar.finish_and_clear();
    let (contents, state) =
        checked.map_err(|error| Failure::Backup(format!("{shown}: {error}")))?;
    print(&contents, state.custom_machine(), printer)
}

fn print(contents: &Contents, machine: Option<&MachineName>, printer: Printer) -> Outcome {
    let Contents { header, queues, messages, sessions, records, record_bytes, file_bytes } =
        contents;
    let Header { cluster, node, meta, .. } = header;
    let (index, term, at) = (meta.last.index, meta.last.term, format_timestamp(meta.stamp));
    let members = meta.membership.1.members().iter();
    let members: Vec<String> = members.map(|it| format!("{} at {}", it.node, it.address)).collect();
    let mut value = json!({
        "is_whole": true, "cluster": cluster.to_string(), "node": node.0, "index": index.0,
        "term": term.0, "log_time": at, "members": members, "queues": queues.len(),
        "messages": messages, "sessions": sessions, "records": records,
        "record_bytes": record_bytes, "bytes": file_bytes,
    });
    let origin = format!(
        "intact: cluster {cluster} up to entry {index} of term {term} and {at}, from node {node}\nmembers: {}",
        members.join(", ")
    );
    if let Some(machine) = machine {
        value["machine"] = machine.to_string().into();
        return Ok(printer
            .print_result(&value, &format!("{origin}\n{machine}; {file_bytes} bytes in all"))?);
    }
    let text = format!(
        "{origin}\n{} queues, {messages} messages, {sessions} sessions; {records} records of {record_bytes} bytes; \
         {file_bytes} bytes in all",
        queues.len()
    );
    printer.print_result(&value, &text)?;
    print_counts(queues, printer)
}
