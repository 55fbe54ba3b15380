//! The member flags of `start`: they let an empty node bootstrap or join the cluster, and give current addresses at
//! later starts.
//!
//! Next: `server::bootstrap`, which decides whether a data directory may be created.

use super::Failure;
use super::addresses::{check_no_loopback_mix, has_host_name, is_local_host, parse_address};
use super::init::{Member, check_members};
use crate::disk::{DirectoryError, FileDisk};
use crate::settings::MergedSettings;
use engine::ids::{ClusterId, NodeId};
use engine::state_machine::MachineName;
use engine::storage::Identity;
use engine::storage::disk::FileName;
use server::address_book::host_of;
use server::addresses::{List, list_items};
use server::bootstrap::{
    ClusterSelector, DataDirectory, GROUP, InitialState, Plan, identity_if_any, name_id,
};
use server::program::program;
use server::shell::{quoted, variable};
use std::path::Path;
use std::str::FromStr;

/// The maximum length of a cluster's name, in bytes.
const NAME_BYTES_MAX: usize = 100;

/// The environment variables for the cluster bootstrap flags. The one for `--node` has a longer name, since
/// `POSTHASTE_NODES` is the client's.
pub(super) const VARIABLES: [&str; 4] =
    ["POSTHASTE_CLUSTER", "POSTHASTE_MEMBERS", "POSTHASTE_NODE_NUMBER", "POSTHASTE_ADDRESS"];

/// The text that the environment, or else the settings file, has for one of the [`VARIABLES`], behind its place.
pub(super) fn look_up(name: &str, settings: &MergedSettings) -> Option<(String, String)> {
    if let Some(text) = variable(name) {
        return Some((name.to_owned(), text));
    }
    let file = settings.startup.clone();
    let keys = [
        ("cluster", file.cluster),
        ("member", file.member.map(|members| members.join(","))),
        ("node", file.node),
        ("address", file.address),
    ];
    let (_, (key, text)) = VARIABLES.into_iter().zip(keys).find(|(known, _)| *known == name)?;
    Some((format!("{}: {key}", settings.place_of(key)?), text?))
}

/// With these flags, `start` bootstraps or joins if its directory is empty. At later starts they give the
/// members' current addresses.
#[derive(Clone, Debug, Default, clap::Args)]
#[command(next_help_heading = "Members")]
pub(super) struct BootstrapArgs {
    /// The cluster's name, the same on every node. Or its id, as `init` prints it.
    #[arg(long, value_name = "NAME")]
    cluster: Option<ClusterName>,
    /// A member and its address; repeat the flag or use commas. List all members, in the same way on every node. At
    /// later starts, it also gives the current address of a member that has moved.
    #[arg(long = "member", value_name = "N=HOST:PORT")]
    members: Vec<List<Member>>,
    /// Which of the members this is [default: the one whose host is this machine].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    node: Option<u64>,
    /// This node's new address, if it has moved. The node remembers it, and the cluster adopts it [default: from
    /// --member, or unchanged].
    #[arg(long, value_name = "HOST:PORT", value_parser = parse_address)]
    address: Option<String>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
enum ClusterName {
    Name(String),
    Id(ClusterId),
}

impl FromStr for ClusterName {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        if let Ok(id) = uuid::Uuid::parse_str(text) {
            return Ok(Self::Id(ClusterId(id.into_bytes())));
        }
        if text == "new" {
            return Err(
                "`new` would create a different cluster on every node; give a name, like orders"
                    .to_owned(),
            );
        }
        if text.trim().is_empty() || text.len() > NAME_BYTES_MAX {
            return Err(format!(
                "a cluster name must have 1 to {NAME_BYTES_MAX} bytes, like orders"
            ));
        }
        Ok(Self::Name(text.to_owned()))
    }
}

impl ClusterName {
    /// An id with the name that a new cluster gets. An id names one history, so it too is only a name for a new one.
    fn id(&self) -> ClusterId {
        name_id(&self.to_string())
    }

    /// Whether a cluster has this name, whoever its members are.
    fn matches_cluster(&self, cluster: ClusterId) -> bool {
        self.selector().matches(cluster)
    }

    fn selector(&self) -> ClusterSelector {
        match self {
            Self::Id(id) => ClusterSelector::Id(*id),
            Self::Name(_) => ClusterSelector::NamedLike(self.id()),
        }
    }
}

