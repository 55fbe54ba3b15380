//! The bare Raft core, for a program with its own storage, transport and loop. The guide is docs/guide/raft-core.md.
//!
//! A [`Core`] is one member of one group. It wraps [`raft`](crate::raft), and owns every rule about the order of calls:
//! its methods may be called at any time, and each [`Action`] of [`Core::poll`] is safe to perform at once. It performs no
//! I/O, reads no clock and needs no entropy. The newest snapshot, and the log since the one before, stay in memory, so
//! the store is read only at a start.
//!
//! Next: `action` for what a driver does, `journal` for what it stores, `message` for what it sends, and [`ports`] for a
//! driver that the test kit can run.

mod action;
mod applier;
mod config;
mod entry;
mod error;
mod journal;
#[cfg(feature = "kit")]
pub mod kit;
mod message;
mod outbox;
pub mod ports;
mod proposals;

pub use crate::ids::{ClusterId, GroupId, LogIndex, NodeId, Term, Token};
pub use crate::raft::{ChangeError, Membership, TransferError};
pub use crate::time::Micros;
pub use action::{Action, MemberChange, Outcome, SnapshotRequest, Status};
pub use config::Config;
pub use error::{Misdirected, OpenError, Refused, Stopped};
pub use journal::Write;
pub use message::Message;

use crate::limits;
use crate::raft::{Change, ChangeRequest, Leave, Output, Planned, Raft, RoleName};
use crate::raft::{Snapshot, SnapshotMeta};
use crate::record::EntryKind;
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use applier::{Applier, Next};
use bytes::Bytes;
use journal::{Journal, Lineage, Stored};
use message::{Address, Envelope};
use outbox::Outbox;
use proposals::Proposals;
use xxhash_rust::xxh3::xxh3_64;

/// One member of a Raft group. Give it inputs, and then [`poll`](Self::poll) it until it returns `None`.
#[derive(Debug)]
pub struct Core {
    raft: Raft,
    address: Address,
    journal: Journal,
    proposals: Proposals,
    applier: Applier,
    /// The state in Raft's newest snapshot.
    snapshot: Bytes,
    outbox: Outbox,
    torn_bytes: usize,
    /// Failures of requests.
    notices: VecDeque<Action<'static>>,
    /// Reads that have not been answered.
    read_count: usize,
    /// The term in which this member leads.
    led_term: Option<Term>,
    /// When Raft needs its next turn; zero after an input that calls for one.
    turn_at: Micros,
    /// Whether the last call was a poll that found nothing to do.
    is_idle: bool,
    stopped: Option<Stopped>,
}

impl Core {
    /// Starts a member from all that its store holds, which is nothing at the first start. The state machine must be in
    /// its initial state. A torn last write is dropped.
    ///
    /// # Errors
    /// The configuration is invalid, or the store is corrupt or another member's.
    pub fn open(config: &Config, stored: impl Into<Bytes>, now: Micros) -> Result<Self, OpenError> {
        config.validate()?;
        let address = Address { cluster: config.cluster, group: config.group, node: config.node };
        let stored = Stored::replay(address, &stored.into())?;
        let new = || Lineage::new(Membership::founding(config.initial.clone()));
        let journal = Journal::new(address, stored.lineage.clone().unwrap_or_else(new), &stored);
        let Lineage { initial, forgotten, .. } = journal.lineage().clone();
        // Read ids come from the seed, and must differ from those of every earlier incarnation that has sent a message.
        // Each of those has made its number durable first: see `has_started`.
        let settings = config.settings(initial, journal.incarnation());
        let mut raft = Raft::new(settings, &stored.recovered(), now);
        raft.fill_cache(stored.records);
        let snapshot = stored.snapshot.map(|it| it.bytes).unwrap_or_default();
        Ok(Self {
            applier: Applier::new(&raft, config.snapshot_log_bytes, journal.incarnation()),
            proposals: Proposals::new(address, config.uncommitted_bytes_max),
            raft,
            address,
            journal,
            snapshot,
            outbox: Outbox::default(),
            torn_bytes: stored.torn_bytes,
            notices: VecDeque::new(),
            read_count: 0,
            led_term: None,
            turn_at: Micros::ZERO,
            is_idle: false,
            stopped: forgotten.map(|index| Stopped::Forgotten { index }),
        })
    }

