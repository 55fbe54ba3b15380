//! Tests that purged messages are invisible before they are freed: a state machine that frees them late behaves like
//! one that frees them at once.

use crate::fixtures;
use crate::*;
use alloc::boxed::Box;
use alloc::string::ToString;
use alloc::vec::Vec;
use core::ops::Range;
use engine::agreement::{Agreement, LEVEL_MAX, LEVEL_MIN, LEVEL_OPERATIONS};
use engine::host::Feeder;
use engine::ids::LogIndex;
use engine::limits::Limits;
use engine::limits::bounds::{FREED_PER_STEP_MAX, KEPT_PER_PURGE_MAX};
use engine::state_machine::StateMachine;
use engine::state_machine::unstable::Capabilities;

const WINDOW_MILLIS: u64 = 10_000;

/// A number of messages so large that a purge and the next few log entries cannot free them all.
fn large_message_count() -> u64 {
    2 * FREED_PER_STEP_MAX.get() as u64
}

struct MachinePair {
    prompt: Feeder<Queues>,
    late: Feeder<Queues>,
}

impl MachinePair {
    fn new(level: u16) -> Self {
        let limits = Limits { dedup_window_millis: WINDOW_MILLIS, ..Limits::default() };
        let [prompt, late] = [(); 2].map(|()| {
            let mut feeder = Feeder::new(Queues::new(&limits));
            feeder.begin_entry(feeder.context.log_time);
            let mut agreement = Agreement::newest(&limits);
            agreement.level = level;
            feeder.machine.agree(LogIndex(1), &agreement);
            feeder
        });
        Self { prompt, late }
    }

    fn wait(&mut self, millis: u64) {
        let log_time = self.late.context.log_time.after_millis(millis);
        self.prompt.begin_entry(log_time);
        self.late.begin_entry(log_time);
    }

    /// Applies a command to both machines and compares the replies. The machine `prompt` applies it incrementally, as
    /// the engine does.
    fn apply(&mut self, command: &[u8]) -> Reply {
        self.wait(1);
        let Feeder { machine, context, .. } = &mut self.prompt;
        let reply =
            core::iter::repeat_with(|| machine.apply_part(*context, command)).flatten().next();
        while !machine.is_tidy() {
            machine.tidy();
        }
        assert_eq!(reply, Some(self.late.apply(command)));
        reply.unwrap()
    }

    fn perform(&mut self, operation: &Operation) -> Outcome {
        let mut bytes = Vec::new();
        operation.encode_into(&mut bytes);
        Outcome::of(&self.apply(&bytes)).unwrap()
    }

    fn create(&mut self, queue: &str, settings: QueueSettings) {
        self.perform(&Operation::new(queue, Action::Create(Box::new(settings))));
    }

    fn send(&mut self, queue: &str, numbers: Range<u64>) {
        for first in numbers.clone().step_by(4_096) {
            self.apply(&fixtures::encode(&fixtures::send(
                queue,
                first..numbers.end.min(first + 4_096),
                1,
            )));
        }
    }

    /// Leases all messages, and returns the last one's handle.
    fn lease(&mut self, queue: &str, millis: u64) -> LeaseRef {
        let mode = ReceiveMode::Lease { millis };
        let receive = fixtures::encode(&Command::Receive { queue: queue.into(), max: 4_096, mode });
        let leases = core::iter::from_fn(|| self.apply(&receive).last_lease());
        leases.last().unwrap()
    }

    fn purge(&mut self, queue: &str) -> Reply {
        self.apply(&fixtures::encode(&Command::Purge { queue: queue.into() }))
    }

    fn assert_same_state(&self) {
        let [prompt, late] = [&self.prompt.machine, &self.late.machine].map(|machine| {
            machine.check_invariants();
            let mut bytes = Vec::new();
            machine.snapshot(&mut bytes);
            (machine.digest(), bytes)
        });
        assert!(prompt == late, "the states differ");
    }

    fn check_before_purged_are_freed(&self) {
        assert!(!self.late.machine.state.detached.is_empty());
        self.assert_same_state();
    }
}

