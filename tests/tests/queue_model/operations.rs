//! Histories that mix operations with commands on the same queues, and that begin at feature level 1, 6, 7 or 8.
//!
//! `PROPTEST_CASES=100000 cargo test --release --test suites queue_model::operations` runs many more.

use super::{QUEUES, Run, Step, WINDOW_MILLIS, check_damage, check_pieces, limits, message, step};
use engine::agreement::{LEVEL_IDEMPOTENT_CALLS, LEVEL_LEFTOVER_REORDER_BUFFERS, LEVEL_OPERATIONS};
use engine::hlc::Hlc;
use engine::ids::{LeaseToken, LogIndex, Position};
use engine::state_machine::{StateMachine, WatchOutcome};
use proptest::collection::vec;
use proptest::prelude::*;
use queues::{
    Action, Backoff, CallId, CallOptions, Consent, DropCause, DroppedFilter, Inquiry, LeaseRef,
    Message, Operation, Outcome, Overflow, Precondition, Query, QueueSettings, Queues, ReceiveMode,
    Reply, SendOptions, Settlement, order_by_sent_at,
};
use sim::history::Request;
use sim::streams::Stream;
use std::sync::LazyLock;

/// The leases in the reply to a receive, whether it was sent as a command or as an operation.
pub(super) fn leases(reply: &Reply) -> Vec<LeaseRef> {
    let (token, deliveries) = match (reply.clone(), Outcome::of(reply)) {
        (Reply::Received { token, deliveries, .. }, _) => (token, deliveries),
        (_, Some(Outcome::Received { token, handouts, .. })) => {
            (token, handouts.iter().map(|handout| handout.delivered).collect())
        }
        _ => return Vec::new(),
    };
    deliveries.iter().map(|delivered| LeaseRef { position: delivered.position, token }).collect()
}

/// Generates a random request that is usually valid for its queue's current state.
pub(super) fn draw(run: &Run, seed: u64) -> Request {
    let stream = &mut Stream::new(seed, "operation");
    let queue = stream.weighted(&[3, 2, 1]);
    let name = QUEUES[queue];
    let described = Outcome::of(
        &run.model.queues.read(&Request::Inquiry(Inquiry::Describe { queue: name.into() })),
    );
    let (settings, revision, redrive) = match described {
        Some(Outcome::Described(it)) => (it.settings, it.revision, it.redrives.first().cloned()),
        _ if stream.one_in(2) => {
            let settings = changed(stream, name, QueueSettings::default());
            return Request::Operation(Operation::new(name, Action::Create(settings)));
        }
        _ => Default::default(),
    };
    let count = 0..stream.between(1, 4);
    let action = match stream.weighted(&[24, 24, 20, 2, 1, 9, 3, 6, 2, 1, 6, 4, 7, 1, 2]) {
        0 => Action::Send(count.map(|_| sending(stream, run, queue, settings.grouped)).collect()),
        1 => {
            let lease = ReceiveMode::Lease { millis: stream.skewed(1, 60) };
            let mode = if stream.one_in(6) { ReceiveMode::Take } else { lease };
            Action::Receive { max: count.end as u32, mode }
        }
        2 => Action::Settle(count.map(|_| settlement(stream, run)).collect()),
        3 => Action::Purge,
        4 => Action::Create(changed(stream, name, settings)),
        5 => Action::Update(changed(stream, name, settings)),
        6 => Action::Delete,
        7 => Action::StartRedrive {
            to: stream.one_in(2).then(|| stream.pick(&QUEUES).to_owned()),
            per_second: stream.pick(&[None, None, Some(1), Some(3)]),
        },
        8 => Action::CancelRedrive { id: redrive.map_or(0, |it| it.id - stream.between(0, 1)) },
        9 => Action::Touch,
        10 => Action::Nack {
            leases: count.map(|_| settlement(stream, run).0).collect(),
            delay_millis: stream.pick(&[0, 0, 3]),
            reason: "é".repeat(stream.pick(&[1, 49, 256])),
        },
        11 => Action::RedriveMessage {
            id: match &run.model.browse(name)[..] {
                [] => super::id(0),
                all => {
                    let position = all[stream.below(all.len())].receipt.position;
                    run.model.bodies[run.model.copies.get(&position).unwrap_or(&position)].id
                }
            },
            to: stream.one_in(3).then(|| stream.pick(&QUEUES).to_owned()),
        },
        12 => Action::RestoreDropped {
            filter: filter(stream, run),
            places: vec![0; count.end as usize],
        },
        13 => Action::DiscardDropped(filter(stream, run)),
        _ => return order_by_sent_at(name, stream.pick(&[None, Some(5), Some(30)])).into(),
    };
    let revision = Precondition::Revision(revision + stream.pick(&[0, 0, 1]));
    let precondition =
        [Precondition::None, Precondition::Exists, revision][stream.weighted(&[8, 1, 1])];
    let name =
        if stream.one_in(50) && !matches!(action, Action::Send(_)) { "\0sent at\0a" } else { name };
    let mut options = CallOptions::default();
    if !matches!(action, Action::Send(_)) && uses_calls(stream, run) {
        options.once = stream.one_in(2).then(|| CallId([stream.below(3) as u8; 16]));
        let as_of = LogIndex((run.context.index.0 + 1).saturating_sub(stream.skewed(0, 30)));
        options.as_of = stream.one_in(2).then_some(as_of);
        options.is_detailed = !stream.one_in(4);
        options.consent = consent(stream, run);
    }
    Request::Operation(Operation::new(name, action).provided(precondition).with(options))
}

