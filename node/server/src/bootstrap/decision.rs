//! Decides what a node with an empty directory does: bootstrap, restore, join or wait. Sans-IO.
//!
//! An empty directory may be new or wiped, and looks the same either way. Two rules make that safe:
//!
//! 1. A cluster is created only if *all* other listed members accept this directory. Each accepts one directory per
//!    member, and remembers it durably. So a node id is used twice only if every member has lost its disk.
//! 2. Otherwise a quorum has to admit the node, under a new id and as a learner.
//!
//! A new cluster's id comes from the random ids of these directories, so that no two histories have the same.
//!
//! Next: `first_start`, which gathers the inputs.

use super::copy::Offer;
use super::directory::GROUP;
use crate::config::{NAME_BYTES, have_same_name};
use bincode::{Decode, Encode};
use client::admin::{MemberRole, MemberStatus, Members};
use engine::ids::{ClusterId, NodeId};
use engine::raft::{Change, Claim, FlowStatus, Step};
use engine::state_machine::MachineName;
use engine::storage::Identity;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;
use xxhash_rust::xxh3::xxh3_64;

/// A member is replaced only after its leader has not heard from it for this long.
const SILENCE_MIN: Duration = Duration::from_secs(2);

/// The clusters that a node may belong to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ClusterSelector {
    /// This cluster, or one that was bootstrapped with this id as its name.
    Id(ClusterId),
    /// Any with the same name as this one, whatever its members.
    NamedLike(ClusterId),
    Any,
}

impl ClusterSelector {
    #[must_use]
    pub fn matches(self, cluster: ClusterId) -> bool {
        match self {
            Self::Id(id) => {
                id == cluster || Self::NamedLike(name_id(&id.to_string())).matches(cluster)
            }
            Self::NamedLike(id) => have_same_name(id, cluster),
            Self::Any => true,
        }
    }
}

/// An id that has this name.
#[must_use]
pub fn name_id(name: &str) -> ClusterId {
    ClusterId::mint(xxh3_64(name.as_bytes()).to_le_bytes(), GROUP, &[])
}

/// What a cluster is created from, if none exists.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum InitialState {
    Empty,
    /// A backup, which the first member has.
    Backup,
    /// The newest of the members' copies of the directories of this cluster.
    Volumes(ClusterId),
    /// Nothing: the directory has a copy from this cluster, whose restore was abandoned. The node can only join.
    Unrestored(ClusterId),
}

/// What a node's configuration says about its cluster.
#[derive(Clone, Debug)]
pub struct Plan {
    /// This node as an initial member. Of its cluster id only the name counts.
    founder: Identity,
    selector: ClusterSelector,
    machine: MachineName,
    pub(super) initial: InitialState,
}

/// What a node without an identity tells the members whose directories it accepts.
#[derive(Clone, PartialEq, Eq, Default, Debug, Encode, Decode)]
pub(super) struct Statement {
    /// The directory that it has accepted for each other member.
    pub(super) accepted: BTreeMap<NodeId, Claim>,
    /// The data that it can restore.
    pub(super) offer: Option<Offer>,
}

/// The answer from a listed address to this node's handshake.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Reply {
    /// The listed member accepts this directory, and has no identity yet either.
    Waiting,
    /// The listed member accepts this directory, and is running.
    Running,
    /// The listed member remembers another directory for this node.
    Rejects,
    /// Another node answers, or one with another configuration.
    OtherNode(String),
    /// A node answers that has not noticed yet that the others have bootstrapped.
    Late,
    Unreachable(String),
}

/// What one round of the roll call has shown about a listed member, which may be this node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Observation {
    pub(super) node: NodeId,
    pub(super) address: String,
    pub(super) reply: Reply,
    /// Whether it has connected to this node.
    pub(super) has_called: bool,
    /// Empty unless it is waiting.
    pub(super) statement: Statement,
}

#[derive(PartialEq, Eq, Debug)]
pub(super) enum Decision {
    Bootstrap(ClusterId),
    Restore,
    /// Look for a running cluster at these addresses, and then [join](Plan::join) it.
    Discover(Vec<String>),
    Wait(WaitReason),
}

