//! Queues that deliver in order of send time instead of log order.
//!
//! Such a queue has a *reorder buffer*, a hidden queue. A message is delayed there for the window minus its transit
//! time, then moves to the end of the real queue like a dead letter. Delays expire in deadline order, so messages leave
//! in send order.
//!
//! A message that arrives at log time `a` counts as sent at `k`: its `sent_at`, clamped between `a - window` and `a`.
//! It becomes available at `k + window`, so it waits no longer than the window, whatever the sender's clock says.
//! Next: `protocol::reorder` for how a buffer is configured, `settle` for the move.

use crate::legacy::ReorderBufferLink;
use crate::protocol::reorder::{queue_of_buffer, window_millis};
use crate::protocol::views::SentMessageView;
use crate::state::State;
use crate::store::message::{QueueId, Slot};
use alloc::vec::Vec;
use engine::hlc::Hlc;

impl State {
    /// Recomputes the link from each queue to its reorder buffer, by the rules of the agreed cluster level.
    pub(super) fn relink_buffers(&mut self, before: ReorderBufferLink) {
        match (before, self.legacy.reordering) {
            (ReorderBufferLink::Always, ReorderBufferLink::Always) => return,
            (ReorderBufferLink::WhileOrdered, ReorderBufferLink::Always) => {
                self.queues.iter_mut().for_each(|queue| queue.buffer = None)
            }
            _ => {}
        }
        let buffers: Vec<QueueId> = self.queues.reorder_buffers().collect();
        buffers.into_iter().for_each(|buffer| self.link_buffer(buffer));
    }

    /// If this is a reorder buffer, links it to its queue or unlinks it, as configured.
    pub(super) fn link_buffer(&mut self, id: QueueId) {
        let buffer = &self.queues[id];
        let Some(name) = queue_of_buffer(&buffer.name) else { return };
        let (queue, is_linked) = match self.legacy.reordering {
            ReorderBufferLink::Never => return,
            ReorderBufferLink::WhileOrdered => {
                (buffer.dead_letter, window_millis(buffer.retention()).is_some())
            }
            // Look the queue up by the name embedded in the buffer's name, so that a restored snapshot yields the same
            // links.
            ReorderBufferLink::Always => {
                let queue = self.queues.find_including_deleted(name);
                (queue, buffer.dead_letter == queue)
            }
        };
        if let Some(queue) = queue {
            self.queues[queue].buffer = is_linked.then_some(id);
        }
    }

    /// The reorder buffer through which sends to a queue pass, if any.
    #[inline]
    pub(super) fn active_reorder_buffer(&self, queue: QueueId) -> Option<QueueId> {
        let buffer = self.queues[queue].buffer?;
        let has_window = window_millis(self.queues[buffer].retention()).is_some();
        (has_window || self.legacy.reordering != ReorderBufferLink::Always).then_some(buffer)
    }