/// Often for a command that the current level takes with one, and rarely below it.
pub(super) fn consent(stream: &mut Stream, run: &Run) -> Option<Consent> {
    let seen = LogIndex((run.context.index.0 + 1).saturating_sub(stream.skewed(0, 30)));
    let end = Hlc::from_millis(run.context.log_time.millis() + stream.between(0, 2));
    let consent = stream.pick(&[
        Consent::NOTHING,
        Consent::UpTo(seen),
        Consent::UpTo(seen),
        Consent::Until(end),
    ]);
    let is_taken =
        run.agreement.is_some_and(|it| it.level >= engine::agreement::LEVEL_SAFE_DEFAULTS);
    stream.one_in(if is_taken { 2 } else { 30 }).then_some(consent)
}

/// Whether a request uses the features of `LEVEL_IDEMPOTENT_CALLS`: often from that level on, rarely below it.
fn uses_calls(stream: &mut Stream, run: &Run) -> bool {
    stream.one_in(if run.agreement.is_some_and(|it| it.level >= LEVEL_IDEMPOTENT_CALLS) {
        2
    } else {
        30
    })
}

pub(super) fn sending(
    stream: &mut Stream,
    run: &Run,
    queue: usize,
    is_grouped: bool,
) -> (Message, SendOptions) {
    let number = if stream.one_in(4) { stream.below(8) } else { stream.below(256) };
    let mut message = message(number as u8, queue, stream.below(40));
    message.sent_at = Hlc::from_millis(run.context.log_time.millis() - stream.between(0, 20));
    if stream.one_in(20) {
        message.headers.push(("wide".into(), "w".repeat(2_000)));
    }
    let mut options = SendOptions::default();
    if stream.one_in(4) {
        options = options.delayed(stream.skewed(1, 300));
    }
    if stream.chance(if is_grouped { 850_000 } else { 10_000 }) {
        options = options.in_group(stream.pick(&["x", "y", "z"]));
    }
    if stream.one_in(3) {
        options = options.keyed(stream.pick(&["k", "l", "m"]), stream.skewed(1, 2_000));
    }
    (message, options)
}

pub(super) fn settlement(stream: &mut Stream, run: &Run) -> (LeaseRef, Settlement) {
    let received = &run.received;
    let never = LeaseRef { position: Position::default(), token: LeaseToken(1) };
    let mut held = *received.iter().rev().nth(stream.skewed(0, 15) as usize).unwrap_or(&never);
    if stream.one_in(10) {
        held.token = LeaseToken(stream.pick(&[0, held.token.0 - 1, held.token.0 + 1]));
    }
    let release = Settlement::Release { delay_millis: stream.pick(&[0, 0, 3, 40]) };
    let extend = Settlement::Extend { lease_millis: stream.skewed(1, 60) };
    if uses_calls(stream, run) {
        let hide = Settlement::Hide { millis: stream.pick(&[0, 3, 40]) };
        let defer = Settlement::Defer { delay_millis: 1 + held.token.0 % 40 };
        return (held, stream.pick(&[Settlement::Return, defer, Settlement::Remove, hide]));
    }
    (held, stream.pick(&[Settlement::Acknowledge, release, release, extend]))
}

pub(super) fn changed(
    stream: &mut Stream,
    queue: &str,
    mut settings: QueueSettings,
) -> Box<QueueSettings> {
    settings.grouped ^= stream.one_in(3);
    settings.paused = stream.one_in(6);
    settings.unused_millis_max = stream.one_in(4).then(|| stream.pick(&[1, 20, 60, 1_000, 1_500]));
    settings.tags.insert("owner".into(), stream.below(3).to_string());
    settings.attributes.insert(stream.below(3).to_string(), "set".into());
    settings.attributes.insert("DelaySeconds".into(), u8::from(stream.one_in(16)).to_string());
    let retention = &mut settings.retention;
    [retention.max_age_millis, retention.max_bytes, retention.max_messages] =
        [(100, 3), (600, 8), (10, 8)]
            .map(|(max, odds)| stream.one_in(odds).then(|| stream.between(1, max)));
    if stream.one_in(2) {
        retention.max_deliveries = Some(stream.pick(&[1, 1, 2, 3]));
        retention.dead_letter = Some(stream.pick(&QUEUES).to_owned()).filter(|it| it != queue);
    }
    settings.backoff =
        stream.one_in(8).then(|| Backoff::new(stream.pick(&[1, 5]), stream.pick(&[5, 30])));
    settings.keep_dropped_millis =
        stream.one_in(8).then(|| stream.pick(&[0, 10, 100, 5_000, 4 * 86_400_000]));
    settings.overflow = if stream.one_in(12) {
        Overflow::Reject
    } else {
        stream.pick(&[Overflow::Unset, Overflow::Unset, Overflow::Unset, Overflow::DropOldest])
    };
    Box::new(settings)
}