#[derive(PartialEq, Eq, Debug, thiserror::Error)]
pub(super) enum WaitReason {
    #[error("a new cluster needs all initial members")]
    Members,
    #[error(
        "another node answers at this node's address, {0}; stop one of them, or correct the address"
    )]
    AddressInUse(String),
    #[error("no member has data to restore yet")]
    NothingToRestore,
    #[error("the member at {0} is about to restore the cluster")]
    OtherRestores(String),
    #[error("the member at {0} has the newest copy, which is incomplete; see its log")]
    NewestIsIncomplete(String),
    #[error(
        "this directory has a copy from cluster {0} that was never restored, so it starts no empty cluster. To restore \
         it, start all members with --restore-volumes {0}"
    )]
    Unrestored(ClusterId),
    #[error(
        "the member list names only {listed} of the {voters} voters of cluster {cluster}, so it may be meant for another \
         cluster. Correct the list; to join that cluster, add all its members"
    )]
    OtherMembers { cluster: ClusterId, listed: usize, voters: usize },
    #[error(
        "no node of this cluster is running at the listed addresses. All members need the same cluster name, member list, \
         restore setting and release; see their logs. If a first start has lost most of its disks, move the data \
         directories of all members aside, and start again"
    )]
    NoCluster,
    #[error("the listed members belong to two clusters, {0} and {1}; stop the nodes of one")]
    TwoClusters(ClusterId, ClusterId),
    #[error("node {0} has this node's address, and was in contact with the leader a moment ago")]
    MemberIsLive(NodeId),
    #[error(
        "node {0} has this node's address, and this node cannot reach itself there. If that member has lost its data \
         directory, run `posthaste members remove {0}`"
    )]
    AddressUnconfirmed(NodeId),
    #[error(
        "node {0} does not answer, and the member list lacks its address. If this node replaces it, run `posthaste \
         members remove {0}`; otherwise start it"
    )]
    UnlistedVoter(NodeId),
    #[error(
        "cluster {0} is still running at the other addresses. To restore it, start all members with \
         --restore-volumes; to join it again, start this node without"
    )]
    StillRuns(ClusterId),
}

impl Plan {
    /// `founder` is this node as an initial member, with the whole member list and any id of the cluster's name.
    #[must_use]
    pub fn new(
        founder: Identity,
        selector: ClusterSelector,
        machine: MachineName,
        initial: InitialState,
    ) -> Self {
        Self { founder, selector, machine, initial }
    }

    /// The identity under which the node talks to the others until a cluster exists. Nodes accept each other only if
    /// they agree on name, members and initial state.
    #[must_use]
    pub fn provisional_identity(&self) -> Identity {
        let purpose = match self.initial {
            InitialState::Empty => "bootstrap".to_owned(),
            InitialState::Backup => "restore a backup".to_owned(),
            InitialState::Volumes(old) => format!("restore {old}"),
            InitialState::Unrestored(_) => "join".to_owned(),
        };
        let salt = xxh3_64(&[&self.founder.cluster.0[..NAME_BYTES], purpose.as_bytes()].concat());
        self.identity_in(self.mint(salt.to_le_bytes()))
    }

    pub(super) fn identity_in(&self, cluster: ClusterId) -> Identity {
        Identity { cluster, ..self.founder.clone() }
    }

    fn mint(&self, random: [u8; 8]) -> ClusterId {
        ClusterId::mint(random, self.founder.group, &self.founder.members)
    }

    /// Whether a running cluster was bootstrapped with this member list, so that this node may be a late initial member.
    pub(super) fn may_have_bootstrapped(&self, cluster: ClusterId) -> bool {
        self.initial == InitialState::Empty && self.identity_in(cluster).check_founders().is_ok()
    }