/// The cluster that the environment or the settings file names, and where.
pub(super) fn configured_cluster(
    settings: &MergedSettings,
) -> Result<Option<(String, ClusterSelector)>, String> {
    let Some((place, text)) = look_up(VARIABLES[0], settings) else { return Ok(None) };
    let name: ClusterName = text.parse().map_err(|error| format!("{place}: {error}"))?;
    Ok(Some((format!("{place} is {name}"), name.selector())))
}

impl std::fmt::Display for ClusterName {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Name(name) => f.write_str(name),
            Self::Id(id) => id.fmt(f),
        }
    }
}

/// The validated flags: the cluster to found, and its members' addresses.
#[derive(Debug)]
pub(super) struct Founders {
    /// The cluster's name; not needed once the node has its directory.
    name: Option<ClusterName>,
    members: Vec<(NodeId, String)>,
    node: Option<NodeId>,
    address: Option<String>,
}

/// The member addresses given at this start.
#[derive(Debug, Default)]
pub(super) struct MemberAddresses {
    pub(super) own: Option<String>,
    pub(super) listed: Vec<(NodeId, String)>,
}

impl BootstrapArgs {
    /// Merges the flags with what [`look_up`] finds, where flags win; `None` if nothing is set. Reports all errors.
    pub(super) fn read(
        mut self,
        look_up: impl Fn(&str) -> Option<(String, String)>,
    ) -> Result<Option<Founders>, Vec<String>> {
        let mut errors = Vec::new();
        let mut note = |name: &str, error: String| errors.push(format!("{name}: {error}"));
        let [cluster, members, node, address] = VARIABLES;
        if self.cluster.is_none()
            && let Some((place, text)) = look_up(cluster)
        {
            self.cluster = text.parse().map_err(|error| note(&place, error)).ok();
        }
        if self.members.is_empty()
            && let Some((place, text)) = look_up(members)
        {
            for member in list_items(&text) {
                self.members.extend(member.parse().map_err(|error| note(&place, error)));
            }
        }
        if self.node.is_none()
            && let Some((place, text)) = look_up(node)
        {
            match text.parse() {
                Ok(number @ 1..) => self.node = Some(number),
                _ => note(&place, format!("`{text}` is not a node id, like 1")),
            }
        }
        if self.address.is_none()
            && let Some((place, text)) = look_up(address)
        {
            self.address = parse_address(&text).map_err(|error| note(&place, error)).ok();
        }
        if !errors.is_empty() {
            return Err(errors);
        }
        self.check().map_err(|error| vec![error.to_string()])
    }

    fn check(self) -> Result<Option<Founders>, Failure> {
        let Self { cluster: name, members, node, address } = self;
        let node = node.map(NodeId);
        let mut members: Vec<_> =
            members.into_iter().flatten().map(|member| (member.node, member.address)).collect();
        if members.is_empty() {
            return match (name, node, address) {
                (None, None, None) => Ok(None),
                (None, None, address) => Ok(Some(Founders { name: None, members, node, address })),
                (Some(_), ..) | (_, Some(_), _) => Err(MISSING_FLAGS_MESSAGE.into()),
            };
        }
        // For an existing cluster the member list may be partial, and need not include this node.
        let some_node = node.filter(|_| name.is_some()).unwrap_or(members[0].0);
        members = check_members(some_node, members)?;
        let all = members.iter().map(|(_, address)| address.as_str());
        check_no_loopback_mix(all.chain(address.as_deref()))?;
        Ok(Some(Founders { name, members, node, address }))
    }
}

/// The error for a first start with missing flags.
const MISSING_FLAGS_MESSAGE: &str = "a first start needs both --cluster NAME and a --member N=HOST:PORT for each initial member; a node that has its \
     data directory needs neither";

impl Founders {
    /// The error that would prevent a first start, if `data` holds no node yet.
    pub(super) fn check_directory(&self, data: &Path) -> Option<String> {
        let is_first = !data.join(FileName::Identity.to_string()).exists();
        let cluster = is_first.then(|| self.required_name(data))?;
        cluster.err().map(|error| error.to_string())
    }

    /// This node's address by the flags; if they do not tell which member it is, that of the first.
    pub(super) fn own_address(&self) -> Option<&str> {
        let own = self.find_own_node_id().ok();
        let listed = self.members.iter().find(|(node, _)| own.is_none_or(|own| own == *node));
        self.address.as_deref().or(listed.map(|(_, address)| address.as_str()))
    }

