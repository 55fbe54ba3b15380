//! `node restore`: creates a new single-node cluster from a backup.
//!
//! The whole file is checked before anything is written. Next: `engine::storage::backup::restore`, which writes.

use super::addresses::parse_address;
use super::new_cluster::check_is_empty;
use super::secure::{SecretArgs, print_credentials_file_hint, set_up_security};
use super::{BOLD_STYLE, Failure};
use crate::security::Secret;
use bytes::Bytes;
use indicatif::{ProgressBar, ProgressStyle};
use queues::backup::{Contents, State, check_with_state};
use server::bootstrap;
use server::program::program;
use server::shell::quoted;
use server::time_findings::RESUME_EXPIRY_ADVICE;
use std::fs::{File, Metadata};
use std::io::{self, IsTerminal, Read, Seek, Write};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// Restore a backup as a new single-node cluster.
///
/// Restores everything in a file from `posthaste backup`: queues, leases, and the ids and sessions that deduplicate
/// sends. The cluster gets a new id, so it never mixes with the old one; clients that name the cluster must use the new
/// id. The other nodes use `join`, each with an empty directory. The whole file is checked before anything is written.
#[derive(Debug, clap::Args)]
pub(super) struct Restore {
    /// The backup; `-` for standard input. Piped input is buffered on the disk of --data.
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Directory to make; must be empty or not exist.
    #[arg(long, value_name = "DIR")]
    data: PathBuf,
    /// Where clients and further nodes will reach this node.
    #[arg(long, value_name = "HOST:PORT", value_parser = parse_address)]
    address: String,
    /// Start Raft terms, and the revisions of a replicated map, above all that a lower epoch has issued, so that fencing
    /// tokens keep rising. Use it if the clock is wrong: an embedded cluster continues from the time by default.
    #[arg(long, value_name = "N")]
    fencing_epoch: Option<u16>,
    #[command(flatten)]
    secret: SecretArgs,
}

impl Restore {
    pub(super) fn run(self) -> Result<ExitCode, Failure> {
        check_is_empty(&self.data)?;
        let source = Source::open(&self.file, &self.data)?;
        let (file, data) = (&source.name, self.data.display());
        let (contents, state) = source.verify()?;
        let header = &contents.header;
        let given = self.secret.read()?;
        // A backup with users must not be restored as an unsecured cluster.
        let is_new = given.is_none() && state.has_users();
        let secret = if is_new { Some(Secret::mint()?) } else { given };
        let bar = progress_bar("writing", Some(contents.file_bytes))?;
        let tell = |at| bar.set_position(at);
        let target = bootstrap::Restore {
            data: &self.data,
            address: &self.address,
            secret: secret.as_ref(),
            fencing_epoch: self.fencing_epoch,
        };
        let identity =
            target.write((header, &state), source.read_again()?, tell)?.identity().clone();
        let node = identity.node;
        bar.finish_and_clear();
        let Contents { queues, messages, .. } = &contents;
        let (last, of, at) = (
            header.meta.last.index,
            header.cluster,
            state.timeline().utc(header.meta.stamp).to_rfc3339(),
        );
        say!("{BOLD_STYLE}cluster {}{BOLD_STYLE:#}", identity.cluster);
        let what = state
            .custom_machine()
            .map_or(format!("{messages} messages in {} queues", queues.len()), ToString::to_string);
        say!(
            "Restored {what} from {file}, cluster {of} up to entry {last} of {at}, to {data}, for node {node} at {}.\n",
            self.address
        );
        let expiring = state.expiring_queues();
        if expiring > 0 {
            say!(
                "{expiring} of the queues have an age limit or an idle timeout. Expiry is suspended until you resume \
                 it, so the time since the backup removes nothing: {RESUME_EXPIRY_ADVICE}.\n"
            );
        }
        self.print_next_steps(state.custom_machine().is_some());
        if secret.is_some() {
            set_up_security(&self.data, &identity)?;
            let file = quoted(self.data.join("secret"));
            say!(
                "\nThey need the cluster's secret, which is in {file}: give each --secret-file FILE.\n"
            );
            print_credentials_file_hint(&self.data);
        }
        if is_new {
            say!(
                "No secret was given, so a new one was generated, and earlier credentials files are invalid; issue \
                 new ones with `posthaste user renew NAME`."
            );
        }
        Ok(ExitCode::SUCCESS)
    }

