//! `node single`: a cluster of one node, by one command.
//!
//! Owns the command's defaults, and the check that a directory was created by this command. Unlike the bootstrap in
//! `founding`, it cannot distinguish a lost data directory from a new one, so it never runs a node that another command
//! made. Next: `start` for what runs.

use super::addresses::{is_wildcard_or_multicast, parse_address};
use super::signals::stop_signal;
use super::start::{RunArgs, StartArgs};
use super::{Failure, data, founding, runtime};
use crate::disk::FileDisk;
use crate::security::Secret;
use crate::settings::{MergedSettings, Span};
use engine::ids::NodeId;
use engine::storage::Identity;
use engine::storage::disk::FileName;
use engine::time::Micros;
use server::DataDirectory;
use server::address_book::host_of;
use server::bootstrap::{GROUP, generate_cluster_id};
use server::program::program;
use std::path::Path;
use std::process::ExitCode;

const LISTEN_DEFAULT: &str = "127.0.0.1:7400";
const HTTP_PORT_DEFAULT: u16 = 9324;
/// The file that marks a data directory as made by this command.
const MARKER_FILE: &str = "single";

/// Run one node for a test suite, with SQS, plain HTTP and the console.
///
/// It serves them on port 9324 of the host of --listen, which is 127.0.0.1:7400 here, and is up once GET /readyz
/// answers
/// 200. Without --data its messages are removed at the end. It has no replica; `start` runs a node of a real cluster.
#[derive(Debug, clap::Args)]
pub(super) struct SingleNodeArgs {
    /// Run `start` instead, if the variables or the data directory are those of a member of a cluster. Otherwise only
    /// HTTP is offered beyond loopback. This is what the container image does by default.
    #[arg(long)]
    or_start: bool,
    #[command(flatten)]
    run_args: RunArgs,
}

impl SingleNodeArgs {
    pub(super) fn run(self) -> Result<ExitCode, Failure> {
        let mut gathered = self.run_args.merge_settings();
        let secret = self.run_args.secret.or_configured(&gathered).read()?;
        let data = gathered.settings.data.as_deref();
        // A member that joined later has none of the environment variables that bootstrap a cluster. If its volume is
        // missing, a secret or an HTTP address is the only sign that it is a member.
        let may_be_lost =
            !data.is_some_and(has_node) && (secret.is_some() || gathered.http.sqs.is_some());
        match cluster_membership_evidence(&gathered) {
            sign if self.or_start && (sign.is_some() || may_be_lost) => {
                return StartArgs::from(self.run_args).run();
            }
            Some(sign) => {
                return Err(format!("{sign}; run that node with `{} start`", program()).into());
            }
            None => {}
        }

        let mut temporary = None;
        if data.is_none() {
            let made = tempfile::Builder::new().prefix("posthaste-").tempdir();
            let made =
                made.map_err(|error| format!("cannot make a temporary directory: {error}"))?;
            gathered.settings.data = Some(temporary.insert(made).path().to_owned());
        }
        let address = self.add_defaults(&mut gathered);
        let mut setup = self.run_args.setup(gathered, "or leave it out", true)?;
        let address = parse_address(&address)?;
        runtime()?.block_on(async {
            let stop = stop_signal()?;
            let (disk, identity) = match has_node(&setup.data) {
                true => data::open(&setup.data)?,
                false => create(&setup.data, &address, secret.as_ref())?,
            };
            setup.places.own = Some(address);
            let directory = DataDirectory::open_with_identity(&setup.data, disk, identity)?;
            setup.serve(directory, stop).await
        })
    }

    /// Fills in defaults for unset settings, and returns the address to which clients connect.
    fn add_defaults(&self, gathered: &mut MergedSettings) -> String {
        // Stop without delay: there is no load balancer to notify.
        gathered.http.http_stop_delay.get_or_insert(Span(Micros::from_secs(0)));
        let listen = gathered.settings.listen.get_or_insert_with(|| LISTEN_DEFAULT.to_owned());
        let host = host_of(listen);
        gathered.http.sqs.get_or_insert_with(|| format!("{host}:{HTTP_PORT_DEFAULT}"));
        if !is_wildcard_or_multicast(host) {
            return listen.clone();
        }
        let address = listen.replacen(host, "127.0.0.1", 1);
        if self.or_start {
            // Listen on loopback only: if this is a member that has lost its volume, its clients must not reach a new,
            // empty cluster at its address.
            listen.clone_from(&address);
        }
        address
    }
}

fn has_node(data: &Path) -> bool {
    data.join(FileName::Identity.to_string()).exists()
}

/// Describes the evidence, if any, that the node is a member of a real cluster.
fn cluster_membership_evidence(settings: &MergedSettings) -> Option<String> {
    let mut variables = founding::VARIABLES.into_iter();
    if let Some((place, _)) = variables.find_map(|name| founding::look_up(name, settings)) {
        return Some(format!("{place} is set, which applies only to cluster members"));
    }
    if let Some(place) =
        ["restore_backup", "restore_volumes"].iter().find_map(|key| settings.place_of(key))
    {
        return Some(format!("{place} asks for a restore, which applies only to cluster members"));
    }
    let data = settings
        .settings
        .data
        .as_deref()
        .filter(|data| has_node(data) && !data.join(MARKER_FILE).exists())?;
    Some(format!("the node in {} was not made by `single`", data.display()))
}

fn create(
    data: &Path,
    address: &str,
    secret: Option<&Secret>,
) -> Result<(FileDisk, Identity), Failure> {
    let members = vec![(NodeId(1), address.to_owned())];
    let identity = Identity::founder(generate_cluster_id(&members)?, GROUP, NodeId(1), members);
    let mut disk = data::create(data, secret)?;
    // Write the marker before the identity, whose write syncs the directory.
    let marker = data.join(MARKER_FILE);
    std::fs::write(&marker, "This node was made by `single`, for tests.\n")
        .map_err(|error| format!("cannot write {}: {error}", marker.display()))?;
    if let Err(failure) = data::format(&mut disk, data, &identity) {
        // Remove the marker: the directory holds the files of another node, whose identity file may yet be restored.
        let _ = std::fs::remove_file(marker);
        return Err(failure);
    }
    Ok((disk, identity))
}
