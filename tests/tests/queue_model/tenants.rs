//! Histories with tenants, limits and snoozes among all other requests.
//!
//! `PROPTEST_CASES=100000 cargo test --release --test suites queue_model::tenants` runs many more.

use super::jobs::holder;
use super::operations::{changed, sending, settlement};
use super::{QUEUES, Run, Step, WINDOW_MILLIS, check_damage, check_pieces, step, topics};
use engine::agreement::{LEVEL_DROPPED_MESSAGES, LEVEL_MAX};
use engine::state_machine::unstable::Capabilities;
use engine::state_machine::{StateMachine, WatchOutcome};
use proptest::collection::vec;
use proptest::prelude::*;
use queues::{
    Action, Command, Inquiry, Message, Operation, Outcome, Query, QueueSettings, Rate, ReceiveMode,
    Settlement, TENANT_HEADER, TenantLimits, Transaction,
};
use sim::history::Request;
use sim::streams::Stream;

const TENANTS: [&str; 4] = ["s", "t", "u", "v"];

pub(super) fn draw(run: &Run, seed: u64) -> Request {
    let stream = &mut Stream::new(seed, "tenants");
    let mut queue = stream.weighted(&[5, 2, 1]);
    let describe = Request::Inquiry(Inquiry::Describe { queue: QUEUES[queue].into() });
    let settings = match Outcome::of(&run.model.queues.read(&describe)) {
        Some(Outcome::Described(it)) => it.settings,
        _ => Default::default(),
    };
    let mut options = queues::CallOptions::default();
    let action = match stream.weighted(&[8, 3, 10, 7, 3, 2, 1, 2, 2]) {
        0 => Action::Send(Vec::from_iter((0..stream.between(1, 6)).map(|_| {
            let (message, mut options) = sending(stream, run, queue, settings.grouped);
            options.priority = if settings.grouped { 0 } else { stream.pick(&[0, 0, 0, 1, 255]) };
            options.track = stream.one_in(8);
            (with_tenant(stream, message), options)
        }))),
        1 => {
            let message = sending(stream, run, queue, false).0;
            let message = Message { headers: Vec::new(), ..message };
            return Command::Send { messages: vec![with_tenant(stream, message)] }.into();
        }
        2 => {
            let lease = ReceiveMode::Lease { millis: stream.skewed(1, 200) };
            let mode = if stream.one_in(6) { ReceiveMode::Take } else { lease };
            Action::Receive { max: stream.pick(&[1, 1, 2, 5]), mode }
        }
        3 => {
            let (held, other) = settlement(stream, run);
            queue = holder(run, held).unwrap_or(queue);
            let (delay_millis, holds_tenant) = (stream.skewed(1, 100), stream.one_in(2));
            let snooze = Settlement::Snooze { delay_millis, holds_tenant };
            Action::Settle(vec![(held, stream.pick(&[snooze, other]))])
        }
        4 => {
            let new = limited(stream, QUEUES[queue], settings);
            options.resets = !new.non_default_settings_mask() & 0b1111 << 8;
            Action::Update(new)
        }
        5 => {
            let mut limits = TenantLimits::default();
            limits.concurrency = stream.pick(&[None, None, Some(0), Some(1), Some(3)]);
            limits.rate = rate(stream);
            Action::LimitTenant(stream.pick(&TENANTS).into(), limits)
        }
        6 => Action::EndSnooze(stream.pick(&[None, Some("s"), Some("t")]).map(Into::into)),
        7 => return Request::Transaction(extensions(stream, run)),
        _ => {
            let Request::Transaction(mut it) = topics::draw(run, seed) else {
                return topics::draw(run, seed);
            };
            it.put.iter_mut().for_each(|it| it.message = with_tenant(stream, it.message.clone()));
            return Request::Transaction(it);
        }
    };
    Request::Operation(Operation::new(QUEUES[queue], action).with(options))
}

fn with_tenant(stream: &mut Stream, mut message: Message) -> Message {
    let name = match stream.weighted(&[40, 10, 1]) {
        0 => TENANTS[stream.weighted(&[4, 3, 2, 1])].into(),
        1 => return message,
        _ => "n".repeat(stream.pick(&[0, 128, 129])),
    };
    message.headers.push((TENANT_HEADER.into(), name));
    message
}

