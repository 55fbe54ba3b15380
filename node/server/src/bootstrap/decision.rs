//! Decides what a node with an empty directory does: bootstrap, restore, join or wait. Sans-IO.
//!
//! An empty directory may be new or wiped, and looks the same either way. Two rules make that safe:
//!
//! 1. A cluster is created only if *all* other listed members accept this directory. Each accepts one directory per
//!    member, and remembers it durably. So a node id is used twice only if every member has lost its disk.
//! 2. Otherwise a quorum has to admit the node, under a new id and as a learner.
//!
//! Next: `first_start`, which gathers the inputs.

use client::{MemberRole, Members};
use engine::ids::{ClusterId, NodeId};
use engine::raft::{Change, Claim, LogPosition, Step};
use engine::state_machine::MachineName;
use engine::storage::Identity;
use std::cmp::Reverse;
use std::time::Duration;
use xxhash_rust::xxh3::xxh3_64;

/// The first bytes of a cluster id come from the cluster's name, and a restore keeps them.
pub(super) const NAME_BYTES: usize = 4;
/// A member is replaced only after its leader has not heard from it for this long.
const SILENCE_MIN: Duration = Duration::from_secs(2);

/// The clusters that a node may belong to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ClusterSelector {
    Id(ClusterId),
    /// Any with the same name as this one, whatever its members.
    NamedLike(ClusterId),
    Any,
}

impl ClusterSelector {
    #[must_use]
    pub fn matches(self, cluster: ClusterId) -> bool {
        match self {
            Self::Id(id) => id == cluster,
            Self::NamedLike(id) => id.0[..NAME_BYTES] == cluster.0[..NAME_BYTES],
            Self::Any => true,
        }
    }
}

/// What a cluster is created from, if none exists.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum InitialState {
    Empty,
    /// A backup, which the first member has.
    Backup,
    /// The newest of the members' copies of the directories of this cluster.
    Volumes(ClusterId),
}

/// What a node's configuration says about its cluster.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The identity in the roll call, which the node keeps if it bootstraps.
    pub(super) founder: Identity,
    selector: ClusterSelector,
    machine: MachineName,
    /// `None` if the cluster's id was not made for this member list, so that the node can only join.
    pub(super) initial: Option<InitialState>,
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
    /// The last entry of the data that it can restore.
    pub(super) offer: Option<LogPosition>,
}

#[derive(PartialEq, Eq, Debug)]
pub(super) enum Decision {
    Bootstrap,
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
    #[error(
        "the cluster id was not generated for this member list, so this node can only join, and no member of that cluster answers"
    )]
    CannotBootstrap,
    #[error(
        "no node of this cluster is running at the listed addresses. All members need the same cluster name, member list \
         and restore setting. If a first start has lost most of its disks, start all members with empty ones"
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
}

impl Plan {
    /// `founder` is this node as an initial member, with the whole member list.
    #[must_use]
    pub fn new(
        mut founder: Identity,
        selector: ClusterSelector,
        machine: MachineName,
        initial: InitialState,
    ) -> Self {
        let initial = founder.check_founders().is_ok().then_some(initial);
        // Nodes accept each other only if they agree on the initial state, so each has a cluster id of its own.
        let purpose = match initial {
            Some(InitialState::Empty) => return Self { founder, selector, machine, initial },
            Some(InitialState::Backup) => "backup".to_owned(),
            Some(InitialState::Volumes(old)) => old.to_string(),
            None => "join".to_owned(),
        };
        let salt = xxh3_64(format!("{} {purpose}", founder.cluster).as_bytes());
        founder.cluster = ClusterId::mint(salt.to_le_bytes(), founder.group, &founder.members);
        Self { founder, selector, machine, initial }
    }

    /// The identity under which the node talks to the others until it is admitted.
    #[must_use]
    pub fn provisional_identity(&self) -> &Identity {
        &self.founder
    }

