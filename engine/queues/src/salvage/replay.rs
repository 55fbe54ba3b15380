//! Applies a log that may have holes, without an engine.
//!
//! Up to the first hole this must do what `engine::apply` does. After it, sessions cannot be trusted: a lost entry may
//! have opened one, kept it alive or used its next sequence number. So each command is then applied at its first
//! occurrence. Next: `queue::machine::salvage` for the commands.

use crate::machine::salvage::SalvagedQueues;
use crate::{Queues, Reply};
use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::format;
use alloc::vec::Vec;
use core::error::Error;
use core::ops::Range;
use engine::access::ResolvedAccessChange;
use engine::agreement::{
    Agreement, LEVEL_DELIVERY_CONTRACT, LEVEL_MAX, LEVEL_TIMELINE, LEVEL_VERIFIED_SENDERS,
};
use engine::api::Shortage;
use engine::encoding::encode;
use engine::engine::apply_leader_command;
use engine::engine::relocation::{RelocatedBody, parse_relocated_bodies};
use engine::hlc::Hlc;
use engine::ids::{LogIndex, LogPosition, NodeId, Sequence, SessionId, UserId};
use engine::limits::Limits;
use engine::raft::{Membership, Snapshot};
use engine::record::control::Control;
use engine::record::{EntryKind, Record};
use engine::session::block::{Block, BlockKind};
use engine::session::{Sessions, Verdict, block};
use engine::state_machine::snapshot_state::{
    AgreementSection, encode_agreement_section, split_sections,
};
use engine::state_machine::unstable::Accounting;
use engine::state_machine::{CommandContext, RestoreError, StateMachine};
use engine::timekeeping::{StampBound, TimeChange};

/// More sessions than lost entries can have opened. An old client must not find its id given to a new one.
const SESSION_IDS_SKIPPED: u64 = 1 << 40;

pub(super) struct Replay {
    pub(super) queues: SalvagedQueues,
    pub(super) last: LogPosition,
    pub(super) stamp: Hlc,
    pub(super) node_last: NodeId,
    agreement: Agreement,
    shared: AgreementSection,
    /// As of the first hole.
    sessions: Sessions<Reply>,
    holes: Vec<Range<LogIndex>>,
    /// The commands since the first hole.
    applied: BTreeSet<(SessionId, Sequence)>,
}

impl Replay {
    pub(super) fn new(limits: &Limits) -> Self {
        Self {
            queues: SalvagedQueues::new(limits),
            last: LogPosition::default(),
            stamp: Hlc::ZERO,
            node_last: NodeId::ZERO,
            agreement: Agreement::of_release(limits),
            shared: AgreementSection::default(),
            sessions: Sessions::new(limits),
            holes: Vec::new(),
            applied: BTreeSet::new(),
        }
    }

    pub(super) fn restore(
        Snapshot { meta, bytes }: &Snapshot,
        limits: &Limits,
    ) -> Result<Self, RestoreError> {
        let sections = split_sections(bytes)?;
        let mut replay = Self::new(limits);
        replay.queues.machine.restore(sections.machine)?;
        replay.sessions = Sessions::restore(
            &sections.agreed.limits(limits),
            sections.sessions,
            Queues::read_reply,
        )?;
        replay.agree(meta.last.index, sections.agreed.agreement_or_initial(limits));
        replay.queues.machine.note_timeline(&sections.agreed.timeline);
        let node_last = meta.membership.1.node_last();
        Ok(Self {
            last: meta.last,
            stamp: meta.stamp,
            node_last,
            shared: sections.agreed,
            ..replay
        })
    }

    /// Passes over the lost entries before `next`.
    pub(super) fn skip_to(&mut self, next: &Record, id_secret: u64) {
        self.holes.push(self.last.index.next()..next.index());
        // They may have raised the feature level, without which later commands are refused.
        if self.agreement.level < LEVEL_MAX {
            let (since, mut raised) = (next.index().previous(), self.agreement);
            (raised.level, raised.since) = (LEVEL_MAX, since);
            raised.state.bytes_max =
                raised.state.bytes_max.min(Agreement::newest(&Limits::default()).state.bytes_max);
            if raised.id_secret == 0 {
                raised.id_secret = id_secret.max(1);
            }
            self.agree(since, raised);
        }
        // They may also have extended leases, and kept queues in use.
        self.queues.machine.note_outage(next.index(), next.hlc());
        self.queues.note_hole();
    }

    pub(super) fn apply(&mut self, record: &Record) -> Result<(), Box<dyn Error>> {
        let (term, index, log_time) = (record.term(), record.index(), record.hlc().max(self.stamp));
        let entry = CommandContext { term, index, log_time, offset: 0 };
        self.advance_time(record, log_time)?;
        match record.kind() {
            EntryKind::Noop | EntryKind::Tick => {}
            EntryKind::Membership => {
                self.node_last =
                    self.node_last.max(Membership::decode(record.payload())?.node_last());
            }
            EntryKind::Commands => {
                for block in block::in_payload(record.payload()) {
                    let (offset, block) = block?;
                    self.apply_block(CommandContext { offset: offset as u32, ..entry }, &block);
                }
            }
            EntryKind::Control => self.apply_control(entry, record.payload())?,
            EntryKind::Relocation => {
                let bodies =
                    parse_relocated_bodies(record.payload()).ok_or("unknown compaction format")?;
                for RelocatedBody { from, offset, body } in bodies {
                    let hole =
                        self.holes.get(self.holes.partition_point(|it| it.end <= from.index));
                    let to = CommandContext { offset, ..entry };
                    if hole.is_some_and(|it| it.contains(&from.index)) {
                        self.queues.adopt_body(from, to, body);
                    } else {
                        self.queues.machine.relocate(from, to, body);
                    }
                }
            }
        }
        self.queues.end_entry();
        (self.last, self.stamp) = (LogPosition { term, index }, log_time);
        Ok(())
    }

