//! Histories with jobs among all other requests.
//!
//! `PROPTEST_CASES=100000 cargo test --release --test suites queue_model::jobs` runs many more.

use super::operations::{changed, sending, settlement};
use super::{Body, Model, QUEUES, Run, Step, WINDOW_MILLIS};
use super::{check_damage, check_pieces, id, message, step, topics};
use engine::agreement::{LEVEL_DROPPED_MESSAGES, LEVEL_MAX};
use engine::ids::{LogIndex, Position};
use engine::state_machine::unstable::Capabilities;
use engine::state_machine::{BodyRef, CommandContext, StateMachine, WatchOutcome};
use proptest::collection::vec;
use proptest::prelude::*;
use queues::{
    Action, CallId, CallOptions, Inquiry, JobNote, JobRef, LeaseRef, Message, Operation, Outcome,
    Put, Queues, ReceiveMode, SendOptions, Settlement, TASK_HEADER, Transaction,
};
use sim::history::Request;
use sim::streams::Stream;

impl Model {
    /// Notes the bodies of the results that a transaction has stored, which its reply does not name.
    pub(super) fn note_results(&mut self, context: CommandContext, transaction: &Transaction) {
        let (bytes, mut spans) = (Request::Transaction(transaction.clone()).encode(), Vec::new());
        Queues::bodies_of(&bytes, &mut spans);
        for ((_, result), span) in transaction.results.iter().zip(&spans[transaction.put.len()..]) {
            let position =
                Position { index: context.index, offset: context.offset + span.start as u32 };
            let body =
                Body { id: result.id, sent: context.log_time, position, encoded: result.encode() };
            self.bodies.insert(position, body);
        }
    }
}

pub(super) fn draw(run: &Run, seed: u64) -> Request {
    let stream = &mut Stream::new(seed, "jobs");
    let mut queue = stream.weighted(&[3, 2, 1]);
    let describe = Request::Inquiry(Inquiry::Describe { queue: QUEUES[queue].into() });
    let settings = match Outcome::of(&run.model.queues.read(&describe)) {
        Some(Outcome::Described(it)) => it.settings,
        _ => Default::default(),
    };
    let mut options = CallOptions::default();
    let action = match stream.weighted(&[8, 8, 3, 5, 7, 2]) {
        0 => Action::Send(
            (0..stream.between(1, 3)).map(|_| job(stream, run, queue, settings.grouped)).collect(),
        ),
        1 => {
            options.once = stream.one_in(4).then(|| CallId([stream.below(2) as u8; 16]));
            let mode = ReceiveMode::Lease { millis: stream.skewed(1, 200) };
            Action::ReceiveAs { max: 2, mode, worker: "w".repeat(stream.pick(&[1, 64])) }
        }
        2 => {
            let (held, text) = (settlement(stream, run).0, "n".repeat(stream.pick(&[0, 1, 128])));
            queue = holder(run, held).unwrap_or(queue);
            let note = if stream.one_in(2) {
                JobNote::Progress(text)
            } else {
                JobNote::ResultOmitted(text)
            };
            Action::Note(held, note)
        }
        3 => {
            let as_of = LogIndex((run.context.index.0 + 1).saturating_sub(stream.skewed(0, 30)));
            options.as_of = stream.one_in(3).then_some(as_of);
            Action::Cancel(wanted(stream, run, queue))
        }
        4 => return Request::Transaction(completion(stream, run)),
        _ => {
            let mut new = changed(stream, QUEUES[queue], settings);
            new.keep_finished_millis =
                stream.pick(&[None, Some(0), Some(40), Some(5_000), Some(1 << 30)]);
            options.resets = u32::from(new.keep_finished_millis.is_none()) << 7;
            Action::Update(new)
        }
    };
    Request::Operation(Operation::new(QUEUES[queue], action).with(options))
}

fn job(stream: &mut Stream, run: &Run, queue: usize, is_grouped: bool) -> (Message, SendOptions) {
    let (mut message, mut options) = sending(stream, run, queue, is_grouped);
    options.track = !stream.one_in(5);
    // The model shares keys between tasks, so each task gets keys of its own.
    if let Some((key, _)) = options.key.as_mut().filter(|_| stream.one_in(2)) {
        message.headers.push((TASK_HEADER.into(), "t".into()));
        key.push('t');
    }
    (message, options)
}

fn wanted(stream: &mut Stream, run: &Run, queue: usize) -> JobRef {
    match &run.model.queues.open_jobs(QUEUES[queue])[..] {
        open @ [_, ..] if !stream.one_in(3) => stream.pick(open).1.into(),
        _ if stream.one_in(3) => id(stream.below(8) as u8).into(),
        _ => JobRef::Key {
            key: stream.pick(&["k", "kt"]).into(),
            task: stream.one_in(2).then(|| "t".into()),
        },
    }
}