fn rate(stream: &mut Stream) -> Option<Rate> {
    let rate = Rate::new(stream.pick(&[1, 3, 7]), stream.pick(&[1, 20, 100, 5_000]));
    stream.one_in(2).then(|| rate.burst(stream.pick(&[1, 1, 2, 5])))
}

fn limited(stream: &mut Stream, queue: &str, old: QueueSettings) -> Box<QueueSettings> {
    let mut it = if stream.one_in(3) { changed(stream, queue, old) } else { old.into() };
    for _ in 0..2 {
        let leases = stream.pick(&[None, Some(1), Some(2), Some(4)]);
        match stream.weighted(&[1, 1, 2, 2]) {
            0 => it.concurrency = leases.map(|it| it + 1),
            1 => it.rate = rate(stream),
            2 => it.tenant_concurrency = leases,
            _ => it.tenant_rate = rate(stream),
        }
    }
    it
}

/// Extends several leases at once, which may have ended.
fn extensions(stream: &mut Stream, run: &Run) -> Transaction {
    let mut it = Transaction::default();
    for _ in 0..stream.between(1, 3) {
        let held = settlement(stream, run).0;
        let queue = QUEUES[holder(run, held).unwrap_or(0)];
        it.settle.push((queue.into(), held, Settlement::Extend { lease_millis: 50 }));
    }
    it
}

/// Performs a step, and checks that it wakes a consumer of each queue in which it makes a message eligible.
fn perform_watched(run: &mut Run, step: &Step, new_entry: bool) {
    let watch = |run: &Run, name: &str| {
        run.machine.watch(&Query::Available { queue: name.into() }.encode())
    };
    let before = QUEUES.map(|name| watch(run, name));
    run.perform(step, new_entry);
    while !run.machine.is_tidy() {
        run.machine.tidy();
    }
    let mut woken = Vec::new();
    run.machine.take_woken(&mut woken);
    for (name, before) in QUEUES.into_iter().zip(before) {
        if let WatchOutcome::Wait(key) = before {
            let is_ready = watch(run, name) == WatchOutcome::Ready;
            assert!(!is_ready || woken.contains(&key), "{name} withholds after {step:?}");
        }
    }
}

fn mixed(len_max: usize) -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        40 => any::<u64>().no_shrink().prop_map(Step::UseTenants),
        8 => any::<u64>().no_shrink().prop_map(Step::Operate),
        4 => any::<u64>().no_shrink().prop_map(Step::UseTopics),
        3 => any::<u64>().no_shrink().prop_map(Step::UseJobs),
        6 => step(),
        5 => (1u64..20).prop_map(|millis| Step::Wait { millis }),
    ];
    vec(step, 0..len_max)
}

/// A few steps at level 10, which ignores tenants and refuses limits, and then many at the newest.
fn history() -> impl Strategy<Value = Vec<Step>> {
    let agree = |level| vec![Step::Agree { window_millis: WINDOW_MILLIS, level }];
    (mixed(12), mixed(200)).prop_map(move |(early, late)| {
        [agree(LEVEL_DROPPED_MESSAGES), early, agree(LEVEL_MAX), late].concat()
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(tests::runs(64)))]

    #[test]
    fn tenants_are_served_and_woken_like_the_model(steps in history(), new_entries: u64, bounds: u64) {
        let _lowered = topics::lower_bounds(bounds);
        let mut run = Run::new();
        for (step, at) in steps.iter().zip(0..) {
            perform_watched(&mut run, step, new_entries.rotate_left(at) & 1 == 1);
            run.compare();
            let ask = |it: Inquiry| Outcome::of(&run.machine.query(&it.encode()));
            for name in QUEUES {
                run.model.queues.audit_tenants(name, !run.is_restored, &ask).unwrap();
            }
        }
    }

    #[test]
    fn a_snapshot_in_pieces_is_that_of_when_it_began(
        steps in history(),
        at in any::<prop::sample::Index>(),
        pieces in vec(0usize..60, 80),
        restored: bool,
    ) {
        let (before, during) = steps.split_at(at.index(steps.len()));
        check_pieces(before, during, pieces, restored);
    }

    #[test]
    fn a_damaged_snapshot_is_refused_or_a_sound_state(
        before in history(),
        after in mixed(60),
        at in any::<prop::sample::Index>(),
        value in prop_oneof![0u8..4, any::<u8>()],
    ) {
        check_damage(&before, &after, at, value, false);
    }
}