    /// The id for a new cluster, once every member has accepted a directory for each other. It leaves out the members
    /// on whose directory the others disagree, so that all get the same id even if one disk is lost meanwhile.
    fn new_cluster_id(&self, round: &[Observation]) -> Option<ClusterId> {
        let mut directories = Vec::new();
        for member in round {
            let others = round.iter().filter(|it| it.node != member.node);
            let accepted = others.map(|it| it.statement.accepted.get(&member.node));
            let accepted = accepted.collect::<Option<Vec<_>>>()?;
            let agreed = accepted.first().filter(|first| accepted.iter().all(|it| it == *first));
            directories.extend(agreed.iter().flat_map(|claim| claim.0));
        }
        let mut random = xxh3_64(&directories).to_le_bytes();
        random[..NAME_BYTES].copy_from_slice(&self.founder.cluster.0[..NAME_BYTES]);
        Some(self.mint(random))
    }

    fn own<'a>(&self, round: &'a [Observation]) -> &'a Observation {
        round
            .iter()
            .find(|it| it.node == self.founder.node)
            .expect("a round has all listed members")
    }

    /// `round` has all listed members, in order. It was made as a member of `running`, if that is given.
    pub(super) fn decide(&self, round: &[Observation], running: Option<ClusterId>) -> Decision {
        let own = self.own(round);
        if matches!(own.reply, Reply::OtherNode(_)) {
            return Decision::Wait(WaitReason::AddressInUse(own.address.clone()));
        }
        let others = || round.iter().filter(|it| it.node != own.node);
        let accepts =
            |it: &Observation| it.has_called && matches!(it.reply, Reply::Waiting | Reply::Running);
        if !others().all(accepts) {
            let may_run = others().filter(|it| {
                !matches!(it.reply, Reply::Waiting | Reply::Late | Reply::Unreachable(_))
            });
            let addresses = Vec::from_iter(may_run.map(|it| it.address.clone()));
            return match addresses.is_empty() {
                true => Decision::Wait(WaitReason::Members),
                false => Decision::Discover(addresses),
            };
        }
        let candidates = match self.initial {
            InitialState::Unrestored(old) => return Decision::Wait(WaitReason::Unrestored(old)),
            InitialState::Empty => {
                let cluster = match others().any(|it| it.reply == Reply::Running) {
                    true => running,
                    false => running.is_none().then(|| self.new_cluster_id(round)).flatten(),
                };
                return cluster.map_or(Decision::Wait(WaitReason::Members), Decision::Bootstrap);
            }
            // Files can appear at any time, so two members could each see only their own.
            InitialState::Backup => &round[..1],
            InitialState::Volumes(_) => round,
        };
        // Raft §5.4.1: the most up-to-date log has every committed entry that any of them has.
        let offers = candidates.iter().filter_map(|it| Some((it.statement.offer?, it)));
        match offers.max_by_key(|(offer, it)| (offer.last, offer.is_complete, Reverse(it.node))) {
            Some((_, best)) if best.node == own.node => Decision::Restore,
            Some((offer, best)) if offer.is_complete => {
                Decision::Wait(WaitReason::OtherRestores(best.address.clone()))
            }
            Some((_, best)) => Decision::Wait(WaitReason::NewestIsIncomplete(best.address.clone())),
            None => Decision::Wait(WaitReason::NothingToRestore),
        }
    }

    /// The position in `found` of the cluster to join.
    pub(super) fn choose(&self, found: &[(ClusterId, MachineName)]) -> Result<usize, WaitReason> {
        let mut fitting = found.iter().enumerate().filter(|(_, (cluster, machine))| {
            let is_superseded = self.initial == InitialState::Volumes(*cluster);
            self.selector.matches(*cluster) && *machine == self.machine && !is_superseded
        });
        let old = found.iter().find(|it| self.initial == InitialState::Volumes(it.0));
        let none = old.map_or(WaitReason::NoCluster, |it| WaitReason::StillRuns(it.0));
        let (at, (first, _)) = fitting.next().ok_or(none)?;
        match fitting.find(|(_, (other, _))| other != first) {
            Some((_, (other, _))) => Err(WaitReason::TwoClusters(*first, *other)),
            None => Ok(at),
        }
    }

    /// The change that makes the directory `claim` a member of `cluster`, which has answered at `reached` listed
    /// addresses. It is safe to repeat.
    pub(super) fn join(
        &self,
        round: &[Observation],
        claim: Claim,
        (cluster, reached): (ClusterId, usize),
        members: &Members,
    ) -> Result<Change, WaitReason> {
        let Identity { node, address, .. } = &self.founder;
        let is_listed = |node: &NodeId| {
            let address = members.membership.member(*node).map(|it| &it.address);
            round.iter().any(|it| Some(&it.address) == address)
        };
        let voters = members.membership.incoming();
        let (listed, voters) = (voters.iter().filter(|it| is_listed(it)).count(), voters.len());
        // The list may have other names for the same hosts.
        let listed = listed.max(reached);
        if 2 * listed <= voters {
            return Err(WaitReason::OtherMembers { cluster, listed, voters });
        }
        let is_rejected =
            round.iter().any(|it| matches!(it.reply, Reply::Rejects | Reply::OtherNode(_)));
        if self.may_have_bootstrapped(cluster) && members.membership.contains(*node) && !is_rejected
        {
            // The others have only finished the bootstrap sooner.
            return Err(WaitReason::Members);
        }
        let add =
            |is_joining| Step::Add { address: address.clone(), claim: Some(claim), is_joining };
        let mut at_address =
            members.membership.members().iter().filter(|it| it.address == *address);
        let former = at_address.find(|it| it.claim.is_some_and(|other| other != claim));
        let steps = match former.and_then(|it| members.member(it.node)) {
            None => {
                // This node's former self may be registered at an address from before a move.
                let is_missing = |it: &&MemberStatus| {
                    let is_silent =
                        it.silent_for >= SILENCE_MIN || it.flow == Some(FlowStatus::Probe);
                    it.role == MemberRole::Voter && !is_listed(&it.node) && is_silent
                };
                let is_surplus = voters >= round.len()
                    && members.membership.members().iter().all(|it| it.claim != Some(claim));
                match members.list.iter().find(is_missing).filter(|_| is_surplus) {
                    Some(missing) => return Err(WaitReason::UnlistedVoter(missing.node)),
                    None => vec![add(true)],
                }
            }
            // Silence alone may be a partition.
            Some(former) if self.own(round).reply != Reply::Waiting => {
                return Err(WaitReason::AddressUnconfirmed(former.node));
            }
            Some(former) if former.silent_for < SILENCE_MIN => {
                return Err(WaitReason::MemberIsLive(former.node));
            }
            Some(former) => {
                vec![Step::Remove(former.node), add(former.role != MemberRole::Learner)]
            }
        };
        Ok(Change { steps, ..Change::default() })
    }
}