pub(super) fn holder(run: &Run, held: LeaseRef) -> Option<usize> {
    QUEUES
        .iter()
        .position(|it| run.model.browse(it).iter().any(|it| it.receipt.position == held.position))
}

/// Acknowledges some deliveries with results, whose ids may be those of other messages.
fn completion(stream: &mut Stream, run: &Run) -> Transaction {
    let mut it = Transaction::default();
    for at in 0..stream.between(1, 2) as u32 {
        let held = settlement(stream, run).0;
        let queue = holder(run, held).unwrap_or(0);
        it.settle.push((QUEUES[queue].into(), held, Settlement::Acknowledge));
        let result = message(stream.below(8) as u8, queue, stream.below(40));
        it.results.extend((!stream.one_in(4)).then_some((at, result)));
    }
    if stream.one_in(3) {
        let queue = stream.below(QUEUES.len());
        let (message, options) = job(stream, run, queue, false);
        it.put.push(Put::send(message, options));
    }
    it
}

/// Compares the records, and where their messages and results are stored.
fn compare(run: &Run) {
    let query = |inquiry: Inquiry| run.machine.query(&inquiry.encode());
    for name in QUEUES {
        run.model.queues.audit_jobs(name, &|inquiry| Outcome::of(&query(inquiry))).unwrap();
        let reply =
            query(Inquiry::Jobs { queue: name.into(), state: None, before: None, max: 256 });
        let Some(Outcome::Jobs(page)) = Outcome::of(&reply) else { continue };
        let named = page
            .jobs
            .iter()
            .flat_map(|it| [Some(it.receipt.position), it.result.map(|it| it.position)]);
        let expected = named.flatten().map(|position| {
            let body = &run.model.bodies[run.model.copies.get(&position).unwrap_or(&position)];
            BodyRef { position: body.position, len: body.encoded.len() as u32 }
        });
        let mut bodies = Vec::new();
        Queues::bodies(&reply, &mut bodies);
        assert_eq!(bodies, Vec::from_iter(expected));
    }
}

/// Performs a step, and checks that it wakes whoever waits for a job that it ends.
fn perform_watched(run: &mut Run, step: &Step, new_entry: bool) {
    let watches = QUEUES.into_iter().flat_map(|name| {
        let jobs = run.model.queues.open_jobs(name).into_iter();
        jobs.map(|(_, id)| Inquiry::Job { queue: name.into(), job: id.into() })
    });
    let watches = Vec::from_iter(watches.map(|it| (run.machine.watch(&it.encode()), it)));
    run.perform(step, new_entry);
    while !run.machine.is_tidy() {
        run.machine.tidy();
    }
    let mut woken = Vec::new();
    run.machine.take_woken(&mut woken);
    for (before, watch) in watches {
        if let WatchOutcome::WaitForBroadcast(key) = before {
            let is_ready = run.machine.watch(&watch.encode()) == WatchOutcome::Ready;
            assert!(!is_ready || woken.contains(&key), "{watch:?} hangs after {step:?}");
        }
    }
}

fn mixed(len_max: usize) -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        24 => any::<u64>().no_shrink().prop_map(Step::UseJobs),
        14 => any::<u64>().no_shrink().prop_map(Step::Operate),
        8 => any::<u64>().no_shrink().prop_map(Step::UseTopics),
        8 => step(),
        3 => (1u64..20).prop_map(|millis| Step::Wait { millis }),
    ];
    vec(step, 0..len_max)
}

/// A few steps at level 10, which refuses jobs, and then many at the newest.
fn history() -> impl Strategy<Value = Vec<Step>> {
    let agree = |level| vec![Step::Agree { window_millis: WINDOW_MILLIS, level }];
    (mixed(12), mixed(160)).prop_map(move |(early, late)| {
        [agree(LEVEL_DROPPED_MESSAGES), early, agree(LEVEL_MAX), late].concat()
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(tests::runs(64)))]

    #[test]
    fn jobs_answer_and_wake_like_the_model(steps in history(), new_entries: u64, bounds: u64) {
        let _lowered = topics::lower_bounds(bounds);
        let mut run = Run::new();
        for (step, at) in steps.iter().zip(0..) {
            let new_entry = new_entries.rotate_left(at) & 1 == 1;
            perform_watched(&mut run, step, new_entry);
            run.compare();
            compare(&run);
            if new_entry {
                run.follow_body_changes();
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
