//! The reference copy: the result of applying the committed log once and in order.
//!
//! Owns a state machine that is never restarted or restored, and its replies. Every other copy and every answer is
//! compared with it. Knows nothing of nodes. Next: `subject` feeds it.

use super::application::ReplyFormat;
use crate::checkers::oracle::{Rule, Violation};
use crate::history::CommittedEntry;
use engine::agreement::{Agreement, LEVEL_DELIVERY_CONTRACT, LEVEL_TIMELINE};
use engine::engine::{apply_leader_command, relocate_bodies};
use engine::hlc::Hlc;
use engine::ids::{LogIndex, Sequence, SessionId};
use engine::limits::Limits;
use engine::record::EntryKind;
use engine::session::block::{Block, BlockKind};
use engine::session::{Sessions, Verdict, block};
use engine::state_machine::unstable::Capabilities;
use engine::state_machine::{CommandContext, StateMachine};
use engine::timekeeping::Timeline;
use std::collections::BTreeMap;

/// A query that a client waits for.
struct Read<R> {
    query: Vec<u8>,
    /// The query in words.
    words: String,
    /// The last entry that any node had applied when the query was invoked.
    since: LogIndex,
    /// The expected reply after the entry `since`, and after each later entry.
    replies: Vec<R>,
}

/// A command that has taken effect, with its session and its reply.
pub(super) type AppliedCommand<R> = (SessionId, Vec<u8>, R);

/// The reference copy of the user's state machine: it applies the committed log once, and no fault affects it.
pub(super) struct Reference<S: StateMachine> {
    pub(super) machine: S,
    format: ReplyFormat<S::Reply>,
    sessions: Sessions<S::Reply>,
    applied: LogIndex,
    /// The timestamp of the last applied entry.
    stamp: Hlc,
    /// The cluster's feature level and replicated settings after the last applied entry.
    agreement: Option<Agreement>,
    timeline: Timeline,
    /// The reply to every command that took effect.
    replies: BTreeMap<(SessionId, Sequence), S::Reply>,
    /// The commands of the last entry.
    pub(super) last_commands: Vec<AppliedCommand<S::Reply>>,
    /// The pending query of each client, which has at most one.
    reads: BTreeMap<u64, Read<S::Reply>>,
}

impl<S: StateMachine> Reference<S> {
    pub(super) fn new(machine: S, format: ReplyFormat<S::Reply>, limits: &Limits) -> Self {
        Self {
            machine,
            format,
            sessions: Sessions::new(limits),
            applied: LogIndex::ZERO,
            stamp: Hlc::ZERO,
            agreement: None,
            timeline: Timeline::default(),
            replies: BTreeMap::new(),
            last_commands: Vec::new(),
            reads: BTreeMap::new(),
        }
    }

    /// The index of the last entry that any node has reported as applied.
    pub(super) fn applied(&self) -> LogIndex {
        self.applied
    }

    /// The version of the machine that the members agree on.
    pub(super) fn version(&self) -> u8 {
        self.agreement.map_or(1, |it| it.machine_version)
    }

    /// The reference state's digest; every node must have the same digest at this applied index.
    pub(super) fn digest(&self) -> u64 {
        self.machine.digest()
    }

    /// Applies the next committed entry.
    pub(super) fn apply(&mut self, entry: &CommittedEntry) {
        assert_eq!(entry.index, self.applied.next());
        self.last_commands.clear();
        self.record_entry_time(entry);
        self.machine.advance(entry.index, entry.stamp);
        let window_millis = self.agreement.map_or(0, |it| it.settings.dedup_window_millis);
        self.sessions.advance(self.timeline.retry_time(entry.stamp, window_millis));
        self.machine.note_sessions(self.sessions.state_bytes());
        let context = CommandContext {
            term: entry.term,
            index: entry.index,
            log_time: entry.stamp,
            offset: 0,
        };
        match entry.kind {
            EntryKind::Commands => {
                for block in block::in_payload(&entry.payload) {
                    let (start, block) = block.expect("a node has applied it");
                    self.apply_block(entry, start, &block);
                }
            }
            EntryKind::Control => {
                apply_leader_command(&mut self.machine, context, &entry.payload)
                    .expect("a node has applied it");
                if let Some(agreement) = entry.agreement() {
                    self.agreement = Some(agreement);
                    self.sessions.limit(&agreement.settings);
                    if agreement.level >= LEVEL_DELIVERY_CONTRACT {
                        self.sessions.weigh_replies_with(self.machine.reply_weigher());
                    }
                    self.machine.agree(entry.index, &agreement);
                }
            }
            EntryKind::Noop | EntryKind::Tick | EntryKind::Membership => {}
            EntryKind::Relocation => {
                relocate_bodies(&mut self.machine, context, &entry.payload)
                    .expect("a node has applied it");
            }
        }
        self.applied = entry.index;
        for read in self.reads.values_mut() {
            read.replies.push(answer(&self.machine, &read.query));
        }
    }