/// The workload `volumes` of the simulator covers bootstraps and joins.
#[cfg(test)]
mod tests {
    use super::*;
    use engine::ids::{GroupId, LogIndex, LogPosition, Term};

    const OLD: ClusterId = ClusterId([1; 16]);

    fn plan(node: u64, initial: InitialState) -> Plan {
        let members = Vec::from_iter((1..=3).map(|it| (NodeId(it), format!("n{it}:1"))));
        let cluster = ClusterId::mint([1; 8], GroupId(0), &members);
        let founder = Identity::founder(cluster, GroupId(0), NodeId(node), members);
        Plan::new(founder, ClusterSelector::NamedLike(cluster), MachineName::Queues, initial)
    }

    fn round(offers: [Option<(u64, u64)>; 3]) -> Vec<Observation> {
        Vec::from_iter((1..).zip(offers).map(|(node, offer)| {
            let last =
                offer.map(|(term, index)| LogPosition { term: Term(term), index: LogIndex(index) });
            let others = (1..=3).filter(|it| *it != node);
            let statement = Statement {
                accepted: others.map(|it| (NodeId(it), Claim([it as u8; 16]))).collect(),
                offer: last.map(|last| Offer { last, is_complete: true }),
            };
            let (node, address) = (NodeId(node), format!("n{node}:1"));
            Observation { node, address, reply: Reply::Waiting, has_called: true, statement }
        }))
    }