    /// Proposes a command. The token comes back once, in [`Action::Apply`] or [`Action::Failed`]. The commands between
    /// two polls share one log entry.
    ///
    /// # Errors
    /// This member does not lead or cannot take the command now, or it has more than 16 MiB.
    #[inline]
    pub fn propose(&mut self, token: Token, command: &[u8]) -> Result<(), Refused> {
        self.check_leads()?;
        self.proposals.push(&mut self.raft, token, command)?;
        self.wake();
        Ok(())
    }

    /// Begins a linearizable read, on any member. The token comes back once, in [`Action::Read`] or [`Action::Failed`].
    /// A follower answers only once it has caught up, however long that takes.
    ///
    /// # Errors
    /// [`Refused::Full`] if 65,536 reads are waiting.
    pub fn read(&mut self, token: Token) -> Result<(), Refused> {
        if self.read_count >= limits::WAITING_REQUESTS_MAX {
            return Err(Refused::Full);
        }
        self.read_count += 1;
        self.raft.read_here(token, &mut self.outbox.outputs);
        self.wake();
        // At most the read has failed, and handling that needs no time.
        self.take_outputs(Micros::ZERO);
        Ok(())
    }

    /// Proposes these changes as one, by joint consensus if the voters change. [`Action::Members`] reports each step that
    /// is committed. A change of leader may drop the proposal; it is safe to repeat.
    ///
    /// # Errors
    /// This member does not lead, another change is in flight, or the changes are invalid.
    pub fn change_members(&mut self, now: Micros, changes: &[MemberChange]) -> Result<(), Refused> {
        self.check_leads()?;
        if self.raft.membership().is_joint() {
            return Err(ChangeError::Pending { at: self.raft.membership_index().0 }.into());
        }
        changes.iter().try_for_each(|it| it.check(self.raft.membership()))?;
        let steps = changes.iter().map(MemberChange::step).collect();
        let request = ChangeRequest::Change(Change { steps, leave: Leave::Automatic });
        if let Planned::Append(members) = self.raft.plan_change(&request, now)? {
            let joining = members.members().iter().filter(|it| it.is_joining).count();
            let adds_voter = changes.iter().any(|it| matches!(it, MemberChange::AddVoter(_)));
            if adds_voter && members.incoming().len() + joining > limits::VOTERS_MAX {
                return Err(Refused::Impossible("a group has at most 7 voters; remove one first"));
            }
            self.proposals.append(&mut self.raft, EntryKind::Membership, &members.encode());
            self.wake();
        }
        Ok(())
    }

    /// Transfers leadership to `to`, or else to the best voter. Proposals are refused until there is a new leader, or
    /// until [`Action::TransferFailed`].
    ///
    /// # Errors
    /// This member does not lead or is transferring already, or the target cannot lead.
    pub fn transfer(&mut self, now: Micros, to: Option<NodeId>) -> Result<(), Refused> {
        self.check_leads()?;
        self.raft.transfer(to, now, &mut self.outbox.outputs)?;
        self.wake();
        self.take_outputs(now);
        Ok(())
    }

    /// Takes a message from another member. Messages may be lost, duplicated, delayed and reordered.
    ///
    /// # Errors
    /// The message is for another cluster, group or node, or its sender began with other members. It was dropped.
    #[inline]
    pub fn receive(&mut self, now: Micros, message: Message) -> Result<(), Misdirected> {
        let Envelope { to, from, origin, inner } = *message.0;
        if to != self.address {
            return Err(Misdirected::Address {
                cluster: to.cluster,
                group: to.group,
                node: to.node,
            });
        }
        match self.journal.lineage().origin {
            own if own == origin => {}
            0 => self.journal.lineage_mut().origin = origin,
            _ => return Err(Misdirected::Origin { from }),
        }
        if self.journal.has_started() && self.stopped.is_none() {
            self.raft.on_message(from, inner, now, &mut self.outbox.outputs);
            if let Some(entry) = self.raft.conflicting_entry() {
                self.stopped.get_or_insert(Stopped::Conflict { leader: from, index: entry.index });
            }
            self.take_outputs(now);
            self.wake_if(!self.raft.is_steady_leader());
        }
        Ok(())
    }

    /// Reports that a write is durable. The next one comes only after this, and has all that happened meanwhile.
    ///
    /// # Panics
    /// If the write is from another `Core`.
    #[inline]
    pub fn synced(&mut self, now: Micros, write: Write) {
        let io = self.journal.on_synced(write);
        self.raft.on_persisted(io, now, &mut self.outbox.outputs);
        self.take_outputs(now);
        // A follower only acknowledges, which takes no turn.
        self.wake_if(self.raft.role() != RoleName::Follower && !self.raft.is_steady_leader());
    }

