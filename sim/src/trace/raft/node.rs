//! Translates each input of one replica into the actions that explain its outputs and its new state.
//!
//! It picks the action that the node seems to have taken. Whether that was allowed is for the specification to say.

use super::values::{self, Configs, SpecBody, SpecMessage, position};
use super::{RaftTrace, Shared};
use crate::hardware::flushes::{Flush, Flushes};
use crate::scenario::{CLUSTER, GROUP};
use engine::ids::{LogIndex, NodeId, Term};
use engine::raft::{AppendOutcome, Body, LogPosition, Message, Raft, RoleName};
use engine::replica::Replica;
use engine::replica::driver::{Input, Output, Packet};
use engine::state_machine::StateMachine;
use engine::storage::format::Owner;
use engine::time::Now;
use engine::wire::peer::PeerMessage;
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// The visible state of a node.
#[derive(Clone, Copy, PartialEq, Default, Debug)]
struct View {
    term: Term,
    vote: NodeId,
    is_candidate: bool,
    is_leader: bool,
    last: LogPosition,
    commit: LogIndex,
    base: LogIndex,
    snapshot: LogPosition,
    vouched: LogPosition,
    uncertain: Option<LogPosition>,
    voters_learned_at: Option<LogPosition>,
}

impl View {
    fn of(raft: &Raft) -> Self {
        Self {
            term: raft.term(),
            vote: raft.voted_for().unwrap_or(NodeId::ZERO),
            is_candidate: raft.role() == RoleName::Candidate,
            is_leader: raft.is_leader(),
            last: entry_at(raft, raft.last_index()),
            commit: raft.commit_index(),
            base: raft.base().index,
            snapshot: raft.snapshot().map(|meta| meta.last).unwrap_or_default(),
            vouched: raft.vouched(),
            uncertain: raft.uncertain_end(),
            voters_learned_at: raft.voters_learned_at(),
        }
    }
}

fn entry_at(raft: &Raft, index: LogIndex) -> LogPosition {
    LogPosition { term: raft.term_at(index).unwrap_or_default(), index }
}

fn flush_call(node: NodeId, Flush { header, written, .. }: &Flush) -> Value {
    let (term, vote) = (header.hard_state.term.0, header.hard_state.voted_for.map_or(0, |it| it.0));
    let written = Vec::from_iter(written.map(position));
    json!(["flush", node.0, term, vote, header.entries.end().previous().0, written])
}

/// Writes one node's part of the Raft trace, across its restarts.
#[derive(Debug)]
pub(crate) struct NodeTracer {
    trace: RaftTrace,
    view: View,
    /// The messages that wait for the disk.
    withheld: Vec<SpecMessage>,
    flushes: Flushes,
    /// The calls for the last message of each peer, and for the last other input, since the view changed. Repeating
    /// them, as idle heartbeats do, would change nothing.
    last_calls: BTreeMap<Option<NodeId>, Vec<Value>>,
    may_forget: bool,
}

impl NodeTracer {
    pub(crate) fn new(trace: RaftTrace) -> Self {
        Self {
            trace,
            view: View::default(),
            withheld: Vec::new(),
            flushes: Flushes::default(),
            last_calls: BTreeMap::new(),
            may_forget: false,
        }
    }

    /// An injected fault may make this node lose data without noticing.
    pub(crate) fn allow_forgetting(&mut self) {
        self.may_forget = true;
    }

    /// The node has opened its disk.
    pub(crate) fn on_started(&mut self, raft: &Raft) {
        let view = View::of(raft);
        *self = Self { view, may_forget: self.may_forget, ..Self::new(self.trace.clone()) };
        let shared = &mut *self.trace.lock();
        let base = view.commit.min(view.last.index);
        let entries = (base.0 + 1..=view.last.index.0).map(|index| entry_at(raft, LogIndex(index)));
        let vouched = Some(view.vouched.max(view.snapshot)).filter(|it| *it > view.last);
        let found = json!({
            "term": view.term.0,
            "vote": view.vote.0,
            "base": position(entry_at(raft, base)),
            "entries": shared.configs.entries(entries),
            "vouched": position(vouched.unwrap_or_default()),
            "uncertain": position(view.uncertain.unwrap_or_default()),
            "reconfigured": position(raft.lost_reconfiguration().unwrap_or_default()),
            "commit": view.commit.0,
        });
        let action = if self.may_forget { "recoverUnchecked" } else { "recover" };
        (shared.lines)(&json!([action, raft.node().0, found]).to_string());
    }