    fn restorers(initial: InitialState, round: &[Observation]) -> Vec<u64> {
        let restores = |node: &u64| plan(*node, initial).decide(round, None) == Decision::Restore;
        (1..=3).filter(restores).collect()
    }

    #[test]
    fn a_new_id_has_the_name_depends_on_the_directories_and_survives_the_loss_of_one() {
        let id = |node, round: &[Observation]| match plan(node, InitialState::Empty)
            .decide(round, None)
        {
            Decision::Bootstrap(id) => Some(id),
            _ => None,
        };
        let mut round = round([None; 3]);
        let first = id(1, &round).expect("all accept it");
        let founder = plan(1, InitialState::Empty);
        assert!(founder.selector.matches(first) && founder.may_have_bootstrapped(first));
        round[1].statement.accepted.insert(NodeId(1), Claim([9; 16]));
        assert!(id(2, &round).is_some_and(|it| it != first) && id(2, &round) == id(3, &round));
        round[2].statement.accepted.remove(&NodeId(1));
        assert_eq!(id(2, &round), None);
    }

    #[test]
    fn a_complete_copy_wins_a_tie_and_an_older_one_does_not_win() {
        let volumes = InitialState::Volumes(OLD);
        for (index, restorer) in [(50, 3), (49, 1)] {
            let mut round = round([Some((2, 50)), None, Some((2, index))]);
            round[0].statement.offer.as_mut().expect("it has a copy").is_complete = false;
            assert_eq!(restorers(volumes, &round), [restorer]);
        }
    }

    #[test]
    fn only_the_member_with_the_newest_volume_restores_and_only_once_all_have_answered() {
        let volumes = InitialState::Volumes(OLD);
        assert_eq!(restorers(volumes, &round([Some((1, 90)), None, Some((2, 50))])), [3]);
        assert_eq!(restorers(volumes, &round([None; 3])), [0; 0]);
        let mut tie = round([None, Some((2, 50)), Some((2, 50))]);
        assert_eq!(restorers(volumes, &tie), [2]);
        tie[0].has_called = false;
        assert_eq!(restorers(volumes, &tie), [0; 0]);
    }

    #[test]
    fn only_the_first_member_restores_a_backup() {
        assert_eq!(
            restorers(InitialState::Backup, &round([Some((1, 1)), Some((2, 2)), None])),
            [1]
        );
        assert_eq!(restorers(InitialState::Backup, &round([None, Some((2, 2)), None])), [0; 0]);
    }

    #[test]
    fn nodes_that_restore_do_not_help_others_to_bootstrap() {
        let states = [InitialState::Empty, InitialState::Backup, InitialState::Volumes(OLD)];
        let [empty, backup, volumes] = states.map(|it| plan(1, it).provisional_identity().cluster);
        assert!(empty != backup && empty != volumes && backup != volumes);
    }

    #[test]
    fn a_node_joins_only_if_exactly_one_cluster_fits() {
        let mut restored = OLD;
        restored.0[NAME_BYTES] = 2;
        let found = [ClusterId([9; 16]), OLD, restored].map(|it| (it, MachineName::Queues));
        let usual = plan(1, InitialState::Empty);
        assert_eq!(usual.choose(&found[..1]), Err(WaitReason::NoCluster));
        assert_eq!(usual.choose(&[(OLD, MachineName::Unnamed)]), Err(WaitReason::NoCluster));
        assert_eq!(usual.choose(&found[..2]), Ok(1));
        assert_eq!(usual.choose(&found), Err(WaitReason::TwoClusters(OLD, restored)));
        let restoring = plan(1, InitialState::Volumes(OLD));
        assert_eq!(restoring.choose(&found), Ok(2));
        assert_eq!(restoring.choose(&found[..2]), Err(WaitReason::StillRuns(OLD)));
    }
}
