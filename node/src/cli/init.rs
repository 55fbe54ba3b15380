//! `node init`: the data directory of a new node.

use super::addresses::{check_no_loopback_mix, parse_address};
use super::secure::{SECRET_ENV_VAR, SecretArgs, print_credentials_file_hint, set_up_security};
use super::{BOLD_STYLE, Failure, data};
use crate::claims::DirectoryIdRegistry;
use crate::security::Secret;
use engine::ids::{ClusterId, NodeId};
use engine::limits::VOTERS_MAX;
use engine::storage::Identity;
use server::addresses::List;
use server::bootstrap::{GROUP, generate_cluster_id};
use server::program::program;
use server::shell::quoted;
use std::path::PathBuf;
use std::process::ExitCode;
use std::str::FromStr;

/// Create the data directory of an initial member of a new cluster.
///
/// The directory belongs to that node for ever. Run this once for each initial member: first with `--cluster new`, then
/// with the id that it prints. Give the same members every time; the id is valid only for them. Add later nodes with
/// `join`. In automated deployments, `start` can create the directory itself.
#[derive(Debug, clap::Args)]
pub(super) struct Init {
    /// Directory to make; must be empty or not exist.
    #[arg(long, value_name = "DIR")]
    data: PathBuf,
    /// The cluster's id, or `new` for a new cluster.
    #[arg(long, value_name = "ID|new")]
    cluster: ClusterChoice,
    /// Which of the members this is.
    #[arg(long, value_name = "N")]
    node: u64,
    /// A member and where the others and the clients reach it; once for each, this one too.
    #[arg(long = "member", value_name = "N=HOST:PORT", required = true)]
    members: Vec<List<Member>>,
    /// Generate the secret of a secured cluster, which encrypts traffic and requires authentication. Prints how to give
    /// it to the other nodes.
    #[arg(long, conflicts_with = "secret_file")]
    secure: bool,
    #[command(flatten)]
    secret: SecretArgs,
}

#[derive(Clone, Copy, Debug)]
enum ClusterChoice {
    New,
    Existing(ClusterId),
}

impl FromStr for ClusterChoice {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        if text == "new" {
            return Ok(Self::New);
        }
        match uuid::Uuid::parse_str(text) {
            Ok(id) => Ok(Self::Existing(ClusterId(id.into_bytes()))),
            Err(error) => Err(format!("give a cluster id as `init` prints it, or new: {error}")),
        }
    }
}

/// A founder as given by `--member`.
#[derive(Clone, Debug)]
pub(super) struct Member {
    pub(super) node: NodeId,
    pub(super) address: String,
}

impl FromStr for Member {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        let form = || "write it as N=HOST:PORT, for example 1=10.0.0.1:7400".to_owned();
        let (node, address) = text.split_once('=').ok_or_else(form)?;
        let node = NodeId(node.parse().map_err(|_| form())?);
        if node == NodeId::ZERO {
            return Err("nodes are numbered from 1".to_owned());
        }
        let address = parse_address(address)?;
        Ok(Self { node, address })
    }
}

/// The error for `init` with an existing cluster id and only one founder. Such a cluster's id is created together with
/// the founder's directory. So an operator who already has the id has lost that directory, or wants to add a node. A
/// recreated founder would elect itself at once, and lose what it acknowledged when it hears from the nodes that had
/// joined.
#[derive(Debug, thiserror::Error)]
#[error(
    "cluster {cluster} already exists, and cannot be initialised again with a single member. To add a node to it, or \
     to replace one that lost its directory, run `{} join`; to create another cluster, give `--cluster new`",
    program()
)]
struct LoneFounderError {
    cluster: ClusterId,
}

impl Init {
    pub(super) fn run(self) -> Result<ExitCode, Failure> {
        let members = self
            .members
            .iter()
            .flat_map(|list| &list.0)
            .map(|member| (member.node, member.address.clone()));
        let members = check_members(NodeId(self.node), members.collect())?;
        check_no_loopback_mix(members.iter().map(|(_, address)| address.as_str()))?;
        let cluster = match self.cluster {
            ClusterChoice::New => generate_cluster_id(&members)?,
            ClusterChoice::Existing(cluster) if members.len() == 1 => {
                return Err(LoneFounderError { cluster }.into());
            }
            ClusterChoice::Existing(cluster) => cluster,
        };
        let identity = Identity::founder(cluster, GROUP, NodeId(self.node), members);
        identity.check_founders()?;
        let secret = match self.secret.read()? {
            None if self.secure => Some(Secret::mint()?),
            given => given,
        };
        server::bootstrap::check_has_no_copy(&self.data)?;
        let mut disk = data::create(&self.data, secret.as_ref())?;
        data::format(&mut disk, &self.data, &identity)?;
        let data = self.data.display();
        // With leftover directory id files, peers would mistake this directory for the previous node's.
        DirectoryIdRegistry::clear(&self.data)
            .map_err(|error| format!("cannot clear the directory ids in {data}: {error}"))?;

        let (node, count) = (identity.node, identity.members.len());
        say!("{BOLD_STYLE}cluster {cluster}{BOLD_STYLE:#}");
        say!("Initialised node {node} of {count} in {data}.\n");
        print_init_commands_for_other_founders(&identity, secret.as_ref());
        if secret.is_some() {
            set_up_security(&self.data, &identity)?;
            print_credentials_file_hint(&self.data);
        }
        say!("Start this node:\n\n  {} start --data {}", program(), quoted(&self.data));
        Ok(ExitCode::SUCCESS)
    }
}

