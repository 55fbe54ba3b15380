//! The rules: a call that succeeded is true in the history that answered it; no history changes or stops another; and a
//! restore loses nothing that an intact copy has offered.
//!
//! A *history* begins with a bootstrap, a copy or a restore. The checker tells them apart by that, never by their ids.

use super::sites::{Member, Site, Sites};
use super::{Deployment, QUEUE, State};
use crate::checkers::oracle::Rule;
use crate::checkers::oracle::quorums::has_quorum;
use crate::checkers::outcome::RunStats;
use crate::trace::{Party, format};
use crate::worlds::madsim::hosts::address;
use crate::worlds::madsim::world::kind;
use engine::engine::RoleName;
use engine::hlc::Hlc;
use engine::ids::{ClusterId, LogIndex, MessageId, NodeId, Term};
use engine::raft::{Claim, Membership};
use engine::replica::driver::Output;
use engine::replica::{Event, Replica};
use engine::state_machine::StateMachine;
use engine::storage::Identity;
use engine::time::Now;
use node::Observer;
use queues::{Query, Queues, Reply};
use std::collections::{BTreeMap, BTreeSet};

type Verdict<T = ()> = Result<T, (Rule, String)>;

#[derive(Clone, Debug)]
struct History {
    site: Site,
    cluster: ClusterId,
    begun_us: u64,
    /// The messages that it has to have, each with its entry.
    required: BTreeMap<MessageId, LogIndex>,
    /// The newest membership that any of its nodes knows to be committed.
    committed: (LogIndex, Membership),
    /// The directories that any of its memberships has had.
    claims: BTreeSet<Claim>,
    leaders: BTreeMap<Term, NodeId>,
    applied: BTreeMap<LogIndex, (Term, Hlc)>,
}

#[derive(Default, Debug)]
pub(super) struct Checker {
    histories: Vec<History>,
    /// The sends in flight, each with the histories that have stored it.
    calls: BTreeMap<MessageId, BTreeSet<usize>>,
    acknowledged: u64,
}

impl Checker {
    pub(super) fn required(&self, history: usize) -> BTreeSet<MessageId> {
        self.histories[history].required.keys().copied().collect()
    }

    pub(super) fn membership(&self, history: usize) -> &Membership {
        &self.histories[history].committed.1
    }

    pub(super) fn add_counts(&self, counts: &mut RunStats) {
        counts.entries = self.histories.iter().map(|it| it.applied.len() as u64).sum();
        counts.leaders = self.histories.iter().map(|it| it.leaders.len() as u64).sum();
        (counts.operations, counts.answered) = (self.acknowledged, self.acknowledged);
        counts.changes = self.histories.len() as u64;
    }

    pub(super) fn on_call(&mut self, id: MessageId) {
        self.calls.insert(id, BTreeSet::new());
    }

    /// A client of this site and cluster has got a receipt for `entry`, or an error.
    pub(super) fn on_answer(
        &mut self,
        id: MessageId,
        client: (Site, ClusterId),
        entry: Option<LogIndex>,
    ) -> Verdict {
        let (stored, Some(entry)) = (self.calls.remove(&id).unwrap_or_default(), entry) else {
            return Ok(());
        };
        self.acknowledged += 1;
        let is_its =
            |it: &&usize| (self.histories[**it].site, self.histories[**it].cluster) == client;
        match stored.iter().rfind(is_its) {
            Some(history) => _ = self.histories[*history].required.insert(id, entry),
            None if stored.is_empty() => {
                return Err((
                    Rule::NothingLost,
                    format!("message {id} has a receipt, and was never stored"),
                ));
            }
            None => {
                return Err((
                    Rule::Isolation,
                    format!("message {id}, sent to {:?}, is stored elsewhere", client.0),
                ));
            }
        }
        Ok(())
    }

    fn begin(&mut self, site: Site, identity: &Identity, now_us: u64) -> usize {
        let (required, claims, leaders, applied) = Default::default();
        let (cluster, committed) =
            (identity.cluster, (LogIndex::ZERO, Membership::founding(identity.members.clone())));
        let history = History {
            site,
            cluster,
            begun_us: now_us,
            required,
            committed,
            claims,
            leaders,
            applied,
        };
        self.histories.push(history);
        self.histories.len() - 1
    }

    /// The history of the copies that were just taken for staging. Nothing is required of them.
    pub(super) fn on_copy(&mut self, original: usize, now_us: u64) -> usize {
        let (required, leaders, applied) = Default::default();
        let (site, original) = (Site::Staging, self.histories[original].clone());
        let committed = (LogIndex::ZERO, original.committed.1.clone());
        self.histories.push(History {
            site,
            begun_us: now_us,
            required,
            committed,
            leaders,
            applied,
            ..original
        });
        self.histories.len() - 1
    }

    /// The history of a node that has bootstrapped or joined, in a process that began at `began_us`.
    pub(super) fn on_admission(
        &mut self,
        sites: &Sites,
        machine: u64,
        identity: &Identity,
        [began_us, now_us]: [u64; 2],
    ) -> Verdict<usize> {
        let (site, volume) = (Site::of(machine), &sites.machine(machine).volume);
        let found = self.histories.iter().rposition(|it| {
            it.cluster == identity.cluster
                && match identity.is_founder() {
                    true => it.site == site && it.begun_us >= volume.emptied_us,
                    false => it.claims.contains(&volume.claim),
                }
        });
        let had_data = |other: &u64| {
            let other = sites.machine(*other);
            other.attached_us < began_us
                && (other.volume.member.is_some() || !other.volume.copies.is_empty())
        };
        match found {
            Some(history) if self.histories[history].site == site => Ok(history),
            None if identity.is_founder() && !site.machines().any(|it| had_data(&it)) => {
                Ok(self.begin(site, identity, now_us))
            }
            None if identity.is_founder() => Err((
                Rule::NothingLost,
                format!("n{machine} has bootstrapped beside a volume with data"),
            )),
            _ => {
                Err((Rule::Isolation, format!("n{machine} has joined the cluster of another site")))
            }
        }
    }

