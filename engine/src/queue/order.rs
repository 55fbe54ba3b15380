//! Queues that deliver in order of send time instead of log order.
//!
//! Such a queue has a *waiting room*: a hidden queue that clients do not use by name. A message is delayed there for
//! the window minus its transit time, then moves to the end of the real queue like a dead letter. Delays expire in
//! deadline order, so messages leave in send order. No extra state or format is needed.
//!
//! A message that arrives at log time `a` counts as sent at `k`: its `sent_at`, clamped between `a - window` and `a`.
//! It becomes available at `k + window`, so it waits no longer than the window, whatever the sender's clock says.
//! Next: `dead_letters` for the move.

use super::machine::Queues;
use super::messages::SlotNo;
use super::protocol::command::{Command, Retention};
use super::protocol::reply::QueueInfo;
use crate::agreement::{LEVEL_LASTING_ROOMS, LEVEL_TIME};
use crate::hlc::Hlc;
use crate::limits;
use alloc::string::String;
use alloc::vec::Vec;
use core::ops::Bound;

/// A waiting room's name is this prefix followed by its queue's name.
const ROOM: &str = "\u{0}sent at\u{0}";
/// The longest window, in log time.
pub const ORDER_WINDOW_MILLIS_MAX: u64 = 60_000;
/// A queue with a longer name cannot have a waiting room.
pub const ORDERED_NAME_BYTES_MAX: usize = limits::NAME_BYTES_MAX - ROOM.len();

/// The command that sets or removes a queue's ordering window. Messages already waiting still leave in order. Takes
/// effect once the members agree on [`LEVEL_TIME`].
#[must_use]
pub fn order_by_sent_at(queue: &str, window_millis: Option<u64>) -> Command {
    let retention = Retention {
        max_age_millis: window_millis,
        max_deliveries: Some(1),
        dead_letter: Some(queue.into()),
        ..Retention::default()
    };
    Command::Configure { queue: room_of(queue), retention }
}

/// The `after` value that makes a list of queues start with the waiting rooms.
#[must_use]
pub fn before_waiting_rooms() -> String {
    "\u{0}sent at".into()
}

/// If `room` is an active waiting room: the name of its queue, and its window in milliseconds.
#[must_use]
pub fn ordered_queue(room: &QueueInfo) -> Option<(&str, u64)> {
    Some((room.name.strip_prefix(ROOM)?, room.retention.max_age_millis?))
}

/// The name of a queue's waiting room.
pub(super) fn room_of(queue: &str) -> String {
    [ROOM, queue].concat()
}

pub(super) fn is_room(name: &str) -> bool {
    name.starts_with(ROOM)
}

/// Maps a waiting room's name to its queue's name; other names are unchanged.
pub(super) fn strip_room(name: &str) -> &str {
    name.strip_prefix(ROOM).unwrap_or(name)
}

impl Queues {
    /// Attaches all waiting rooms anew, by the rules of the agreed level.
    pub(super) fn attach_rooms(&mut self, level_before: u16) {
        if level_before >= LEVEL_LASTING_ROOMS && self.level >= LEVEL_LASTING_ROOMS {
            return;
        }
        if level_before >= LEVEL_TIME && self.level >= LEVEL_LASTING_ROOMS {
            self.lines.iter_mut().for_each(|line| line.room = None);
        }
        let rooms = self
            .lines_by_name
            .range::<str, _>((Bound::Included(ROOM), Bound::Unbounded))
            .map(|(_, line)| *line);
        let rooms = rooms.take_while(|line| is_room(&self.lines[*line as usize].name));
        rooms.collect::<Vec<u32>>().into_iter().for_each(|line| self.attach_room(line));
    }