    /// [`Replica::handle`], traced.
    pub(crate) fn handle<S: StateMachine>(
        &mut self,
        replica: &mut Replica<S>,
        now: Now,
        input: Input,
        outputs: &mut Vec<Output<S::Reply>>,
    ) {
        let (mut received, mut calls) = (None, Vec::new());
        match &input {
            Input::Packet { from, packet: Packet { message: PeerMessage::Raft(message), .. } } => {
                received = Some((*from, message.clone()));
            }
            Input::Disk(done) => {
                let node = replica.raft().node();
                calls.extend(self.flushes.on_done(done).map(|it| flush_call(node, &it)));
            }
            _ => {}
        }
        let first = outputs.len();
        replica.handle(now, input, outputs);
        let mut sent = Vec::new();
        for output in &outputs[first..] {
            match output {
                Output::Send { to, packet: Packet { message: PeerMessage::Raft(message), .. } } => {
                    sent.push((*to, message));
                }
                Output::Disk(job) => self
                    .flushes
                    .on_submitted(&Owner::new(CLUSTER, GROUP, replica.raft().node()), job),
                _ => {}
            }
        }
        self.on_handled(replica.raft(), received.as_ref(), &sent, calls);
    }

    fn on_handled(
        &mut self,
        raft: &Raft,
        received: Option<&(NodeId, Message)>,
        sent: &[(NodeId, &Message)],
        calls: Vec<Value>,
    ) {
        let Shared { lines, configs, has_read_leases } = &mut *self.trace.lock();
        let (before, after) = (std::mem::replace(&mut self.view, View::of(raft)), self.view);
        let withheld = Vec::from_iter(raft.withheld_messages());
        let has_reads = !*has_read_leases;
        let translate = |messages: &[(NodeId, &Message)]| {
            Vec::from_iter(
                messages
                    .iter()
                    .filter_map(|(to, it)| SpecMessage::of(raft.node(), *to, it, has_reads)),
            )
        };
        let mut step = Step { raft, n: raft.node().0, before, after, configs, has_reads, calls };
        let wants_snapshot = sent.iter().chain(&withheld).any(|(_, it)| {
            matches!(
                it.body,
                Body::AppendResponse { outcome: AppendOutcome::WantsSnapshot { .. }, .. }
            )
        });
        let received_as =
            received.and_then(|(from, it)| SpecMessage::of(*from, raft.node(), it, has_reads));
        let (sent, withheld) = (translate(sent), translate(&withheld));
        let mut outbox = std::mem::replace(&mut self.withheld, withheld);

        // A sole voter wins its pre-vote in the same turn in which it reports to others.
        let is_report = |it: &&SpecMessage| matches!(it.body, SpecBody::PreVoteRequest(_));
        for message in sent.iter().chain(&self.withheld).filter(is_report) {
            step.post(&mut outbox, message, None);
        }
        if let Some((from, message)) = received {
            step.receive_term(message, received_as.as_ref());
            step.receive_read(*from, message);
        } else {
            step.repair_log();
        }
        received_as.iter().for_each(|it| step.receive(it, wants_snapshot));
        step.change_role(received_as.as_ref());
        step.append_and_commit();
        for (at, message) in sent.iter().enumerate() {
            if !sent[..at].contains(message) {
                step.post(&mut outbox, message, received_as.as_ref());
                outbox.retain(|it| it != message);
                step.calls.push(json!(["transmit", message.to_json(step.configs)]));
            }
        }
        self.withheld.iter().for_each(|it| step.post(&mut outbox, it, received_as.as_ref()));
        let calls = step.finish();

        if before != after {
            self.last_calls.clear();
        }
        let source = received.map(|(from, _)| *from);
        if !calls.is_empty() && self.last_calls.get(&source) != Some(&calls) {
            calls.iter().for_each(|call| lines(&call.to_string()));
            if before == after {
                self.last_calls.insert(source, calls);
            }
        }
    }
}