    /// The history that was restored from `source`. It has to have what the best intact copy beside that one had.
    pub(super) fn on_restore(
        &mut self,
        sites: &Sites,
        (machine, source): (u64, Member),
        identity: &Identity,
        [began_us, now_us]: [u64; 2],
    ) -> usize {
        let site = Site::of(machine);
        let offered =
            site.machines().map(|it| sites.machine(it)).filter(|it| it.attached_us <= began_us);
        let copies = offered
            .flat_map(|it| &it.volume.copies)
            .filter(|it| it.member.history == source.history);
        let intact_up_to = copies.map(|it| it.member.intact_up_to).max().unwrap_or_default();
        let mut required = self.histories[source.history].required.clone();
        required.retain(|_, entry| *entry <= intact_up_to);
        let history = self.begin(site, identity, now_us);
        self.histories[history].required = required;
        history
    }

    /// A process that began at `began_us` has ended with an error. A voter must not, while its quorum is at hand.
    pub(super) fn on_failure(
        &self,
        sites: &Sites,
        machine: u64,
        began_us: u64,
        error: &str,
    ) -> Verdict {
        let Some(own) = sites.member(machine).filter(|it| it.has_log && !it.is_new_copy) else {
            return Ok(());
        };
        let is_at_hand = |node| {
            Site::of(machine).machines().any(|it| {
                // One that waits for its supervisor cannot be found, however good its volume is.
                let peer = sites.machine(it);
                let is_up = it == machine || !peer.has_failed && peer.restarted_us <= began_us;
                is_up
                    && peer.attached_us <= began_us
                    && sites
                        .member(it)
                        .is_some_and(|it| (it.history, it.node) == (own.history, node))
            })
        };
        let membership = self.membership(own.history);
        if membership.is_voter(own.node) && has_quorum(membership, is_at_hand) {
            return Err((
                Rule::Recovery,
                format!("n{machine} has stopped beside its quorum: {error}"),
            ));
        }
        Ok(())
    }
}

impl History {
    fn on_event(&mut self, node: NodeId, event: &Event) -> Verdict {
        match event {
            Event::Role { role: RoleName::Leader, term, .. } => {
                match self.leaders.insert(*term, node) {
                    Some(other) if other != node => {
                        Err((Rule::OneLeader, format!("nodes {other} and {node} lead term {term}")))
                    }
                    _ => Ok(()),
                }
            }
            Event::Applied { index, term, hlc } => match self.applied.insert(*index, (*term, *hlc))
            {
                Some(other) if other != (*term, *hlc) => Err((
                    Rule::CommittedStays,
                    format!("node {node} has applied another entry {index}"),
                )),
                _ => Ok(()),
            },
            Event::Lost { index } => {
                Err((Rule::NothingLost, format!("entry {index} is missing on all members")))
            }
            Event::Membership { membership, .. } => {
                self.claims.extend(membership.members().iter().filter_map(|it| it.claim));
                let is_elsewhere =
                    |it: &String| Site::Staging.machines().any(|at| address(at) == *it);
                let mut addresses = membership.members().iter().map(|it| &it.address);
                match self.site == Site::Production && addresses.any(is_elsewhere) {
                    true => Err((Rule::Isolation, "production has a member at staging".to_owned())),
                    false => Ok(()),
                }
            }
            _ => Ok(()),
        }
    }
}

/// Reports one process to the checker.
pub(super) struct PodObserver {
    pub(super) deployment: Deployment,
    pub(super) machine: u64,
    pub(super) member: Member,
    /// The last entry that it has reported.
    pub(super) applied: LogIndex,
}

impl Observer for PodObserver {
    fn on_output(&mut self, _: Now, output: &Output<Reply>) {
        let (Output::Event(event), Member { history, node, .. }) = (output, self.member) else {
            return;
        };
        let result = self.deployment.lock().checker.histories[history].on_event(node, event);
        let mut world = self.deployment.cluster.shared.lock();
        world.hash_event(kind::OTHER, self.machine, [node.0, history as u64]);
        world.trace_step(Party::Node(self.machine), || format::event(event, false));
        drop(world);
        self.deployment.report(result);
    }

    fn on_turn(&mut self, _: Now, replica: &Replica<Queues>) {
        let (now_us, raft, number) =
            (self.deployment.now_us(), replica.raft(), self.member.history);
        let State { sites, checker, .. } = &mut *self.deployment.lock();
        if std::mem::replace(&mut self.applied, replica.applied_index()) != self.applied {
            for (id, stored) in &mut checker.calls {
                let query = Query::Get { queue: QUEUE.to_owned(), id: *id }.encode();
                if !matches!(replica.machine().query(&query), Reply::Got(None)) {
                    stored.insert(number);
                }
            }
        }
        let (history, committed) =
            (&mut checker.histories[number], raft.membership_at(raft.commit_index()));
        if committed.0 > history.committed.0 {
            history.committed = committed.clone();
        }
        let machine = sites.machine_mut(self.machine);
        machine.led_us = raft.is_leader().then_some(now_us);
        let member = machine.volume.member.as_mut().expect("a node runs on it");
        let reached = raft.commit_index().min(raft.durable_index());
        member.intact_up_to = if raft.is_fit() { reached } else { LogIndex::ZERO };
        (member.has_log, member.is_new_copy) = (raft.durable_index() > LogIndex::ZERO, false);
    }
}