    /// If `line` is a waiting room, attaches it to its queue or detaches it, as configured.
    pub(super) fn attach_room(&mut self, line: u32) {
        let room = &self.lines[line as usize];
        let Some(name) = room.name.strip_prefix(ROOM) else { return };
        let (queue, is_attached) = match self.level {
            ..LEVEL_TIME => return,
            LEVEL_TIME..LEVEL_LASTING_ROOMS => {
                (room.dead_letter, room.retention().max_age_millis.is_some())
            }
            // Only the queue in the room's name counts, so a restored snapshot yields the same links.
            LEVEL_LASTING_ROOMS.. => {
                let queue = self.find_line(name);
                (queue, room.dead_letter == queue)
            }
        };
        if let Some(queue) = queue {
            self.lines[queue as usize].room = is_attached.then_some(line);
        }
    }

    /// The waiting room through which sends to `line` pass, if any.
    #[inline]
    pub(super) fn open_room(&self, line: u32) -> Option<u32> {
        let room = self.lines[line as usize].room?;
        let has_window = self.lines[room as usize].retention().max_age_millis.is_some();
        (has_window || self.level < LEVEL_LASTING_ROOMS).then_some(room)
    }

    /// Delays a newly sent message in the waiting room of its queue.
    #[cold]
    pub(super) fn delay_in_room(
        &mut self,
        now: Hlc,
        number: SlotNo,
        room: u32,
        len: u32,
        sent_at: Hlc,
    ) {
        let line = &mut self.lines[room as usize];
        let window = line.retention().max_age_millis.unwrap_or(0);
        line.push(&mut self.messages, number, room, len);
        self.messages[number].count_attempt();
        let earliest = Hlc::from_millis(now.millis().saturating_sub(window));
        let sent_at = sent_at.after_millis(self.timeline.ahead_millis());
        let until = sent_at.clamp(earliest, now).after_millis(window);
        self.delay(number, until);
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may fail")]
mod tests {
    use super::super::{Message, Query, ReceiveMode, Reply};
    use super::*;
    use crate::agreement::Agreement;
    use crate::ids::{LogIndex, MessageId, Position, Term};
    use crate::limits::Limits;
    use crate::queue::tests::{encoded, message};
    use crate::state_machine::{CommandContext, StateMachine};
    use alloc::vec;
    use proptest::prelude::*;

    const WINDOW: u64 = 100;

    /// An ordered queue `q`, fed with one command an entry.
    struct Ordered {
        machine: Queues,
        context: CommandContext,
    }

    impl Ordered {
        fn new() -> Self {
            Self::at_level(LEVEL_LASTING_ROOMS)
        }

        fn at_level(level: u16) -> Self {
            let limits = Limits::default();
            let log_time = Hlc::from_millis(1_000);
            let context = CommandContext { term: Term(1), index: LogIndex(1), log_time, offset: 8 };
            let mut machine = Queues::new(&limits);
            machine.agree(LogIndex(1), &Agreement { level, ..Agreement::newest(&limits) });
            let mut ordered = Self { machine, context };
            ordered.apply(&order_by_sent_at("q", Some(WINDOW)));
            ordered
        }

        fn go_to(&mut self, millis: u64) {
            self.context.index = self.context.index.next();
            self.context.log_time = Hlc::from_millis(millis).max(self.context.log_time.next());
            self.machine.advance(self.context.index, self.context.log_time);
            self.machine.check_invariants();
        }

        fn apply(&mut self, command: &Command) -> Reply {
            self.go_to(0);
            let reply = self.machine.apply(self.context, &encoded(command));
            self.machine.check_invariants();
            reply
        }

        fn send(&mut self, id: u64, at: u64, sent_at: u64) -> (Position, bool) {
            self.go_to(at);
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
            let level = self.machine.level;
            machine.agree(self.context.index, &Agreement { level, ..Agreement::newest(&limits) });
            machine.check_invariants();
            assert_eq!(machine.digest(), self.machine.digest());
            Self { machine, context: self.context }
        }
    }

    #[test]
    fn messages_come_in_the_order_in_which_they_were_sent_and_no_later_than_the_window() {
        let mut queue = Ordered::new();
        let (late, _) = queue.send(1, 2_050, 2_040);
        let (early, _) = queue.send(2, 2_060, 2_010);
        let (fast_clock, _) = queue.send(3, 2_070, 9_999_999);
        let (slow_clock, _) = queue.send(4, 2_080, 5);
        let mut queue = queue.restored();
        queue.go_to(2_081);
        assert_eq!(queue.take_all(), [slow_clock], "it could not be held longer");
        queue.go_to(2_109);
        assert_eq!(queue.take_all(), []);
        queue.go_to(2_110);
        assert_eq!(queue.take_all(), [early]);
        queue.go_to(2_300);
        assert_eq!(queue.take_all(), [late, fast_clock]);
    }

    #[test]
    fn a_message_that_waits_for_its_turn_is_there_for_whoever_names_it() {
        let mut queue = Ordered::new();
        let first = queue.send(1, 2_000, 2_000);
        assert_eq!(queue.send(1, 2_001, 2_001), (first.0, true));
        let id = MessageId(1_u128.to_le_bytes());
        let found = queue.machine.query(&Query::Get { queue: "q".into(), id }.encode());
        assert!(matches!(found, Reply::Got(Some(_))), "{found:?}");
        let list = |queue: &Ordered, after| match queue
            .machine
            .query(&Query::List { after, max: 9 }.encode())
        {
            Reply::Queues(queues) => queues,
            other => panic!("{other:?}"),
        };
        let queues = list(&queue, None);
        assert_eq!((queues.len(), queues[0].delayed, queue.machine.queue_count()), (1, 1, 1));
        let rooms = list(&queue, Some(before_waiting_rooms()));
        assert_eq!(ordered_queue(&rooms[0]), Some(("q", WINDOW)));
        let deleted = queue.apply(&Command::Delete { queue: "q".into(), ids: vec![id] });
        assert_eq!(deleted, Reply::Deleted(vec![true]));
        queue.send(2, 2_010, 2_010);
        assert_eq!(queue.apply(&Command::Purge { queue: "q".into() }), Reply::Purged(1));
    }

    #[test]
    fn without_a_window_those_that_wait_still_come_and_others_come_at_once() {
        let mut queue = Ordered::new();
        let (waits, _) = queue.send(1, 2_000, 2_000);
        queue.apply(&order_by_sent_at("q", None));
        let (at_once, _) = queue.send(2, 2_010, 2_010);
        assert_eq!(queue.take_all(), [at_once]);
        queue.go_to(2_100);
        assert_eq!(queue.take_all(), [waits]);
    }

    /// Logs written at the level before must replay as they were applied.
    #[test]
    fn a_purge_reaches_the_waiting_room_of_a_queue_that_is_back_in_log_order() {
        for (level, purged) in [(LEVEL_LASTING_ROOMS - 1, 0), (LEVEL_LASTING_ROOMS, 1)] {
            let mut queue = Ordered::at_level(level);
            queue.send(1, 2_000, 2_000);
            queue.apply(&order_by_sent_at("q", None));
            assert_eq!(queue.apply(&Command::Purge { queue: "q".into() }), Reply::Purged(purged));
            queue.go_to(2_100);
            assert_eq!(queue.take_all().len() as u64, 1 - purged);
        }
    }

    #[test]
    fn a_room_that_is_pointed_at_another_queue_acts_the_same_after_a_restore() {
        let mut queue = Ordered::new();
        let Command::Configure { retention, .. } = order_by_sent_at("other", Some(WINDOW)) else {
            unreachable!()
        };
        queue.apply(&Command::Configure { queue: [ROOM, "q"].concat(), retention });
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
            let mut queue = Ordered::new();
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
            queue.go_to(now + 2 * WINDOW);
            let expected: Vec<Position> = expected.into_iter().map(|(_, position)| position).collect();
            prop_assert_eq!(queue.take_all(), expected);
        }
    }
}