    /// Asks for an [`Action::Snapshot`] as soon as the state is newer than the last snapshot.
    pub fn compact(&mut self) {
        self.applier.want_snapshot(self.raft.commit_index());
        self.is_idle = false;
    }

    /// Answers an [`Action::Snapshot`] with the state as of that action, at once or later. The log is then compacted.
    ///
    /// # Panics
    /// If the request is from another `Core`.
    pub fn save_snapshot(&mut self, request: SnapshotRequest, state: impl Into<Bytes>) {
        assert_eq!(request.incarnation, self.journal.incarnation(), "another core's request");
        let previous = self.raft.snapshot().map_or(LogIndex::ZERO, |meta| meta.last.index);
        if request.meta.last.index <= previous {
            return;
        }
        self.snapshot = state.into();
        let (bytes, checksum) = (self.snapshot.len() as u64, xxh3_64(&self.snapshot));
        self.raft.adopt_snapshot(SnapshotMeta { bytes, checksum, ..*request.meta });
        // A follower that lags a little should not need the snapshot.
        self.raft.purge(Some(previous));
        self.journal.want_checkpoint();
        self.wake();
    }

    /// The next thing to do. `now` is from a monotonic clock.
    ///
    /// # Errors
    /// This member must stop. Every later poll returns the same error.
    #[inline]
    pub fn poll(&mut self, now: Micros) -> Result<Option<Action<'_>>, Stopped> {
        if self.is_idle && now < self.turn_at {
            return Ok(None);
        }
        self.is_idle = false;
        if self.turn_at <= now && self.journal.has_started() {
            self.turn(now);
        }
        if let Some(stopped) = self.stopped {
            if !self.journal.is_loss_unrecorded() {
                return Err(stopped);
            }
            self.is_idle = !self.journal.has_write();
            return Ok((!self.is_idle).then(|| self.journal.take_write(&self.raft, &self.snapshot)));
        }
        // Messages and answers come first, because the driver may block on the write (thesis §10.2.1).
        if self.outbox.has_message() {
            let (node, inner) = self.outbox.take_message();
            let (from, to) = (self.address.node, Address { node, ..self.address });
            let envelope = Envelope { to, from, origin: self.journal.lineage().origin, inner };
            return Ok(Some(Action::Send(Message(Box::new(envelope)))));
        }
        if self.applier.is_within_entry() {
            let (index, command) = self.applier.take_later_command();
            let token = self.proposals.take_token(index);
            return Ok(Some(Action::Apply { index, command, token }));
        }
        Ok(match self.applier.next(&self.raft) {
            Next::Entry => {
                let (index, command) = self.applier.take_first_command(&self.raft);
                Some(Action::Apply { index, command, token: self.proposals.take_token(index) })
            }
            Next::Restore => Some(Action::Restore(&self.snapshot)),
            Next::Members => {
                let (index, members) = self.raft.membership_at(self.applier.applied());
                Some(Action::Members { index: *index, members })
            }
            Next::Read(token) => {
                self.read_count -= 1;
                Some(Action::Read(token))
            }
            Next::Snapshot(meta) => {
                let incarnation = self.journal.incarnation();
                Some(Action::Snapshot(SnapshotRequest { incarnation, meta }))
            }
            Next::Nothing if !self.notices.is_empty() => self.notices.pop_front(),
            Next::Nothing if self.journal.has_write() => {
                Some(self.journal.take_write(&self.raft, &self.snapshot))
            }
            Next::Nothing => {
                self.is_idle = true;
                None
            }
        })
    }

    /// When to poll again, if no input comes first.
    #[must_use]
    pub fn next_deadline(&self) -> Micros {
        match (self.is_idle, self.journal.has_started()) {
            (false, _) => Micros::ZERO,
            (true, false) => Micros::MAX,
            (true, true) => self.turn_at,
        }
    }

    /// This member's view of the group.
    #[must_use]
    pub fn status(&self) -> Status {
        Status {
            term: self.raft.term(),
            leader: self.raft.leader(),
            is_leader: self.raft.is_leader(),
            is_removed: self.raft.is_removed(),
            commit_index: self.raft.commit_index(),
            applied_index: self.applier.applied(),
        }
    }

    /// How many bytes [`open`](Self::open) has dropped from the end of the store. Only a power failure, or a crash amid a
    /// write, explains any; the store still has them until the first [`Action::Replace`].
    #[must_use]
    pub fn torn_bytes(&self) -> usize {
        self.torn_bytes
    }

    /// The members that messages go to, with their addresses: the newest in the log, committed or not.
    #[must_use]
    pub fn members(&self) -> &Membership {
        self.raft.membership()
    }

    #[inline]
    fn wake(&mut self) {
        self.wake_if(true);
    }

    /// After an input: the next poll has work, and begins with a turn if that is needed.
    #[inline]
    fn wake_if(&mut self, needs_turn: bool) {
        self.is_idle = false;
        if needs_turn {
            self.turn_at = Micros::ZERO;
        }
    }

    #[inline]
    fn check_leads(&self) -> Result<(), Refused> {
        if !self.raft.is_leader() {
            return Err(Refused::NotLeader { leader: self.raft.leader() });
        }
        // Thesis §3.10: the target could never catch up otherwise.
        self.raft.transferring_to().map_or(Ok(()), |to| Err(Refused::Transferring { to }))
    }

    #[inline(never)]
    fn turn(&mut self, now: Micros) {
        if self.raft.is_leader() {
            self.proposals.seal(&mut self.raft);
            if let Some(members) = self.raft.wants_membership(now) {
                self.proposals.append(&mut self.raft, EntryKind::Membership, &members.encode());
            }
        }
        self.journal.pull(&mut self.raft, now);
        self.raft.on_turn(now, &mut self.outbox.outputs);
        self.take_outputs(now);
        self.raft.trim_cache();
        self.turn_at = self.raft.next_deadline();
    }

    /// Follows every call of Raft, so that no input finds a change half handled.
    #[inline]
    fn take_outputs(&mut self, now: Micros) {
        if self.raft.is_leader().then(|| self.raft.term()) != self.led_term {
            self.on_leadership_changed();
        }
        if self.outbox.has_other() {
            self.on_other_outputs(now);
        }
    }

    #[cold]
    fn on_other_outputs(&mut self, now: Micros) {
        while let Some(output) = self.outbox.take_other() {
            self.on_output(now, output);
        }
    }

    #[cold]
    fn on_leadership_changed(&mut self) {
        if let Some(term) = self.led_term.take() {
            let is_committed =
                |index| index <= self.raft.commit_index() && self.raft.term_at(index) == Some(term);
            self.notices.extend(self.proposals.abandon(is_committed));
        }
        if self.raft.is_leader() {
            self.led_term = Some(self.raft.term());
            self.proposals.append(&mut self.raft, EntryKind::Noop, &[]);
        }
    }

    fn on_output(&mut self, now: Micros, output: Output) {
        match output {
            Output::Send { .. } => unreachable!("messages stay in the outbox"),
            Output::Persist(persist) => self.journal.push(&persist),
            Output::ReadsReady { tokens, index } => self.applier.read_after(index, tokens),
            Output::ReadsFailed { tokens } => {
                self.read_count -= tokens.len();
                let failed = |token| Action::Failed { token, outcome: Outcome::NoEffect };
                self.notices.extend(tokens.into_iter().map(failed));
            }
            Output::ReadSnapshot { follower, index, offset, len } => {
                let is_newest = self.raft.snapshot().is_some_and(|meta| meta.last.index == index);
                let range = offset as usize..offset as usize + len;
                let chunk = if is_newest { self.snapshot.slice(range) } else { Bytes::new() };
                self.raft.on_snapshot_read(
                    follower,
                    index,
                    offset,
                    chunk,
                    now,
                    &mut self.outbox.outputs,
                );
            }
            Output::WantSnapshot { at_least } => self.applier.want_snapshot(at_least),
            Output::Install(snapshot) => self.on_install(*snapshot),
            Output::TransferEnded(error) => self.notices.push_back(Action::TransferFailed(error)),
            Output::SnapshotTooLarge { bytes, .. } => {
                self.stopped.get_or_insert(Stopped::SnapshotTooLarge { bytes });
            }
            Output::Forgotten { acknowledged } => {
                self.stopped.get_or_insert(Stopped::Forgotten { index: acknowledged.index });
                self.journal.lineage_mut().forgotten = Some(acknowledged.index);
            }
            // Its proposals failed when this member ceased to lead, and the next write replaces the entries.
            Output::Truncated { .. } => {}
            Output::Fetch { .. } => unreachable!("the whole log is in memory"),
        }
    }

    #[cold]
    fn on_install(&mut self, snapshot: Snapshot) {
        self.notices.extend(self.proposals.abandon(|_| false));
        self.applier.restore(snapshot.meta.last.index);
        self.snapshot = snapshot.bytes;
        self.journal.want_checkpoint();
    }
}