    /// An id with the cluster's name, if the flags give a name.
    pub(super) fn name_id(&self) -> Option<ClusterId> {
        self.name.as_ref().filter(|it| matches!(it, ClusterName::Name(_))).map(ClusterName::id)
    }

    /// The cluster's name, if the flags suffice for a first start.
    fn required_name(&self, data: &Path) -> Result<&ClusterName, Failure> {
        let (Some(name), [(some_node, address), others @ ..]) = (&self.name, &self.members[..])
        else {
            return Err(format!(
                "there is no node in {}, and {MISSING_FLAGS_MESSAGE}",
                data.display()
            )
            .into());
        };
        if others.is_empty() {
            return Err(lone_founder_message(data, *some_node, address).into());
        }
        Ok(name)
    }

    /// Opens the directory if it holds a node, which must belong to the named cluster. Members are not compared: the
    /// node may have joined later, and the list may have been updated.
    pub(super) fn open_existing(&self, data: &Path) -> Result<Option<DataDirectory>, Failure> {
        let mut disk = match FileDisk::open(data) {
            Err(DirectoryError::Missing { .. }) => return Ok(None),
            opened => opened?,
        };
        let Some(identity) = identity_if_any(&mut disk, data)? else { return Ok(None) };
        let (cluster, shown) = (identity.cluster, data.display());
        if let Some(name) = self.name.as_ref().filter(|name| !name.matches_cluster(cluster)) {
            return Err(format!(
                "{shown} belongs to cluster {cluster}, and that is not {name}. If the directory is right, give \
                 --cluster {cluster} or leave out --cluster and --member; otherwise correct --data"
            )
            .into());
        }
        Ok(Some(DataDirectory::open_with_identity(data, disk, identity)?))
    }

    /// The addresses that the flags give for this node and for the others.
    pub(super) fn member_addresses(&self, identity: &Identity) -> Result<MemberAddresses, Failure> {
        let number = self.number_of(identity);
        if let Some(address) = &self.address {
            // The id of a replaced or restored node may be another member's number.
            let number = self.node.or((identity.members.len() > 1).then_some(identity.node));
            number.map_or(Ok(()), |number| self.check_own_address(number, address))?;
            if self.members.is_empty() {
                let others = identity.members.iter().filter(|(member, _)| *member != identity.node);
                let all = others.map(|(_, address)| address).chain([address]);
                check_no_loopback_mix(all.map(String::as_str))?;
            }
        }
        let own = self.members.iter().find(|it| it.0 == number).map(|it| it.1.clone());
        let is_other = identity.members.len() > 1 && number != identity.node;
        if let Some(own) = own.as_ref().filter(|it| is_other && **it != identity.address) {
            tracing::warn!(
                "this directory is node {}, but is started as member {number}, and moves to {own}; unless the volumes \
                 were swapped, correct --node or --data",
                identity.node
            );
        }
        Ok(MemberAddresses { own: self.address.clone().or(own), listed: self.members.clone() })
    }

    /// The number in the list of a node that has its directory.
    fn number_of(&self, identity: &Identity) -> NodeId {
        // Only the start command has the whole list; the entries of a partial one may be other nodes of this host.
        let is_start_command = self.name.is_some() && self.members.len() > 1;
        // A member at another port of the host that this node has not left is its neighbour.
        let is_neighbour = |number: &NodeId| {
            let mut listed = self.members.iter().filter(|it| it.0 == *number).map(|it| &it.1);
            listed.any(|it| *it != identity.address && host_of(it) == host_of(&identity.address))
        };
        let by_host = || {
            let found = is_start_command.then(|| self.find_own_node_id().ok()).flatten();
            found.filter(|it| self.address.is_some() || !is_neighbour(it))
        };
        let by_address = || {
            let listed = self.members.iter().find(|(_, address)| *address == identity.address);
            listed.filter(|_| identity.members.len() < 2).map(|(number, _)| *number)
        };
        self.node.or_else(by_host).or_else(by_address).unwrap_or(identity.node)
    }

    /// Checks that --address and --member agree on this node's address.
    fn check_own_address(&self, node: NodeId, address: &str) -> Result<(), Failure> {
        let contradicts =
            |(member, listed): &&(NodeId, String)| (*member == node) != (listed == address);
        match self.members.iter().find(contradicts) {
            Some((member, listed)) => Err(format!(
                "this is node {node}, at {address} as --address says, but --member has node {member} at {listed}; \
                 correct one of them"
            )
            .into()),
            None => Ok(()),
        }
    }