/// The calls for one input of node `n`.
struct Step<'a> {
    raft: &'a Raft,
    n: u64,
    before: View,
    after: View,
    configs: &'a mut Configs,
    has_reads: bool,
    calls: Vec<Value>,
}

impl Step<'_> {
    fn has_campaigned(&self) -> bool {
        self.after.is_candidate && self.after.term > self.before.term
    }

    fn has_led(&self) -> bool {
        self.after.is_leader || self.before.is_leader && self.after.term == self.before.term
    }

    fn receive_term(&mut self, message: &Message, received: Option<&SpecMessage>) {
        let n = self.n;
        if let Some(SpecMessage { src, term, body: SpecBody::PreVoteRequest(last), .. }) = received
            && self.before.uncertain.is_some_and(|end| *term > end.term.0 + 1)
        {
            self.calls.push(json!(["noteReport", n, src, term, position(*last)]));
        }
        if self.after.term > self.before.term && !self.has_campaigned() {
            let is_pre_vote = received.is_some_and(|it| {
                matches!(it.body, SpecBody::PreVoteRequest(_) | SpecBody::PreVote)
            });
            self.calls.push(if message.term == self.after.term && !is_pre_vote {
                json!(["adoptTerm", n, message.term.0])
            } else {
                json!(["leaveUncertainTerm", n])
            });
        }
    }

    /// Without a Raft message, only a repair changes the log of a follower.
    fn repair_log(&mut self) {
        let (n, before, after) = (self.n, self.before, self.after);
        if let Some(end) =
            after.voters_learned_at.filter(|it| Some(*it) != before.voters_learned_at)
        {
            self.calls.push(json!(["learnVoters", n, position(end)]));
        }
        if self.has_led() || after.last == before.last {
            return;
        }
        if after.term > before.term {
            self.calls.push(json!(["adoptTerm", n, after.term.0]));
        }
        let kept = before.commit.min(before.last.index);
        let entries = (kept.0 + 1..=after.last.index.0).map(|it| entry_at(self.raft, LogIndex(it)));
        self.calls.push(json!(["repairAfter", n, kept.0, self.configs.entries(entries)]));
    }

    fn receive_read(&mut self, from: NodeId, message: &Message) {
        if let Body::ReadRequest { id } = message.body
            && self.has_reads
            && self.has_led()
        {
            self.calls.push(json!(["receiveRead", self.n, values::read_id(from, id)]));
        }
    }

    fn receive(&mut self, message: &SpecMessage, wants_snapshot: bool) {
        let (n, before, after) = (self.n, self.before, self.after);
        let SpecMessage { src, term, ref body, .. } = *message;
        let value = body.to_json(self.configs).1;
        let has = |it: LogPosition| self.raft.term_at(it.index) == Some(it.term);
        let call = match *body {
            SpecBody::PreVote if term == before.term.0 + 1 => json!(["countPreVote", n, src, term]),
            _ if term != after.term.0 => return,
            SpecBody::Vote => json!(["countVote", n, src, term]),
            SpecBody::Ack { .. } if self.has_led() => json!(["countAck", n, src, term, value]),
            SpecBody::Append { previous, ref entries, round, .. } => {
                let end = *entries.last().unwrap_or(&previous);
                if after.last != before.last
                    || !wants_snapshot && (has(end) || end.index < after.base)
                {
                    json!(["acceptEntries", n, term, value])
                } else {
                    json!(["hearLeader", n, term, round])
                }
            }
            SpecBody::Snapshot { last, round, .. } => {
                if (after.last, after.base, after.snapshot)
                    != (before.last, before.base, before.snapshot)
                {
                    json!(["installSnapshot", n, term, value])
                } else if has(last) && (!wants_snapshot || after.commit > before.commit) {
                    json!(["skipSnapshot", n, term, value])
                } else {
                    json!(["hearLeader", n, term, round])
                }
            }
            _ => return,
        };
        self.calls.push(call);
    }

    fn change_role(&mut self, received: Option<&SpecMessage>) {
        let (n, before, after) = (self.n, self.before, self.after);
        let has_voted_for_itself =
            after.vote.0 == n && (before.vote, before.term) != (after.vote, after.term);
        if self.has_campaigned() {
            self.calls.push(match received {
                Some(SpecMessage { term, body: SpecBody::TimeoutNow, .. }) => {
                    json!(["takeOver", n, term])
                }
                _ => json!(["winPreVote", n]),
            });
        } else if after.vouched > before.vouched || has_voted_for_itself {
            self.calls.push(json!(["vouchFor", n, position(after.vouched)]));
        }
        if after.is_leader && !before.is_leader {
            self.calls.push(json!(["becomeLeader", n]));
        }
    }

    fn append_and_commit(&mut self) {
        if !self.has_led() {
            return;
        }
        let mut previous = self.before.last;
        for index in previous.index.0 + 1..=self.after.last.index.0 {
            let record = self.raft.cached(LogIndex(index)).expect("it is not durable yet");
            let config = self.configs.append(previous, record);
            self.calls.push(json!([
                "propose",
                self.n,
                values::set(&config.incoming),
                values::set(&config.outgoing)
            ]));
            previous = values::position_of(record);
        }
        if self.after.commit > self.before.commit {
            self.calls.push(json!(["advanceCommit", self.n, self.after.commit.0]));
        }
    }

    /// The action that puts `message` into the outbox, unless it is there.
    fn post(
        &mut self,
        outbox: &mut Vec<SpecMessage>,
        message: &SpecMessage,
        received: Option<&SpecMessage>,
    ) {
        if outbox.contains(message) {
            return;
        }
        outbox.push(message.clone());
        let (n, SpecMessage { dst, term, .. }) = (self.n, message);
        self.calls.push(match (&message.body, received.map(|it| &it.body)) {
            (SpecBody::PreVoteRequest(_), _) => json!(["requestPreVote", n, dst]),
            (SpecBody::PreVote, Some(SpecBody::PreVoteRequest(last))) => {
                json!(["grantPreVote", n, dst, term, position(*last)])
            }
            (SpecBody::VoteRequest(_), _) => json!(["requestVote", n, dst]),
            (SpecBody::Vote, Some(SpecBody::VoteRequest(last))) => {
                json!(["grantVote", n, dst, term, position(*last)])
            }
            // No action grants what nobody has asked for, so its transmission is rejected.
            (SpecBody::PreVote | SpecBody::Vote, _) => json!(["stutter"]),
            (SpecBody::Append { previous, entries, round, .. }, _) => {
                json!(["sendEntries", n, dst, previous.index.0, entries.len(), round])
            }
            (SpecBody::Snapshot { base, last, round }, _) => {
                json!(["sendSnapshot", n, dst, base.index.0, last.index.0, round])
            }
            (body @ SpecBody::Ack { .. }, _) => {
                json!(["acknowledge", n, dst, body.to_json(self.configs).1])
            }
            (SpecBody::TimeoutNow, _) => json!(["sendTimeoutNow", n, dst]),
            (SpecBody::ReadIndex { id, index }, _) => json!(["answerRead", n, dst, id, index]),
        });
    }

    fn finish(mut self) -> Vec<Value> {
        let View { term, vote, is_leader, last, commit, .. } = self.after;
        if self.has_led() && !is_leader {
            self.calls.push(json!(["stepDown", self.n]));
        }
        if self.before != self.after {
            self.calls.push(json!([
                "observe",
                self.n,
                term.0,
                vote.0,
                is_leader,
                position(last),
                commit.0
            ]));
        }
        self.calls
    }
}