#[test]
fn the_id_of_a_purged_message_is_known_for_its_window_and_no_longer() {
    for level in [LEVEL_MIN, LEVEL_OPERATIONS, LEVEL_MAX] {
        let mut twins = MachinePair::new(level);
        twins.send("q", 0..large_message_count());
        (0..3).for_each(|_| twins.wait(WINDOW_MILLIS));
        twins.send("q", large_message_count()..large_message_count() + 1);
        assert_eq!(twins.purge("q"), Reply::Purged(large_message_count() + 1));
        twins.check_before_purged_are_freed();
        let Reply::SentMany(sent) = twins.apply(&fixtures::encode(&fixtures::send(
            "q",
            large_message_count() - 1..large_message_count() + 1,
            1,
        ))) else {
            panic!("two messages were sent")
        };
        assert_eq!([sent[0].duplicate, sent[1].duplicate], [false, true]);
        twins.wait(2 * WINDOW_MILLIS);
        twins.check_before_purged_are_freed();
    }
}

#[test]
fn a_purged_lease_cannot_be_settled_and_does_not_come_back() {
    let mut twins = MachinePair::new(LEVEL_MAX);
    twins.send("q", 0..large_message_count());
    twins.send("other", 0..1);
    let held = twins.lease("q", 1_000);
    twins.lease("other", 1_000);
    twins.purge("q");
    let acknowledge = Command::Acknowledge { queue: "q".into(), held: [held].into() };
    assert_eq!(twins.apply(&fixtures::encode(&acknowledge)), Reply::Settled([false].into()));
    let settle = Action::Settle([(held, Settlement::Remove)].into());
    assert_eq!(
        twins.perform(&Operation::new("q", settle)),
        Outcome::Settled([Settled::Gone].into())
    );
    let get = Query::Get { queue: "q".into(), id: fixtures::message_id(large_message_count() - 1) };
    assert_eq!(twins.late.machine.query(&get.encode()), Reply::Got(None));
    assert_eq!(twins.late.machine.stamp_of_held(held.position), None);
    twins.check_before_purged_are_freed();
    twins.wait(1_000);
    assert_eq!(["q", "other"].map(|queue| twins.late.machine.available(queue)), [0, 1]);
    twins.assert_same_state();
}

#[test]
fn purged_dead_letters_do_not_keep_queues_or_tombstones_alive() {
    for is_deleted in [false, true] {
        let mut twins = MachinePair::new(LEVEL_MAX);
        let dead_letter = Some("dead".into());
        let retention = Retention { max_deliveries: Some(1), dead_letter, ..Retention::default() };
        twins.create(
            "q",
            QueueSettings { retention, unused_millis_max: Some(5_000), ..Default::default() },
        );
        twins.send("q", 0..large_message_count());
        twins.lease("q", 1_000);
        twins.wait(1_000);
        if is_deleted {
            twins.perform(&Operation::new("q", Action::Delete));
        }
        let removed = twins.perform(&Operation::new("dead", Action::Delete));
        assert_eq!(removed, Outcome::Removed(large_message_count()));
        twins.check_before_purged_are_freed();
        twins.wait(5_000);
        assert_eq!(twins.late.machine.queue_count(), 0);
        twins.assert_same_state();
    }
}

#[test]
fn a_purge_up_to_an_entry_keeps_the_later_messages_and_their_groups_however_many() {
    for later in [3, KEPT_PER_PURGE_MAX.get() as u64 + 1] {
        let mut twins = MachinePair::new(LEVEL_MAX);
        twins.create("q", QueueSettings { grouped: true, ..QueueSettings::default() });
        let send = |twins: &mut MachinePair, numbers: Range<u64>| {
            let in_group = |it: u64| SendOptions::default().in_group((it % 2).to_string());
            let all: Vec<_> =
                numbers.map(|it| (fixtures::message("q", it, Vec::new()), in_group(it))).collect();
            for some in all.chunks(4_096) {
                twins.perform(&Operation::new("q", Action::Send(some.into())));
            }
        };
        send(&mut twins, 0..large_message_count());
        let options = CallOptions {
            as_of: Some(twins.late.context.index),
            once: Some(CallId([1; 16])),
            ..Default::default()
        };
        send(&mut twins, large_message_count()..large_message_count() + later);
        let purge = Operation::new("q", Action::Purge).with(options);
        assert_eq!(twins.perform(&purge), Outcome::Removed(large_message_count()));
        assert_eq!(
            twins.perform(&purge),
            Outcome::Refused(Refusal::Repeated { result: large_message_count() })
        );
        twins.assert_same_state();
        assert_eq!(twins.late.machine.available("q"), later);
        twins.lease("q", 1_000);
        twins.assert_same_state();
    }
}