    fn print_next_steps(&self, is_embedded: bool) {
        if is_embedded {
            if self.fencing_epoch.is_none() {
                say!(
                    "Terms and fencing tokens continue from the current time. If this host's clock is wrong, or the program \
                     was built with 0.1.2, restore with --fencing-epoch instead.\n"
                );
            }
            return say!(
                "Start that machine's own program on {}, and let others join.",
                quoted(&self.data)
            );
        }
        say!(
            "Start it:\n\n  {program} start --data {}\n\nThen let others join, each on its machine:\n\n  \
             {program} join --data DIR --address HOST:PORT --cluster-address {}",
            quoted(&self.data),
            quoted(&self.address),
            program = program()
        );
    }
}

/// A backup that can be read twice: to check it, and to restore it.
struct Source {
    /// What messages call it.
    name: String,
    input: File,
    /// What was read from `input`, if that cannot be rewound. The file has no name, so nothing is left behind.
    copy: Option<File>,
}

impl Source {
    fn open(path: &Path, data: &Path) -> Result<Self, Failure> {
        let (name, input) = if path == Path::new("-") {
            ("standard input".to_owned(), io::stdin().as_fd().try_clone_to_owned().map(File::from))
        } else {
            (path.display().to_string(), File::open(path))
        };
        let mut input = input.map_err(|error| format!("cannot read {name}: {error}"))?;
        if input.is_terminal() {
            return Err(format!("{name} is a terminal; give a backup file, or pipe one in").into());
        }
        let can_rewind = input.stream_position().is_ok_and(|position| position == 0);
        let copy = (!can_rewind).then(|| temporary_file_near(data)).transpose()?;
        Ok(Self { name, input, copy })
    }

    fn verify(&self) -> Result<(Contents, State), Failure> {
        let len = self.input.metadata().ok().filter(Metadata::is_file).map(|meta| meta.len());
        let bar = progress_bar("checking", len)?;
        let read = |len| {
            let bytes = read_up_to(&self.input, len)?;
            if let Some(mut copy) = self.copy.as_ref() {
                copy.write_all(&bytes).map_err(|error| {
                    io::Error::other(format!("cannot write a temporary copy: {error}"))
                })?;
            }
            Ok::<_, io::Error>(bytes)
        };
        let contents = check_with_state(read, |at| bar.set_position(at));
        bar.finish_and_clear();
        contents.map_err(|error| format!("{}: {error}; nothing was written", self.name).into())
    }

    /// A reader of the verified backup, from its beginning.
    fn read_again(&self) -> Result<impl FnMut(usize) -> io::Result<Bytes>, Failure> {
        let mut file = self.copy.as_ref().unwrap_or(&self.input);
        file.rewind().map_err(|error| format!("cannot read {} again: {error}", self.name))?;
        Ok(move |len| read_up_to(file, len))
    }
}

pub(super) fn read_up_to(file: &File, len: usize) -> io::Result<Bytes> {
    let mut bytes = Vec::new();
    file.take(len as u64).read_to_end(&mut bytes).map(|_| Bytes::from(bytes))
}

/// A temporary file on the disk that will hold `data`: the system's folder for those is often small, or in memory.
fn temporary_file_near(data: &Path) -> Result<File, Failure> {
    let folder = data.ancestors().find(|folder| folder.is_dir()).unwrap_or(Path::new("."));
    tempfile::tempfile_in(folder).map_err(|error| {
        format!("cannot keep a copy of the backup in {}: {error}", folder.display()).into()
    })
}

/// A progress bar over the bytes of the backup, or a counter if their number is unknown.
fn progress_bar(what: &'static str, bytes: Option<u64>) -> Result<ProgressBar, Failure> {
    let (bar, template) = match bytes {
        Some(bytes) => {
            (ProgressBar::new(bytes), "{msg} {bar:40} {bytes}/{total_bytes}, {eta} left")
        }
        None => (ProgressBar::no_length(), "{msg} {bytes}"),
    };
    Ok(bar.with_style(ProgressStyle::with_template(template)?).with_message(what))
}