fn filter(stream: &mut Stream, run: &Run) -> Box<DroppedFilter> {
    let mut it = DroppedFilter::default();
    it.cause = stream.one_in(4).then(|| stream.pick(DropCause::ALL));
    it.id = stream.one_in(8).then(|| super::id(stream.below(8) as u8));
    [it.since_millis, it.until_millis] = [(); 2].map(|()| {
        stream
            .one_in(6)
            .then(|| run.context.log_time.millis().saturating_sub(stream.skewed(0, 100)))
    });
    it.into()
}

fn mixed(len_max: usize) -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        28 => any::<u64>().no_shrink().prop_map(Step::Operate),
        12 => step(),
        4 => (1u64..20).prop_map(|millis| Step::Wait { millis }),
        1 => Just(Step::Wait { millis: 990 }),
    ];
    vec(step, 0..len_max)
}

/// A history with rising feature levels: optional steps at each of the levels 1, 6 and 7, then many at level 7 or 8.
fn rising() -> impl Strategy<Value = Vec<Step>> {
    let early = || prop::option::of(mixed(50));
    let last = prop_oneof![1 => Just(LEVEL_OPERATIONS), 3 => Just(LEVEL_IDEMPOTENT_CALLS)];
    (early(), early(), early(), last, mixed(150)).prop_map(|(first, sixth, seventh, last, rest)| {
        let at = |level, steps: Option<Vec<Step>>| {
            let agree = Step::Agree { window_millis: WINDOW_MILLIS, level };
            steps.map(|steps| [vec![agree], steps].concat())
        };
        let later = [
            at(LEVEL_LEFTOVER_REORDER_BUFFERS, sixth),
            at(LEVEL_OPERATIONS, seventh),
            at(last, Some(rest)),
        ];
        first.into_iter().chain(later.into_iter().flatten()).flatten().collect()
    })
}

/// For each queue, the key under which its waiting receivers are woken.
static WATCHES: LazyLock<[WatchOutcome; 3]> = LazyLock::new(|| {
    QUEUES
        .map(|name| Queues::new(&limits()).watch(&Query::Available { queue: name.into() }.encode()))
});

/// Performs a step, and checks that it wakes a watcher for each further receiver that a queue can serve.
pub(super) fn perform_watched(run: &mut Run, step: &Step, new_entry: bool) {
    let before = QUEUES.map(|name| run.model.queues.ready_count(name));
    run.perform(step, new_entry);
    let mut woken = Vec::new();
    run.machine.take_woken(&mut woken);
    for ((name, before), watch) in QUEUES.into_iter().zip(before).zip(&*WATCHES) {
        let gained = run.model.queues.ready_count(name).saturating_sub(before);
        if gained > 0 {
            let count = woken.iter().filter(|key| WatchOutcome::Wait(**key) == *watch).count();
            assert!(count as u64 >= gained, "{name}: {count} woken for {gained} by {step:?}");
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(tests::runs(64)))]

    #[test]
    fn queues_answer_and_wake_like_the_model(steps in rising(), new_entries: u64) {
        let mut run = Run::new();
        for (step, at) in steps.iter().zip(0..) {
            let new_entry = new_entries.rotate_left(at) & 1 == 1;
            perform_watched(&mut run, step, new_entry);
            run.compare();
            if at % 16 == 15 {
                run.compare_lookups();
            }
            if new_entry {
                run.follow_body_changes();
            }
        }
    }

    #[test]
    fn a_snapshot_in_pieces_is_that_of_when_it_began(
        steps in rising(),
        at in any::<prop::sample::Index>(),
        pieces in vec(0usize..60, 80),
        restored: bool,
    ) {
        let (before, during) = steps.split_at(at.index(steps.len()));
        check_pieces(before, during, pieces, restored);
    }

    #[test]
    fn a_damaged_snapshot_is_refused_or_a_sound_state(
        before in rising(),
        after in mixed(60),
        at in any::<prop::sample::Index>(),
        value in prop_oneof![0u8..4, any::<u8>()],
    ) {
        check_damage(&before, &after, at, value, false);
    }
}