    /// The state as a snapshot. It has no sessions, whose cached replies could refer to lost bodies.
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut bytes = encode(&None::<Shortage>);
        self.queues.machine.snapshot(&mut bytes);
        let start = bytes.len();
        let AgreementSection { stamp_bounds, timeline, access, verified_since, .. } = &self.shared;
        bytes.extend(encode_agreement_section(
            &self.agreement,
            (stamp_bounds, timeline),
            access,
            *verified_since,
        ));
        self.sessions.empty_after(SESSION_IDS_SKIPPED).snapshot(&mut bytes, Queues::write_reply);
        bytes.extend(((bytes.len() - start) as u64).to_le_bytes());
        bytes
    }

    fn advance_time(&mut self, record: &Record, now: Hlc) -> Result<(), Box<dyn Error>> {
        let (timeline, machine) = (&mut self.shared.timeline, &mut self.queues.machine);
        let change = TimeChange::read(record.kind(), record.payload())?;
        if change.is_some()
            || record.kind() == EntryKind::Noop && self.agreement.level >= LEVEL_TIMELINE
        {
            let is_outage = timeline.apply(change, (self.stamp, now), &self.agreement);
            machine.note_timeline(timeline);
            if is_outage {
                machine.note_outage(record.index(), now);
            }
        }
        if self.holes.is_empty() {
            self.sessions
                .advance(timeline.retry_time(now, self.agreement.settings.dedup_window_millis));
        }
        machine.advance(record.index(), now);
        machine.note_sessions(self.sessions.state_bytes());
        Ok(())
    }

    fn apply_block(&mut self, start: CommandContext, block: &Block<'_>) {
        let commands = block.commands().zip(0..).map(|((offset, command), number)| {
            let context = CommandContext { offset: start.offset + offset as u32, ..start };
            (Sequence(block.first_sequence.0 + number), context, command)
        });
        let owner = self.sessions.session(block.session).map(|it| it.owner());
        self.queues.machine.note_author(owner.unwrap_or(UserId::ZERO));
        if !self.holes.is_empty() {
            let expected = self.sessions.session(block.session).map(|it| it.expected());
            for (sequence, context, command) in commands {
                if Some(sequence) >= expected && self.applied.insert((block.session, sequence)) {
                    self.queues.apply_after_hole(context, command);
                }
            }
            return;
        }
        match block.kind {
            BlockKind::OpenSession => {
                self.sessions.open_of(block.owner(), start.log_time, self.agreement.level);
            }
            BlockKind::CloseSession => _ = self.sessions.close(block.session),
            BlockKind::Commands => {
                let Some(session) =
                    self.sessions.touch(block.session, block.acked_below, start.log_time)
                else {
                    return;
                };
                for (sequence, context, command) in commands {
                    if matches!(session.check(sequence), Verdict::Apply) {
                        session.record(sequence, self.queues.machine.apply(context, command));
                    }
                }
                self.sessions.update_reply_total();
            }
        }
    }

    fn apply_control(
        &mut self,
        entry: CommandContext,
        payload: &[u8],
    ) -> Result<(), Box<dyn Error>> {
        let (kind, index) = (EntryKind::Control, entry.index);
        match Control::from_payload(payload).ok_or("unknown type of control entry")? {
            Control::Shortage | Control::TimeChange => {}
            Control::StampBound => {
                StampBound::read(kind, index, payload)?
                    .into_iter()
                    .for_each(|it| self.shared.stamp_bounds.push(it));
            }
            Control::LeaderCommand => {
                apply_leader_command(&mut self.queues.machine, entry, payload)?
            }
            Control::Users => {
                if let Some(change) = ResolvedAccessChange::read(kind, payload)? {
                    if let Some((user, rights)) = self.shared.access.revoked_by(&change) {
                        self.queues.machine.end_dependents(user, &rights);
                    }
                    self.shared.access.apply(index, change);
                }
                self.queues.machine.note_access_change();
            }
            Control::Agreement => {
                let mut agreed = Agreement::read(kind, payload)?.expect("the tag is its own");
                if agreed.level > LEVEL_MAX {
                    return Err(format!("it needs feature level {}", agreed.level).into());
                }
                if !self.holes.is_empty() {
                    let state =
                        if agreed.state.is_set { agreed.state } else { self.agreement.state };
                    let settings = agreed.settings;
                    agreed = self.agreement;
                    (agreed.settings, agreed.state) = (settings, state);
                }
                self.agree(index, agreed);
            }
        }
        let AgreementSection { access, verified_since, .. } = &mut self.shared;
        let is_verified = self.agreement.level >= LEVEL_VERIFIED_SENDERS
            && access.admits_strangers == Some(false);
        *verified_since = is_verified.then_some(verified_since.unwrap_or(index));
        Ok(())
    }

    fn agree(&mut self, index: LogIndex, agreed: Agreement) {
        self.agreement = agreed;
        self.sessions.limit(&agreed.settings);
        if agreed.level >= LEVEL_DELIVERY_CONTRACT {
            self.sessions.weigh_replies_with(self.queues.machine.reply_weigher());
        }
        self.queues.machine.agree(index, &agreed);
    }
}
