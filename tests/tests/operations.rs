//! The guarantees of queue operations, one test each. Random mixes are compared with the reference model elsewhere.

mod calls;
mod consent;
mod delivery;
mod dropped;
mod failures;
mod full;
mod id_ranges;
mod jobs;
mod lasting;
mod missed;
mod records;
mod room;
mod tenants;
mod transient;

use engine::agreement::{LEVEL_MAX, LEVEL_OPERATIONS};
use engine::hlc::Hlc;
use engine::limits::Limits;
use engine::state_machine::{StateMachine, WatchOutcome};
use queues::{
    Accepted, Action, DeliveryInfo, Description, Inquiry, Invalid, LeaseRef, Operation, Outcome,
    Precondition, QueueSettings, Queues, ReceiveMode, RedriveState, Refusal, Reply, SendOptions,
    Settled, Settlement,
};
use tests::queues::{CheckedQueues, message};

const LEASE: u64 = 100;

/// The fixture under test: a queue state machine that is restored from its own snapshot before every operation.
struct Subject {
    queues: CheckedQueues,
    /// The outcome of each send; a message's number is its index.
    sent: Vec<Accepted>,
    level: u16,
}

fn encoded(operation: &Operation) -> Vec<u8> {
    let mut bytes = Vec::new();
    operation.encode_into(&mut bytes);
    bytes
}

fn settings(change: impl FnOnce(&mut QueueSettings)) -> Box<QueueSettings> {
    let mut settings = Box::default();
    change(&mut settings);
    settings
}

fn plain() -> SendOptions {
    SendOptions::default()
}

impl Subject {
    /// A fixture with one queue, `q`, whose settings `change` adjusts.
    fn with(change: impl FnOnce(&mut QueueSettings)) -> Self {
        Self::at(LEVEL_MAX, change)
    }

    fn at(level: u16, change: impl FnOnce(&mut QueueSettings)) -> Self {
        let queues = CheckedQueues::new(Limits::default());
        let mut subject = Self { queues, sent: Vec::new(), level };
        subject.queues.agree_on(level);
        assert_eq!(subject.act("q", Action::Create(settings(change))), Outcome::Done);
        subject
    }

    /// A fixture with `count` messages that were dead-lettered from `q` to `dead`.
    fn with_dead_letters(count: u32) -> Self {
        Self::with_dead_letters_at(LEVEL_MAX, count)
    }

    fn with_dead_letters_at(level: u16, count: u32) -> Self {
        let mut subject = Self::at(level, |it| {
            it.retention.max_deliveries = Some(1);
            it.retention.dead_letter = Some("dead".into());
        });
        subject.send_each(vec![plain(); count as usize]);
        subject.receive(count);
        subject.queues.wait(LEASE);
        subject
    }

    fn perform(&mut self, operation: &Operation) -> Outcome {
        let reply = self.reply(operation);
        Outcome::of(&reply).unwrap_or_else(|| panic!("{reply:?}"))
    }

    fn reply(&mut self, operation: &Operation) -> Reply {
        let restored = self.queues.restored();
        assert_eq!(restored.feeder.machine.digest(), self.queues.feeder.machine.digest());
        self.queues = restored;
        self.queues.agree_on(self.level);
        let reply = self.queues.feeder.apply(&encoded(operation));
        self.queues.feeder.machine.check_invariants();
        reply
    }

    fn act(&mut self, queue: &str, action: Action) -> Outcome {
        self.perform(&Operation::new(queue, action))
    }

    fn send(&mut self, options: SendOptions) -> Accepted {
        let send = Action::Send(vec![(message("q", self.sent.len() as u64), options)]);
        let Outcome::Sent(sent) = self.act("q", send) else { panic!("refused") };
        self.sent.push(sent[0]);
        sent[0]
    }

    fn send_each(&mut self, all: impl IntoIterator<Item = SendOptions>) {
        all.into_iter().for_each(|options| assert!(!self.send(options).sent.duplicate));
    }

    /// Leases up to `max` messages from `q`; returns their numbers, leases and delivery details.
    fn receive(&mut self, max: u32) -> (Vec<usize>, Vec<LeaseRef>, Vec<DeliveryInfo>) {
        let outcome =
            self.act("q", Action::Receive { max, mode: ReceiveMode::Lease { millis: LEASE } });
        let Outcome::Received { token, handouts, .. } = outcome else { panic!("{outcome:?}") };
        let held: Vec<_> =
            handouts.iter().map(|it| LeaseRef { position: it.delivered.position, token }).collect();
        let number = |held: &LeaseRef| {
            self.sent.iter().position(|it| it.sent.receipt.position == held.position).expect("sent")
        };
        (held.iter().map(number).collect(), held, handouts)
    }