    /// What the node may do with its empty directory.
    pub(super) fn plan(&self, data: &Path, initial: InitialState) -> Result<Plan, Failure> {
        let name = self.required_name(data)?;
        let node = self.find_own_node_id()?;
        if let Some(address) = &self.address {
            self.check_own_address(node, address)?;
        }
        let founder = Identity::founder(name.id(), GROUP, node, self.members.clone());
        Ok(Plan::new(founder, name.selector(), MachineName::Queues, initial))
    }

    /// This node's number in the list.
    fn find_own_node_id(&self) -> Result<NodeId, Failure> {
        if let Some(node) = self.node {
            return Ok(node);
        }
        if let Some(address) = &self.address
            && let Some((node, _)) = self.members.iter().find(|(_, member)| member == address)
        {
            return Ok(*node);
        }
        let find = |is_own: &dyn Fn(&str) -> bool| {
            let found = self.members.iter().filter(|(_, address)| is_own(address));
            found.collect::<Vec<_>>()
        };
        // `HOSTNAME` comes first: in a new container, names may not resolve yet, or still have their old addresses.
        let named = variable("HOSTNAME").map(|name| find(&|address| has_host_name(address, &name)));
        let here = named.filter(|it| !it.is_empty()).unwrap_or_else(|| find(&is_local_host));
        match here[..] {
            [(node, _)] => Ok(*node),
            [] => Err("no member address belongs to this machine; select the member with --node N, or correct --member. To \
                 add a node to an existing cluster, add it to the member list of all nodes, or use `join`"
                .into()),
            _ => {
                let nodes: Vec<_> = here.iter().map(|(node, _)| node.to_string()).collect();
                let nodes = nodes.join(", ");
                Err(format!("members {nodes} are all on this machine; select one with --node N").into())
            }
        }
    }
}