    fn own<'a>(&self, round: &'a [Observation]) -> &'a Observation {
        round
            .iter()
            .find(|it| it.node == self.founder.node)
            .expect("a round has all listed members")
    }

    /// `round` has all listed members, in order.
    pub(super) fn decide(&self, round: &[Observation]) -> Decision {
        let own = self.own(round);
        if matches!(own.reply, Reply::OtherNode(_)) {
            return Decision::Wait(WaitReason::AddressInUse(own.address.clone()));
        }
        let others = || round.iter().filter(|it| it.node != own.node);
        let accepts =
            |it: &Observation| it.has_called && matches!(it.reply, Reply::Waiting | Reply::Running);
        if !others().all(accepts) {
            let may_run =
                others().filter(|it| !matches!(it.reply, Reply::Waiting | Reply::Unreachable(_)));
            let addresses = Vec::from_iter(may_run.map(|it| it.address.clone()));
            return match addresses.is_empty() {
                true => Decision::Wait(WaitReason::Members),
                false => Decision::Discover(addresses),
            };
        }
        let candidates = match self.initial {
            None => return Decision::Wait(WaitReason::CannotBootstrap),
            Some(InitialState::Empty) => return Decision::Bootstrap,
            // Files can appear at any time, so two members could each see only their own.
            Some(InitialState::Backup) => &round[..1],
            Some(InitialState::Volumes(_)) => round,
        };
        // Raft §5.4.1: the most up-to-date log has every committed entry that any of them has.
        let offering = candidates.iter().filter(|it| it.offer.is_some());
        match offering.max_by_key(|it| (it.offer, Reverse(it.node))) {
            Some(newest) if newest.node == own.node => Decision::Restore,
            Some(newest) => Decision::Wait(WaitReason::OtherRestores(newest.address.clone())),
            None => Decision::Wait(WaitReason::NothingToRestore),
        }
    }

    /// The position in `found` of the cluster to join.
    pub(super) fn choose(&self, found: &[(ClusterId, MachineName)]) -> Result<usize, WaitReason> {
        let mut fitting = found.iter().enumerate().filter(|(_, (cluster, machine))| {
            let is_superseded = self.initial == Some(InitialState::Volumes(*cluster));
            self.selector.matches(*cluster) && *machine == self.machine && !is_superseded
        });
        let (at, (first, _)) = fitting.next().ok_or(WaitReason::NoCluster)?;
        match fitting.find(|(_, (other, _))| other != first) {
            Some((_, (other, _))) => Err(WaitReason::TwoClusters(*first, *other)),
            None => Ok(at),
        }
    }

    /// The change that makes the directory `claim` a member of `cluster`. It is safe to repeat.
    pub(super) fn join(
        &self,
        round: &[Observation],
        claim: Claim,
        cluster: ClusterId,
        members: &Members,
    ) -> Result<Change, WaitReason> {
        let Identity { node, address, .. } = &self.founder;
        let is_rejected =
            round.iter().any(|it| matches!(it.reply, Reply::Rejects | Reply::OtherNode(_)));
        if cluster == self.founder.cluster && members.membership.contains(*node) && !is_rejected {
            // The others have only finished the bootstrap sooner.
            return Err(WaitReason::Members);
        }
        let add =
            |is_joining| Step::Add { address: address.clone(), claim: Some(claim), is_joining };
        let mut at_address =
            members.membership.members().iter().filter(|it| it.address == *address);
        let former = at_address.find(|it| it.claim.is_some_and(|other| other != claim));
        let steps = match former.and_then(|it| members.member(it.node)) {
            None => vec![add(true)],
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
    use engine::ids::{GroupId, LogIndex, Term};

    const OLD: ClusterId = ClusterId([1; 16]);

    fn plan(node: u64, initial: InitialState) -> Plan {
        let members = Vec::from_iter((1..=3).map(|it| (NodeId(it), format!("n{it}:1"))));
        let cluster = ClusterId::mint([1; 8], GroupId(0), &members);
        let founder = Identity::founder(cluster, GroupId(0), NodeId(node), members);
        Plan::new(founder, ClusterSelector::NamedLike(cluster), MachineName::Queues, initial)
    }

    fn round(offers: [Option<(u64, u64)>; 3]) -> Vec<Observation> {
        Vec::from_iter((1..).zip(offers).map(|(node, offer)| Observation {
            node: NodeId(node),
            address: format!("n{node}:1"),
            reply: Reply::Waiting,
            has_called: true,
            offer:
                offer.map(|(term, index)| LogPosition { term: Term(term), index: LogIndex(index) }),
        }))
    }

    fn restorers(initial: InitialState, round: &[Observation]) -> Vec<u64> {
        (1..=3).filter(|node| plan(*node, initial).decide(round) == Decision::Restore).collect()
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
        let [empty, backup, volumes] = states.map(|it| plan(1, it).founder.cluster);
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
        assert_eq!(plan(1, InitialState::Volumes(OLD)).choose(&found), Ok(2));
    }
}
