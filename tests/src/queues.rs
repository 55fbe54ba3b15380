//! The queue state machine without Raft, fed one command per log entry. Its invariants are checked after each entry.

use engine::agreement::{Agreement, LEVEL_MAX};
use engine::hlc::Hlc;
use engine::host::Feeder;
use engine::ids::Position;
use engine::limits::Limits;
use engine::state_machine::{RestoreProgress, StateMachine};
use queues::{
    Browsed, Command, Delivered, LeaseRef, Message, Query, QueueInfo, Queues, ReceiveMode, Reply,
    Retention, Sent, fixtures,
};
use std::ops::Range;

/// Restores `machine` incrementally, feeding it the snapshot a few bytes at a time.
///
/// # Panics
/// If the snapshot is invalid.
pub fn restore_in_pieces(machine: &mut Queues, snapshot: &[u8]) {
    assert!(machine.begin_restore());
    let (mut start, mut end) = (0, 0);
    loop {
        let mut bytes = &snapshot[start..end];
        let progress = machine.restore_piece(&mut bytes, end == snapshot.len(), 1);
        start = end - bytes.len();
        match progress.expect("the snapshot is valid") {
            RestoreProgress::Done => return assert_eq!(start, snapshot.len()),
            RestoreProgress::NeedsBytes => {
                assert!(end < snapshot.len(), "more is wanted than there is");
                end = snapshot.len().min(end + 7);
            }
            _ => {}
        }
    }
}

/// The queue state machine, fed log entries one millisecond apart. Every method panics on a reply of the wrong kind.
pub struct CheckedQueues {
    /// The state machine under test, and its current log position.
    pub feeder: Feeder<Queues>,
    limits: Limits,
}

impl CheckedQueues {
    /// An empty state machine, before the members have agreed on a feature level.
    pub fn new(limits: Limits) -> Self {
        Self { feeder: Feeder::new(Queues::new(&limits)), limits }
    }

    /// A copy restored from a snapshot: the same state, without the history that led to it.
    pub fn restored(&self) -> Self {
        let mut restored = Self::new(self.limits.clone());
        restored.feeder.context = self.feeder.context;
        restore_in_pieces(&mut restored.feeder.machine, &self.snapshot());
        restored.feeder.machine.check_invariants();
        restored
    }

    /// The state as bytes.
    pub fn snapshot(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        self.feeder.machine.snapshot(&mut bytes);
        bytes
    }

    /// Applies an empty entry, `millis` after the last one.
    pub fn wait(&mut self, millis: u64) {
        self.feeder.begin_entry(self.feeder.context.log_time.after_millis(millis));
        self.feeder.machine.check_invariants();
    }

    /// Upgrades the state machine to the newest feature level.
    pub fn agree(&mut self) {
        self.agree_on(LEVEL_MAX);
    }

    /// Upgrades the state machine to the feature level `level`.
    pub fn agree_on(&mut self, level: u16) {
        self.wait(1);
        let mut agreement = Agreement::newest(&self.limits);
        agreement.level = level;
        self.feeder.machine.agree(self.feeder.context.index, &agreement);
        self.feeder.machine.check_invariants();
    }

    /// Applies a command in an entry of its own.
    pub fn apply(&mut self, command: &Command) -> Reply {
        self.wait(1);
        let reply = self.feeder.apply(&fixtures::encode(command));
        self.feeder.machine.check_invariants();
        reply
    }

    /// Sets the retention limits of a queue.
    pub fn set(&mut self, queue: &str, retention: Retention) -> Reply {
        self.apply(&Command::Configure { queue: queue.into(), retention })
    }

    /// Sends one message.
    pub fn send(&mut self, queue: &str, number: u64) -> Sent {
        match self.apply(&Command::Send { messages: vec![message(queue, number)] }) {
            Reply::SentOne(sent) => sent,
            other => panic!("{other:?}"),
        }
    }

    /// Sends several messages with one command.
    pub fn send_all(&mut self, queue: &str, numbers: Range<u64>) {
        let messages = numbers.map(|number| message(queue, number)).collect();
        self.apply(&Command::Send { messages });
    }

    /// Leases up to `max` messages for `millis`.
    pub fn lease(&mut self, queue: &str, max: u32, millis: u64) -> (Vec<LeaseRef>, Vec<Delivered>) {
        let mode = ReceiveMode::Lease { millis };
        match self.apply(&Command::Receive { queue: queue.into(), max, mode }) {
            Reply::Received { token, deliveries, .. } => {
                let held = |delivered: &Delivered| LeaseRef { position: delivered.position, token };
                (deliveries.iter().map(held).collect(), deliveries)
            }
            other => panic!("{other:?}"),
        }
    }

    /// Nacks leased messages; all leases must still be valid.
    pub fn nack(&mut self, queue: &str, held: Vec<LeaseRef>, delay_millis: u64) {
        let count = held.len();
        let reply = self.apply(&Command::Nack { queue: queue.into(), held, delay_millis });
        assert_eq!(reply, Reply::Settled(vec![true; count]));
    }

    /// Browses up to `max` messages of a queue, starting after `after`.
    pub fn browse(&self, queue: &str, after: Option<Position>, max: u32) -> Vec<Browsed> {
        match self.feeder.machine.query(&Query::Browse { queue: queue.into(), after, max }.encode())
        {
            Reply::Browsed(found) => found,
            other => panic!("{other:?}"),
        }
    }

    /// A whole queue, browsed in small pages.
    pub fn pages(&self, queue: &str) -> Vec<Browsed> {
        let mut pages: Vec<Browsed> = Vec::new();
        loop {
            let page = self.browse(queue, pages.last().map(|last| last.place), 7);
            if page.is_empty() {
                return pages;
            }
            pages.extend(page);
        }
    }

    /// The log positions of the first 100 messages of a queue.
    pub fn positions(&self, queue: &str) -> Vec<Position> {
        self.positions_after(queue, None, 100)
    }

    /// The log positions of the messages that a browse finds.
    pub fn positions_after(&self, queue: &str, after: Option<Position>, max: u32) -> Vec<Position> {
        self.browse(queue, after, max).iter().map(|found| found.receipt.position).collect()
    }

    /// The log position of message `number`, if it is in the queue.
    pub fn get(&self, queue: &str, number: u64) -> Option<Position> {
        let query = Query::Get { queue: queue.into(), id: message(queue, number).id };
        match self.feeder.machine.query(&query.encode()) {
            Reply::Got(found) => found.map(|found| found.receipt.position),
            other => panic!("{other:?}"),
        }
    }

    /// The counters and limits of a queue.
    pub fn info(&self, queue: &str) -> QueueInfo {
        match self.feeder.machine.query(&Query::List { after: None, max: 9 }.encode()) {
            Reply::Queues(queues) => {
                queues.into_iter().find(|info| info.name == queue).expect("it exists")
            }
            other => panic!("{other:?}"),
        }
    }

    /// The number of wake-ups for waiting receivers since the last call.
    pub fn woken(&mut self) -> usize {
        let mut keys = Vec::new();
        self.feeder.machine.take_woken(&mut keys);
        keys.len()
    }
}

/// Builds the test message with this number and an empty body.
pub fn message(queue: &str, number: u64) -> Message {
    let plain = fixtures::message(queue, number, Vec::new());
    Message { from: "test".into(), sent_at: Hlc(number), ..plain }
}
