//! `node restore`: creates a new single-node cluster from a backup.
//!
//! The whole file is checked before anything is written. Next: `engine::storage::restore`, which writes.

use super::addresses::parse_address;
use super::init::generate_cluster_id;
use super::recover::check_is_empty;
use super::secure::{SecretArgs, print_credentials_file_hint, set_up_security};
use super::{BOLD_STYLE, Failure, data};
use crate::DiskPort;
use crate::security::Secret;
use bytes::Bytes;
use engine::backup::{Contents, State, check_with_state};
use engine::storage::{Identity, restore, restored_node};
use indicatif::{ProgressBar, ProgressStyle};
use server::claims::set_machine;
use server::program::program;
use server::shell::quoted;
use server::time_findings::RESUME_EXPIRY_ADVICE;
use std::fs::File;
use std::io::{self, Read};
use std::path::PathBuf;
use std::process::ExitCode;

/// Make a new cluster of one node out of a backup.
///
/// Restores everything in a file from `posthaste backup`: queues, leases, and the ids and sessions that deduplicate
/// sends. The cluster gets a new id, so it never mixes with the old one; clients that name the cluster must use the new
/// id. The other nodes use `join`, each with an empty directory. The whole file is checked before anything is written.
#[derive(Debug, clap::Args)]
pub(super) struct Restore {
    /// The backup.
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Directory to make; must be empty or not there yet.
    #[arg(long, value_name = "DIR")]
    data: PathBuf,
    /// Where clients and further nodes will reach this node.
    #[arg(long, value_name = "HOST:PORT", value_parser = parse_address)]
    address: String,
    #[command(flatten)]
    secret: SecretArgs,
}

impl Restore {
    pub(super) fn run(self) -> Result<ExitCode, Failure> {
        let (file, data) = (self.file.display(), self.data.display());
        check_is_empty(&self.data)?;
        let (contents, state) = self.verify_backup_file()?;
        let header = &contents.header;
        let node = restored_node(header);
        let members = vec![(node, self.address.clone())];
        let identity =
            Identity::founder(generate_cluster_id(&members)?, header.group, node, members);
        let given = self.secret.read()?;
        // A backup with users must not be restored as an unsecured cluster.
        let is_new = given.is_none() && state.has_users();
        let secret = if is_new { Some(Secret::mint()?) } else { given };
        let mut target = data::create(&self.data, secret.as_ref())?;
        if let Some(machine) = state.custom_machine() {
            set_machine(&self.data, &identity, machine)?;
        }
        let bar = progress_bar("writing", contents.file_bytes)?;
        let tell = |at| bar.set_position(at);
        restore(target.recovery(), &identity, self.open_backup_reader()?, tell).map_err(
            |error| format!("what is in {data} is not complete, and of no use: {error}; delete it"),
        )?;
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
                "{expiring} of the queues limit the age of their messages, or how long they may be unused. The time since \
                 the backup destroys nothing: drops for age and the end of unused queues are held back until you \
                 decide. {RESUME_EXPIRY_ADVICE}.\n"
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
                "That secret is new, since none was given, and no pass from before fits: `posthaste user renew NAME` makes \
                 another."
            );
        }
        Ok(ExitCode::SUCCESS)
    }

    fn print_next_steps(&self, is_embedded: bool) {
        if is_embedded {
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

    fn verify_backup_file(&self) -> Result<(Contents, State), Failure> {
        let file = self.file.display();
        let len = File::open(&self.file).and_then(|file| file.metadata()).map(|meta| meta.len());
        let bar = progress_bar("checking", len.unwrap_or_default())?;
        let contents = check_with_state(self.open_backup_reader()?, |at| bar.set_position(at));
        bar.finish_and_clear();
        contents.map_err(|error| format!("{file}: {error}; nothing was written").into())
    }

    fn open_backup_reader(
        &self,
    ) -> Result<impl FnMut(usize) -> io::Result<Bytes> + use<>, Failure> {
        let shown = self.file.display();
        let mut file =
            File::open(&self.file).map_err(|error| format!("cannot read {shown}: {error}"))?;
        Ok(move |len: usize| {
            let mut bytes = Vec::new();
            (&mut file).take(len as u64).read_to_end(&mut bytes).map(|_| Bytes::from(bytes))
        })
    }
}

/// A progress bar over the bytes of the file.
fn progress_bar(what: &'static str, bytes: u64) -> Result<ProgressBar, Failure> {
    let style = ProgressStyle::with_template("{msg} {bar:40} {bytes}/{total_bytes}, {eta} left")?;
    Ok(ProgressBar::new(bytes).with_style(style).with_message(what))
}