    fn settle(&mut self, held: LeaseRef, how: Settlement) -> Settled {
        let outcome = self.act("q", Action::Settle(vec![(held, how)]));
        let Outcome::Settled(settled) = outcome else { panic!("{outcome:?}") };
        settled[0]
    }

    fn acknowledge(&mut self, held: LeaseRef) -> Settled {
        self.settle(held, Settlement::Acknowledge)
    }

    fn inquire(&self, inquiry: &Inquiry) -> Outcome {
        Outcome::of(&self.queues.feeder.machine.query(&inquiry.encode())).expect("an outcome")
    }

    fn describe(&self, queue: &str) -> Option<Description> {
        match self.inquire(&Inquiry::Describe { queue: queue.into() }) {
            Outcome::Described(description) => Some(*description),
            _ => None,
        }
    }

    fn redrive(&mut self, to: Option<&str>, per_second: Option<u32>) -> Outcome {
        self.act("dead", Action::StartRedrive { to: to.map(Into::into), per_second })
    }

    fn progress_after(&mut self, millis: u64) -> (RedriveState, u64) {
        self.queues.wait(millis);
        let redrive = &self.describe("dead").expect("the queue").redrives[0];
        (redrive.state, redrive.moved)
    }
}

#[test]
fn a_delayed_message_holds_no_other_back_and_then_has_its_place() {
    let mut it = Subject::with(|_| ());
    it.send_each([plain().delayed(50), plain(), plain(), plain().delayed(50), plain()]);
    assert_eq!(it.receive(1).0, [1]);
    it.queues.wait(50);
    assert_eq!(it.receive(9).0, [0, 2, 3, 4]);
}

#[test]
fn a_lease_counts_after_its_end_until_another_gets_the_message() {
    let mut it = Subject::with(|_| ());
    it.send_each([plain(), plain(), plain()]);
    let (_, first, handouts) = it.receive(3);
    it.queues.wait(LEASE);
    let again = it.receive(1).2[0];
    assert_eq!((again.delivered.attempt, again.first_delivered), (2, handouts[0].first_delivered));
    assert_eq!(it.acknowledge(first[0]), Settled::Expired);
    assert_eq!([0; 2].map(|_| it.acknowledge(first[1])), [Settled::Done, Settled::Gone]);
    assert_eq!(it.settle(first[2], Settlement::Extend { lease_millis: 999 }), Settled::Done);
    it.queues.wait(LEASE);
    assert_eq!(it.acknowledge(first[0]), Settled::Expired);
    let positions = first.iter().map(|held| held.position).collect();
    let Outcome::Leases(leases) = it.inquire(&Inquiry::Leases { queue: "q".into(), positions })
    else {
        panic!()
    };
    let tokens: Vec<_> = leases.iter().map(|lease| lease.map(|it| it.token)).collect();
    assert_eq!(tokens, [None, None, Some(first[2].token)]);
}

#[test]
fn groups_take_turns_and_a_held_message_blocks_only_its_own() {
    let mut it = Subject::with(|it| it.grouped = true);
    it.send_each(["a", "b", "a", "c", "b", "a"].map(|group| plain().in_group(group)));
    let (numbers, a, _) = it.receive(1);
    assert_eq!((numbers, it.receive(2).0), (vec![0], vec![1, 4]));
    it.acknowledge(a[0]);
    let (numbers, held, _) = it.receive(2);
    assert_eq!((numbers, it.receive(9).0), (vec![3, 2], vec![]));
    it.acknowledge(held[1]);
    assert_eq!(it.queues.woken(), 1);
    it.queues.wait(LEASE);
    assert_eq!(it.acknowledge(held[0]), Settled::Expired);
    assert_eq!(it.act("q", Action::Update(Box::default())), Outcome::Refused(Refusal::NotEmpty));
}

#[test]
fn a_key_ends_on_time_while_its_message_waits_and_with_a_purge() {
    let mut it = Subject::with(|_| ());
    let tick = || plain().keyed("tick", 50);
    let first = it.send(tick());
    it.queues.wait(40);
    let again = it.send(tick());
    assert_eq!(
        (again.id, again.sent.receipt, again.sent.duplicate),
        (first.id, first.sent.receipt, true)
    );
    it.queues.wait(10);
    it.send_each([tick()]);
    assert_eq!(it.act("q", Action::Purge), Outcome::Removed(2));
    it.send_each([tick()]);
}