fn print_init_commands_for_other_founders(identity: &Identity, secret: Option<&Secret>) {
    let others: Vec<_> = identity.members.iter().filter(|(id, _)| *id != identity.node).collect();
    if others.is_empty() {
        return;
    }
    say!("Initialise the others likewise, each on its machine, if not done yet:\n");
    let flag = |(id, address): &(NodeId, String)| {
        format!(" --member {}", quoted(format!("{id}={address}")))
    };
    let member_flags: String = identity.members.iter().map(flag).collect();
    let program = program();
    if let Some(secret) = secret {
        say!("  export {SECRET_ENV_VAR}={}", *secret.line());
    }
    for (id, _) in others {
        let cluster = identity.cluster;
        say!("  {program} init --data DIR --cluster {cluster} --node {id}{member_flags}");
    }
    say!();
}

/// Validates the members, and sorts them by node.
pub(super) fn check_members(
    node: NodeId,
    mut members: Vec<(NodeId, String)>,
) -> Result<Vec<(NodeId, String)>, Failure> {
    members.sort();
    let count = members.len();
    if count > VOTERS_MAX {
        return Err(format!("{count} members, but a cluster has at most {VOTERS_MAX}").into());
    }
    for pair in members.windows(2) {
        let ((first, address), (second, _)) = (&pair[0], &pair[1]);
        if first == second {
            return Err(format!("member {first} is given twice; number them 1, 2, 3").into());
        }
        if members.iter().filter(|(_, other)| other == address).count() > 1 {
            return Err(format!(
                "two members have the address {address}; addresses must be unique"
            )
            .into());
        }
    }
    if !members.iter().any(|(member, _)| *member == node) {
        let known: Vec<_> = members.iter().map(|(member, _)| member.to_string()).collect();
        let known = known.join(", ");
        return Err(format!(
            "node {node} is not among the members {known}; add --member {node}=HOST:PORT"
        )
        .into());
    }
    Ok(members)
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may fail")]
mod tests {
    use super::*;

    fn members(members: &[&str]) -> Vec<(NodeId, String)> {
        let parse = |text: &&str| text.parse::<Member>().unwrap();
        members.iter().map(parse).map(|member| (member.node, member.address)).collect()
    }

    fn refusal(node: u64, list: &[&str]) -> String {
        check_members(NodeId(node), members(list)).unwrap_err().to_string()
    }

    #[test]
    fn members_that_make_no_sense_are_refused_with_what_to_do() {
        assert!(refusal(1, &["1=a:1", "1=b:1"]).contains("member 1 is given twice"));
        assert!(refusal(1, &["1=a:1", "2=a:1"]).contains("two members have the address a:1"));
        assert!(refusal(3, &["1=a:1", "2=b:1"]).contains("add --member 3=HOST:PORT"));
        let many: Vec<String> = (1..=8).map(|node| format!("{node}=a:{node}")).collect();
        let many: Vec<&str> = many.iter().map(String::as_str).collect();
        assert!(refusal(1, &many).contains("at most 7"));
    }

    #[test]
    fn members_are_ordered_whatever_the_order_they_are_given_in() {
        let list = members(&["3=c:1", "1=a:1", "2=[::1]:7"]);
        let members = check_members(NodeId(2), list).unwrap();
        let nodes: Vec<_> = members.iter().map(|(node, _)| node.0).collect();
        assert_eq!(nodes, [1, 2, 3]);
    }

    #[test]
    fn malformed_members_and_cluster_ids_are_refused() {
        for text in
            ["", "1", "1=", "1=host", "0=host:1", "x=host:1", "1=host:0", "1=:1", "1=h:70000"]
        {
            assert!(text.parse::<Member>().is_err(), "{text}");
        }
        assert!("newer".parse::<ClusterChoice>().is_err());
        let id = generate_cluster_id(&members(&["1=a:1"])).unwrap().to_string();
        assert!(id[14..].starts_with('4') && id[19..].starts_with(['8', '9', 'a', 'b']), "{id}");
        assert!(
            matches!(id.parse(), Ok(ClusterChoice::Existing(found)) if found.to_string() == id)
        );
    }
}