    /// Adds a message that was just sent to a reorder buffer, delayed until its reordering window ends.
    #[cold]
    pub(super) fn append_to_buffer(
        &mut self,
        buffer: QueueId,
        slot: Slot,
        sent: &SentMessageView<'_>,
    ) {
        let window = window_millis(self.queues[buffer].retention()).unwrap_or(0);
        let earliest = Hlc::from_millis(self.now.millis().saturating_sub(window));
        let sent_at = sent.sent_at.after_millis(self.timeline.ahead_millis());
        self.append_delayed(
            buffer,
            slot,
            sent.len,
            sent_at.clamp(earliest, self.now).after_millis(window),
        );
        // Use up the one delivery that the buffer allows, so that the message moves to the real queue when its delay
        // ends.
        self.messages[slot].count_attempt();
        self.queues[buffer].scheduled.subtract(sent.len);
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may fail")]
mod tests {
    use crate::protocol::reorder::buffer_name;
    use crate::tests::{encoded, message};
    use crate::*;
    use alloc::vec;
    use alloc::vec::Vec;
    use engine::agreement::{Agreement, LEVEL_LEFTOVER_REORDER_BUFFERS};
    use engine::hlc::Hlc;
    use engine::ids::{LogIndex, MessageId, Position, Term};
    use engine::limits::Limits;
    use engine::state_machine::{CommandContext, StateMachine};
    use proptest::prelude::*;

    const WINDOW: u64 = 100;

    /// A test machine with a queue `q` that is ordered by send time. Each command is its own log entry.
    struct OrderedQueueFixture {
        machine: Queues,
        context: CommandContext,
        level: u16,
    }

    impl OrderedQueueFixture {
        fn new() -> Self {
            Self::at_level(LEVEL_LEFTOVER_REORDER_BUFFERS)
        }

        fn at_level(level: u16) -> Self {
            let limits = Limits::default();
            let log_time = Hlc::from_millis(1_000);
            let context = CommandContext { term: Term(1), index: LogIndex(1), log_time, offset: 8 };
            let mut machine = Queues::new(&limits);
            let mut agreement = Agreement::newest(&limits);
            agreement.level = level;
            machine.agree(LogIndex(1), &agreement);
            let mut ordered = Self { machine, context, level };
            ordered.apply(&order_by_sent_at("q", Some(WINDOW)));
            ordered
        }

        fn advance_to(&mut self, millis: u64) {
            self.context.index = self.context.index.next();
            self.context.log_time = Hlc::from_millis(millis).max(self.context.log_time.next());
            self.machine.advance(self.context.index, self.context.log_time);
            self.machine.check_invariants();
        }

        fn apply(&mut self, command: &Command) -> Reply {
            self.advance_to(0);
            let reply = self.machine.apply(self.context, &encoded(command));
            self.machine.check_invariants();
            reply
        }

        fn send(&mut self, id: u64, at: u64, sent_at: u64) -> (Position, bool) {
            self.advance_to(at);
            let message = Message { sent_at: Hlc::from_millis(sent_at), ..message(id) };
            match self.apply(&Command::Send { messages: vec![message] }) {
                Reply::SentOne(sent) => (sent.receipt.position, sent.duplicate),
                other => panic!("{other:?}"),
            }
        }

        /// Takes all available messages, checks that each is a first delivery, and returns their positions.
        fn take_all(&mut self) -> Vec<Position> {
            let receive =
                Command::Receive { queue: "q".into(), max: 1_000, mode: ReceiveMode::Take };
            match self.apply(&receive) {
                Reply::Received { deliveries, .. } => {
                    assert!(deliveries.iter().all(|delivered| delivered.attempt == 1));
                    deliveries.iter().map(|delivered| delivered.position).collect()
                }
                other => panic!("{other:?}"),
            }
        }

        /// A copy restored from a snapshot.
        fn restored(&self) -> Self {
            let mut bytes = Vec::new();
            self.machine.snapshot(&mut bytes);
            let limits = Limits::default();
            let mut machine = Queues::new(&limits);
            machine.restore(&bytes).unwrap();
            let level = self.level;
            let mut agreement = Agreement::newest(&limits);
            agreement.level = level;
            machine.agree(self.context.index, &agreement);
            machine.check_invariants();
            assert_eq!(machine.digest(), self.machine.digest());
            Self { machine, ..*self }
        }
    }

    #[test]
    fn messages_come_in_the_order_in_which_they_were_sent_and_no_later_than_the_window() {
        let mut queue = OrderedQueueFixture::new();
        let (late, _) = queue.send(1, 2_050, 2_040);
        let (early, _) = queue.send(2, 2_060, 2_010);
        let (fast_clock, _) = queue.send(3, 2_070, 9_999_999);
        let (slow_clock, _) = queue.send(4, 2_080, 5);
        let mut queue = queue.restored();
        queue.advance_to(2_081);
        assert_eq!(queue.take_all(), [slow_clock], "it could not be held longer");
        queue.advance_to(2_109);
        assert_eq!(queue.take_all(), []);
        queue.advance_to(2_110);
        assert_eq!(queue.take_all(), [early]);
        queue.advance_to(2_300);
        assert_eq!(queue.take_all(), [late, fast_clock]);
    }

    #[test]
    fn a_message_that_waits_for_its_turn_is_there_for_whoever_names_it() {
        let mut queue = OrderedQueueFixture::new();
        let first = queue.send(1, 2_000, 2_000);
        assert_eq!(queue.send(1, 2_001, 2_001), (first.0, true));
        let id = MessageId(1_u128.to_le_bytes());
        let found = queue.machine.query(&Query::Get { queue: "q".into(), id }.encode());
        assert!(matches!(found, Reply::Got(Some(_))), "{found:?}");
        let list = |queue: &OrderedQueueFixture, after| match queue
            .machine
            .query(&Query::List { after, max: 9 }.encode())
        {
            Reply::Queues(queues) => queues,
            other => panic!("{other:?}"),
        };
        let queues = list(&queue, None);
        assert_eq!((queues.len(), queues[0].delayed, queue.machine.queue_count()), (1, 1, 1));
        let buffers = list(&queue, Some(reorder_buffer_list_cursor()));
        assert_eq!(queue_and_reorder_window(&buffers[0]), Some(("q", WINDOW)));
        let deleted = queue.apply(&Command::Delete { queue: "q".into(), ids: vec![id] });
        assert_eq!(deleted, Reply::Deleted(vec![true]));
        queue.send(2, 2_010, 2_010);
        assert_eq!(queue.apply(&Command::Purge { queue: "q".into() }), Reply::Purged(1));
    }

    #[test]
    fn without_a_window_those_that_wait_still_come_and_others_come_at_once() {
        let mut queue = OrderedQueueFixture::new();
        let (waits, _) = queue.send(1, 2_000, 2_000);
        queue.apply(&order_by_sent_at("q", None));
        let (at_once, _) = queue.send(2, 2_010, 2_010);
        assert_eq!(queue.take_all(), [at_once]);
        queue.advance_to(2_100);
        assert_eq!(queue.take_all(), [waits]);
    }

    /// Also checks the previous cluster level, whose logs must replay with the old behaviour.
    #[test]
    fn a_purge_reaches_the_reorder_buffer_of_a_queue_that_is_back_in_log_order() {
        for (level, purged) in
            [(LEVEL_LEFTOVER_REORDER_BUFFERS - 1, 0), (LEVEL_LEFTOVER_REORDER_BUFFERS, 1)]
        {
            let mut queue = OrderedQueueFixture::at_level(level);
            queue.send(1, 2_000, 2_000);
            queue.apply(&order_by_sent_at("q", None));
            assert_eq!(queue.apply(&Command::Purge { queue: "q".into() }), Reply::Purged(purged));
            queue.advance_to(2_100);
            assert_eq!(queue.take_all().len() as u64, 1 - purged);
        }
    }

    #[test]
    fn a_buffer_that_is_pointed_at_another_queue_acts_the_same_after_a_restore() {
        let mut queue = OrderedQueueFixture::new();
        let Command::Configure { retention, .. } = order_by_sent_at("other", Some(WINDOW)) else {
            unreachable!()
        };
        queue.apply(&Command::Configure { queue: buffer_name("q"), retention });
        for mut queue in [queue.restored(), queue] {
            let (sent, _) = queue.send(1, 2_000, 2_000);
            assert_eq!(queue.take_all(), [sent]);
        }
    }

    proptest! {
        #[test]
        fn whatever_was_sent_comes_once_and_in_order(
            sent in prop::collection::vec((0_u64..40, 0_u64..150), 1..60),
        ) {
            let mut queue = OrderedQueueFixture::new();
            let (mut now, mut expected) = (2_000, Vec::new());
            for (id, (after, ago)) in (1..).zip(sent) {
                now += after;
                let position = queue.send(id, now, now - ago).0;
                expected.push(((now - ago).max(now - WINDOW), position));
                if id % 16 == 0 {
                    queue = queue.restored();
                }
            }
            expected.sort_unstable();
            queue.advance_to(now + 2 * WINDOW);
            let expected: Vec<Position> = expected.into_iter().map(|(_, position)| position).collect();
            prop_assert_eq!(queue.take_all(), expected);
        }
    }
}