    fn record_entry_time(&mut self, entry: &CommittedEntry) {
        let from = core::mem::replace(&mut self.stamp, entry.stamp);
        let Some(agreement) = self.agreement.filter(|it| it.level >= LEVEL_TIMELINE) else {
            return;
        };
        let change = entry.time_change();
        if change.is_none() && entry.kind != EntryKind::Noop {
            return;
        }
        let is_outage = self.timeline.apply(change, (from, entry.stamp), &agreement);
        self.machine.note_timeline(&self.timeline);
        if is_outage {
            self.machine.note_outage(entry.index, entry.stamp);
        }
    }

    fn apply_block(&mut self, entry: &CommittedEntry, start: usize, block: &Block<'_>) {
        match block.kind {
            BlockKind::OpenSession => {
                let level = self.agreement.map_or(0, |it| it.level);
                self.sessions.open_of(block.owner(), entry.stamp, level);
            }
            BlockKind::CloseSession => drop(self.sessions.close(block.session)),
            BlockKind::Commands => {
                let session = self.sessions.touch(block.session, block.acked_below, entry.stamp);
                let Some(session) = session else { return };
                for (sequence, (offset, command)) in
                    (block.first_sequence.0..).zip(block.commands())
                {
                    let sequence = Sequence(sequence);
                    // Skip duplicates and commands that follow a gap in their session's sequence numbers.
                    if session.check(sequence) != Verdict::Apply {
                        continue;
                    }
                    let context = CommandContext {
                        term: entry.term,
                        index: entry.index,
                        log_time: entry.stamp,
                        offset: u32::try_from(start + offset).expect("bounded by the record"),
                    };
                    let mut reply = self.machine.apply(context, command);
                    session.record(sequence, reply.clone());
                    S::tell(&mut reply);
                    self.last_commands.push((block.session, command.to_vec(), reply.clone()));
                    self.replies.insert((block.session, sequence), reply);
                }
                self.sessions.update_reply_total();
            }
        }
    }

    /// Registers a client's new query.
    pub(super) fn expect_read(&mut self, client: u64, query: &[u8], words: String) {
        let (query, replies) = (query.to_vec(), vec![answer(&self.machine, query)]);
        self.reads.insert(client, Read { query, words, since: self.applied, replies });
    }

    /// Checks the answer to a client's query, which reflects the state after entry `at`.
    ///
    /// # Errors
    /// [`Rule::Linearizability`].
    pub(super) fn check_read(
        &mut self,
        now_us: u64,
        client: u64,
        at: LogIndex,
        reply: &S::Reply,
    ) -> Result<(), Violation> {
        let ReplyFormat { is_same, describe } = self.format;
        let read = self.reads.remove(&client).expect("the query was registered");
        let place = at.0.checked_sub(read.since.0).and_then(|place| usize::try_from(place).ok());
        let explanation = match place.and_then(|place| read.replies.get(place)) {
            Some(expected) if is_same(expected, reply) => return Ok(()),
            Some(expected) => format!(
                "client {client} asked {} and was told {}, true after entry {at}; the log \
                 gives {} there",
                read.words,
                describe(reply),
                describe(expected)
            ),
            None => format!(
                "client {client} was told what was true after entry {at}, and entry {} was committed \
                 when it asked",
                read.since
            ),
        };
        Err(Violation::new(Rule::Linearizability, now_us, explanation))
    }

    /// Checks the reply that a client got to a command.
    ///
    /// # Errors
    /// [`Rule::NothingLost`] or [`Rule::Linearizability`].
    pub(super) fn check_reply(
        &self,
        now_us: u64,
        session: SessionId,
        sequence: Sequence,
        reply: &S::Reply,
    ) -> Result<(), Violation> {
        let ReplyFormat { is_same, describe } = self.format;
        let (rule, right) = match self.replies.get(&(session, sequence)) {
            Some(expected) if is_same(expected, reply) => return Ok(()),
            Some(expected) => {
                (Rule::Linearizability, format!("the log gives {}", describe(expected)))
            }
            None => (Rule::NothingLost, "it is not in the log".to_owned()),
        };
        let reply = describe(reply);
        let explanation =
            format!("command {sequence} of session {session} was answered with {reply}; {right}");
        Err(Violation::new(rule, now_us, explanation))
    }
}

/// The reply to a query, as a client gets it.
fn answer<S: StateMachine>(machine: &S, query: &[u8]) -> S::Reply {
    let mut reply = machine.query(query);
    S::tell(&mut reply);
    reply
}