#[test]
fn a_paused_queue_delivers_nothing_and_wakes_its_watchers_when_it_resumes() {
    let mut it = Subject::with(|it| it.paused = true);
    it.send_each([plain(), plain()]);
    assert_eq!((it.queues.woken(), it.receive(9).0), (0, vec![]));
    let watch = queues::Query::Available { queue: "q".into() }.encode();
    assert!(matches!(it.queues.feeder.machine.watch(&watch), WatchOutcome::Wait(_)));
    it.act("q", Action::Update(Box::default()));
    assert_eq!((it.queues.woken(), it.receive(9).0), (2, vec![0, 1]));
}

#[test]
fn a_precondition_sees_a_queue_that_was_deleted_and_created_again() {
    let mut it = Subject::with(|_| ());
    let revision = Precondition::Revision(it.describe("q").expect("the queue").revision);
    let send =
        Operation::new("q", Action::Send(vec![(message("q", 1), plain())])).provided(revision);
    it.act("q", Action::Delete);
    assert_eq!(it.perform(&send), Outcome::Refused(Refusal::NoQueue));
    it.act("q", Action::Create(Box::default()));
    assert_eq!(it.perform(&send), Outcome::Refused(Refusal::Changed));
}

#[test]
fn an_unused_queue_ends_only_when_it_is_empty() {
    let mut it = Subject::with(|it| it.unused_millis_max = Some(1_000));
    it.send(plain());
    it.queues.wait(5_000);
    let held = it.receive(1).1;
    it.acknowledge(held[0]);
    it.queues.wait(990);
    assert!(it.describe("q").is_some() && it.queues.feeder.machine.next_deadline().is_some());
    it.queues.wait(10);
    assert_eq!((it.describe("q"), it.queues.feeder.machine.queue_count()), (None, 0));
}

#[test]
fn an_unused_queue_with_messages_asks_for_at_most_an_entry_a_second() {
    let mut it = Subject::with(|it| it.unused_millis_max = Some(5));
    it.send(plain());
    it.queues.wait(5);
    let feeder = &it.queues.feeder;
    assert_eq!(feeder.machine.next_deadline(), Some(feeder.context.log_time.after_millis(1_000)));
}

#[test]
fn an_id_of_a_deleted_queue_keeps_its_own_receipt_beside_one_of_level_1() {
    let mut it = Subject {
        queues: CheckedQueues::new(Limits::default()),
        sent: Vec::new(),
        level: LEVEL_MAX,
    };
    it.queues.send("old", 0);
    it.queues.agree();
    let own = it.send(plain()).sent.receipt;
    it.act("old", Action::Purge);
    it.act("q", Action::Delete);
    assert_eq!(it.queues.send("q", 0).receipt, own);
}

#[test]
fn a_redrive_keeps_its_pace_and_its_messages_begin_anew() {
    let mut it = Subject::with_dead_letters(3);
    it.redrive(None, Some(2));
    assert_eq!(it.redrive(None, None), Outcome::Refused(Refusal::RedriveRunning));
    assert_eq!(it.progress_after(900), (RedriveState::Running, 2));
    assert_eq!(it.progress_after(100), (RedriveState::Completed, 3));
    let (numbers, _, handouts) = it.receive(9);
    assert_eq!((numbers, handouts[0].delivered.attempt), (vec![0, 1, 2], 1));
}

#[test]
fn dead_letters_outlive_their_queue_and_bring_their_dead_letter_queue_back() {
    let mut it = Subject::with_dead_letters(1);
    assert_eq!(it.act("dead", Action::Delete), Outcome::Removed(1));
    it.send(plain());
    it.receive(1);
    it.queues.wait(LEASE);
    it.act("q", Action::Delete);
    assert!(it.describe("q").is_none() && it.queues.get("dead", 1).is_some());
    assert_eq!(it.redrive(Some("q"), None), Outcome::Refused(Refusal::NoDestination));
    it.redrive(None, None);
    assert_eq!(it.progress_after(1), (RedriveState::Failed, 0));
    it.act("q", Action::Create(Box::default()));
    it.redrive(None, None);
    assert_eq!(it.receive(9).0, [1]);
}

#[test]
fn below_their_level_operations_are_answered_as_older_builds_answer_them() {
    let mut queues = CheckedQueues::new(Limits::default());
    let before = queues.snapshot();
    // Even with an invalid, empty queue name the reply must be `Undecodable`, since an older build fails to decode the
    // operation before it sees the name.
    for queue in ["q", ""] {
        let create = encoded(&Operation::new(queue, Action::Create(Box::default())));
        assert_eq!(queues.feeder.apply(&create), Reply::Invalid(Invalid::Undecodable));
    }
    assert_eq!(queues.snapshot(), before);
}