fn lone_founder_message(data: &Path, node: NodeId, address: &str) -> String {
    format!(
        "there is no node in {shown}, and `start` does not bootstrap a single-node cluster, because a lost directory \
         would go unnoticed. If a volume should be there, mount it. If the node is new, create it once with\n\n  \
         {program} init --data {data} --cluster new --node {node} --member {member}\n\nand start it with --data \
         alone. For a test suite, use `{program} single`",
        shown = data.display(),
        program = program(),
        data = quoted(data),
        member = quoted(format!("{node}={address}")),
    )
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may fail")]
mod tests {
    use super::*;

    const LIST: &str = "1=127.0.0.1:7400, 2=127.0.0.2:7400,3=127.0.0.3:7400";

    fn read(variables: &[(&str, &str)]) -> Result<Option<Founders>, Vec<String>> {
        let find = |name: &str| {
            let found = variables.iter().find(|(known, _)| *known == name);
            found.map(|(_, value)| (name.to_owned(), (*value).to_owned()))
        };
        BootstrapArgs::default().read(find)
    }

    #[test]
    fn a_name_selects_its_clusters_of_all_releases_and_an_id_only_itself_and_its_successors() {
        let named = |text: &str| text.parse::<ClusterName>().unwrap();
        let released = "fb7449fa-c9cd-8ca8-9d1f-18b22ea73f78";
        let ClusterName::Id(id) = named(released) else { unreachable!("it is an id") };
        assert!(named("orders").matches_cluster(id) && !named("bills").matches_cluster(id));
        assert!(named(released).matches_cluster(id));
        assert!(named(released).matches_cluster(named(released).id()));
        assert!(!named(released).matches_cluster(named("orders").id()));
    }

    #[test]
    fn a_node_finds_itself_among_the_members_if_only_one_of_them_is_here() {
        // 198.51.100.0/24 is reserved for documentation (RFC 5737).
        let find = |hosts: [&str; 3]| {
            let members = (1..).map(NodeId).zip(hosts.map(|host| format!("{host}:7400")));
            let name = Some(ClusterName::Name("orders".to_owned()));
            let founders = Founders { name, members: members.collect(), node: None, address: None };
            founders.find_own_node_id().map_err(|error| error.to_string())
        };
        assert_eq!(find(["198.51.100.1", "127.0.0.1", "198.51.100.3"]), Ok(NodeId(2)));
        let nowhere = find(["198.51.100.1", "198.51.100.2", "198.51.100.3"]).unwrap_err();
        assert!(nowhere.contains("--node N") && nowhere.contains("`join`"), "{nowhere}");
        let twice = find(["127.0.0.1", "localhost", "198.51.100.3"]).unwrap_err();
        assert!(twice.contains("members 1, 2 are all on this machine"), "{twice}");
    }

    #[test]
    fn everything_that_is_wrong_with_a_first_start_is_told() {
        assert!(read(&[]).unwrap().is_none());
        let wrong = read(&[
            ("POSTHASTE_CLUSTER", "new"),
            ("POSTHASTE_MEMBERS", "1=0.0.0.0:7400,2"),
            ("POSTHASTE_NODE_NUMBER", "one"),
        ]);
        let wrong = wrong.unwrap_err();
        assert_eq!(wrong.len(), 4, "{wrong:#?}");
        assert!(wrong[1].contains("`0.0.0.0` is a wildcard address"), "{wrong:#?}");
        let wrong = read(&[("POSTHASTE_CLUSTER", "orders")]).unwrap_err();
        assert!(wrong[0].contains("needs both --cluster"), "{wrong:?}");
        let home = tempfile::tempdir().unwrap();
        for (variables, expected) in [
            (vec![("POSTHASTE_MEMBERS", LIST)], "needs both --cluster"),
            (vec![("POSTHASTE_ADDRESS", "127.0.0.1:7400")], "needs both --cluster"),
            (
                vec![("POSTHASTE_CLUSTER", "a"), ("POSTHASTE_MEMBERS", "1=a:1")],
                "single-node cluster",
            ),
        ] {
            let founders = read(&variables).unwrap().unwrap();
            let wrong = founders.check_directory(home.path()).unwrap();
            assert!(wrong.contains(expected), "{wrong}");
            std::fs::write(home.path().join("identity"), "").unwrap();
            assert_eq!(founders.check_directory(home.path()), None, "it has begun");
            std::fs::remove_file(home.path().join("identity")).unwrap();
        }
    }

    #[test]
    fn a_node_that_the_list_lacks_does_not_take_the_address_of_its_neighbour() {
        let founder = Identity::founder(
            ClusterId([1; 16]),
            GROUP,
            NodeId(4),
            vec![(NodeId(4), "127.0.0.1:7404".into())],
        );
        let joined = Identity { members: Vec::new(), ..founder };
        let list = ("POSTHASTE_MEMBERS", "1=127.0.0.1:7400");
        let mut founders = read(&[("POSTHASTE_CLUSTER", "orders"), list]).unwrap().unwrap();
        founders.members.push((NodeId(2), "198.51.100.2:7400".to_owned()));
        assert_eq!(founders.member_addresses(&joined).unwrap().own, None);
    }

    #[test]
    fn a_list_says_where_the_node_and_the_others_are_now() {
        let old = (1..=3).map(|node| (NodeId(node), format!("127.0.0.{node}:7300"))).collect();
        let identity = Identity::founder(ClusterId([1; 16]), GROUP, NodeId(2), old);
        let places = |variables: &[(&str, &str)]| {
            let founders = read(variables).unwrap().unwrap();
            founders.member_addresses(&identity).map_err(|error| error.to_string())
        };
        let MemberAddresses { own, listed } = places(&[("POSTHASTE_MEMBERS", LIST)]).unwrap();
        assert_eq!(own.unwrap(), "127.0.0.2:7400");
        assert_eq!(listed.len(), 3);
        let one = ("POSTHASTE_MEMBERS", "1=127.0.0.1:7400");
        let address = |address| ("POSTHASTE_ADDRESS", address);
        assert_eq!(places(&[one]).unwrap().own, None);
        let found = places(&[one, address("127.0.0.9:7400")]).unwrap();
        assert_eq!((found.own.unwrap().as_str(), found.listed.len()), ("127.0.0.9:7400", 1));
        let taken = places(&[one, address("127.0.0.1:7400")]).unwrap_err();
        assert!(taken.contains("--member has node 1 at 127.0.0.1:7400"), "{taken}");
        let other = places(&[("POSTHASTE_MEMBERS", LIST), address("127.0.0.9:7400")]).unwrap_err();
        assert!(other.contains("--member has node 2 at 127.0.0.2:7400"), "{other}");
    }
}