/// A state with message groups, a deduplication key, a delayed message, an expired lease, a tombstone, a queue that
/// expires when unused, and a running redrive.
fn one_of_each(level: u16) -> Subject {
    let mut it = Subject::with_dead_letters_at(level, 2);
    let grouped = settings(|it| {
        (it.grouped, it.unused_millis_max) = (true, Some(9_000));
        it.tags.insert("team".into(), "shop".into());
        it.retention.max_deliveries = Some(2);
        it.retention.dead_letter = Some("gone".into());
    });
    it.act("q", Action::Update(grouped));
    it.act("gone", Action::Delete);
    it.send_each([
        plain().in_group("a").keyed("k", 500),
        plain().in_group("a"),
        plain().delayed(500),
    ]);
    let held = it.receive(2).1;
    it.settle(held[0], Settlement::Release { delay_millis: 0 });
    it.redrive(None, Some(1));
    it.queues.wait(1);
    it
}

fn every_action() -> Vec<Vec<u8>> {
    let held = LeaseRef { position: Default::default(), token: engine::ids::LeaseToken(1) };
    let how = [
        Settlement::Acknowledge,
        Settlement::Release { delay_millis: 2 },
        Settlement::Extend { lease_millis: 3 },
    ];
    let actions = [
        Action::Send(vec![(message("q", 9), plain().delayed(1).in_group("g").keyed("k", 2))]),
        Action::Receive { max: 9, mode: ReceiveMode::Take },
        Action::Settle(how.map(|how| (held, how)).into()),
        Action::StartRedrive { to: Some("dead".into()), per_second: Some(5) },
        Action::CancelRedrive { id: 4 },
        Action::Purge,
        Action::Update(settings(|it| it.paused = true)),
        Action::Delete,
        Action::Create(settings(|it| it.grouped = true)),
    ];
    actions
        .map(|action| encoded(&Operation::new("q", action).provided(Precondition::Exists)))
        .into()
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().concat()
}

/// Pins the on-disk encodings: a snapshot, then each operation and the reply that its session caches.
#[test]
fn the_formats_stay_as_they_were_released() {
    let mut queues = one_of_each(LEVEL_OPERATIONS).queues;
    let mut lines = vec![hex(&queues.snapshot())];
    for operation in every_action() {
        let mut reply = Vec::new();
        Queues::write_reply(&queues.feeder.apply(&operation), &mut reply);
        lines.push(format!("{} {}", hex(&operation), hex(&reply)));
    }
    assert!(include_str!("operations.hex").lines().eq(&lines), "now:\n{}\n", lines.join("\n"));
}

fn with_one_byte_changed(bytes: &[u8]) -> impl Iterator<Item = Vec<u8>> {
    (0..bytes.len()).flat_map(move |at| {
        [0, 253, bytes[at] ^ 1, bytes[at] ^ 2, bytes[at] ^ 4]
            .map(|new| [&bytes[..at], &[new], &bytes[at + 1..]].concat())
    })
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn a_damaged_snapshot_is_refused_or_gives_a_state_that_works() {
    let mut accepted = 0;
    let snapshots =
        [one_of_each(LEVEL_OPERATIONS), calls::one_of_each()].map(|it| it.queues.snapshot());
    for bytes in snapshots.iter().flat_map(|bytes| with_one_byte_changed(bytes)) {
        let mut queues = CheckedQueues::new(Limits::default());
        if queues.feeder.machine.restore(&bytes).is_ok() {
            accepted += 1;
            // Move the log position past any that the snapshot may contain.
            let context = &mut queues.feeder.context;
            (context.index.0, context.term.0, context.log_time) = (1 << 63, 1 << 63, Hlc(1 << 63));
            for operation in [calls::every_action(), every_action()].concat() {
                queues.wait(1_000);
                queues.feeder.apply(&operation);
            }
        }
    }
    assert!(accepted > 100, "{accepted}");
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn a_damaged_operation_is_invalid_or_decodes_and_leaves_a_sound_state() {
    let before = calls::one_of_each().queues;
    for bytes in [every_action(), calls::every_action()]
        .concat()
        .iter()
        .flat_map(|bytes| with_one_byte_changed(bytes))
    {
        let mut queues = before.restored();
        // Validation accepts the operations of every level.
        queues.agree();
        let is_valid = queues.feeder.machine.validate(&bytes).is_ok();
        let reply = queues.feeder.apply(&bytes);
        assert_eq!(is_valid, !matches!(reply, Reply::Invalid(_)), "{bytes:?}");
        assert!(Outcome::of(&reply).is_none() || Operation::decode(&bytes).is_ok(), "{bytes:?}");
        queues.restored();
    }
}
