//! Restores the queues and the sessions from arbitrary bytes.
//!
//! Properties checked: the bytes are rejected, or they yield a state that satisfies its invariants, survives a round
//! trip through a snapshot, and handles further commands without a panic.

mod topics;

use arbitrary::{Arbitrary, Unstructured};
use engine::agreement::Agreement;
use engine::hlc::Hlc;
use engine::ids::{LogIndex, Sequence, Term};
use engine::limits::Limits;
use engine::session::{Sessions, Verdict};
use engine::state_machine::{CommandContext, RestoreError, StateMachine};
use queues::{Action, Command, Operation, Queues, ReceiveMode, Reply, Retention, SendOptions};

#[derive(Arbitrary, Debug)]
enum Case {
    Queues {
        snapshot: Vec<u8>,
        steps: Vec<Step>,
    },
    Sessions {
        snapshot: Vec<u8>,
    },
    /// A valid snapshot, built by the steps in `before`, since random bytes are seldom valid. The steps in `after` run
    /// once it is restored.
    Built {
        before: Vec<Step>,
        after: Vec<Step>,
    },
    /// Likewise, with one byte of the snapshot replaced.
    Damaged {
        before: Vec<Step>,
        at: u16,
        value: u8,
        after: Vec<Step>,
    },
}

/// An operation on the restored queues.
#[derive(Arbitrary, Debug)]
enum Step {
    Receive {
        queue: String,
        lease_millis: Option<u16>,
    },
    Limit {
        queue: String,
        max_deliveries: u8,
        dead_letter: String,
    },
    Purge {
        queue: String,
    },
    Wait {
        millis: u32,
    },
    /// An operation whose encoded action is arbitrary bytes.
    Operation {
        queue: bool,
        action: Vec<u8>,
    },
    Send {
        queue: bool,
        id: u8,
        delay_millis: u8,
        group: Option<bool>,
        key: Option<(bool, u8)>,
    },
    Topics(topics::Step),
    /// Any bytes as a command.
    Raw(Vec<u8>),
}

fn pick_queue_name(which: bool) -> String {
    if which { "a" } else { "b" }.into()
}

/// Runs this fuzz target on one input.
pub fn run(bytes: &[u8]) {
    let Ok(case) = Case::arbitrary_take_rest(Unstructured::new(bytes)) else { return };
    match case {
        Case::Queues { snapshot, steps } => check_queues_restore(&snapshot, &steps),
        Case::Sessions { snapshot } => check_sessions_restore(&snapshot),
        Case::Built { before, after } => check_queues_restore(&build_snapshot(&before), &after),
        Case::Damaged { before, at, value, after } => {
            let mut snapshot = build_snapshot(&before);
            let at = usize::from(at) % snapshot.len();
            snapshot[at] = value;
            check_queues_restore(&snapshot, &after);
        }
    }
}

/// Applies these steps at the newest cluster level, and returns a snapshot of the result.
fn build_snapshot(steps: &[Step]) -> Vec<u8> {
    let (limits, mut snapshot) = (Limits::default(), Vec::new());
    let mut queues = Queues::new(&limits);
    let mut context =
        CommandContext { term: Term(1), index: LogIndex(1), log_time: Hlc(1), offset: 0 };
    queues.agree(context.index, &Agreement::newest(&limits));
    for step in steps {
        advance(&mut context, step);
        perform(&mut queues, context, step);
        queues.check_invariants();
    }
    queues.snapshot(&mut snapshot);
    assert_eq!(restore_and_check(&snapshot).expect("we wrote it").digest(), queues.digest());
    snapshot
}

fn advance(context: &mut CommandContext, step: &Step) {
    context.index = context.index.next();
    let millis = if let Step::Wait { millis } = step { *millis } else { 1 };
    context.log_time = context.log_time.after_millis(u64::from(millis));
}

fn restore_and_check(snapshot: &[u8]) -> Result<Queues, RestoreError> {
    let mut queues = Queues::new(&Limits::default());
    queues.restore(snapshot)?;
    queues.check_invariants();
    Ok(queues)
}

fn check_queues_restore(snapshot: &[u8], steps: &[Step]) {
    let Ok(mut queues) = restore_and_check(snapshot) else { return };
    let mut written = Vec::new();
    queues.snapshot(&mut written);
    let mut twin = restore_and_check(&written).expect("we wrote it");
    assert_eq!(twin.digest(), queues.digest(), "a round trip changed the state");

    // Use a log index and timestamp later than any that the snapshot may contain.
    let index = LogIndex(1 << 63);
    let log_time = Hlc(u64::MAX / 2);
    let mut context = CommandContext { term: Term(1 << 63), index, log_time, offset: 0 };
    for step in steps {
        advance(&mut context, step);
        let replies = [&mut queues, &mut twin].map(|queues| perform(queues, context, step));
        assert_eq!(replies[0], replies[1], "two machines in one state answer differently");
        queues.check_invariants();
    }
    assert_eq!(twin.digest(), queues.digest(), "equal states diverged");
}

fn perform(queues: &mut Queues, context: CommandContext, step: &Step) -> Option<Reply> {
    queues.advance(context.index, context.log_time);
    let mut bytes = Vec::new();
    let command = match step {
        Step::Receive { queue, lease_millis } => {
            let take = ReceiveMode::Take;
            let mode = lease_millis
                .map_or(take, |millis| ReceiveMode::Lease { millis: u64::from(millis).max(1) });
            Command::Receive { queue: queue.clone(), max: 2, mode }
        }
        Step::Limit { queue, max_deliveries, dead_letter } => {
            let (max, dead_letter) = (u32::from(*max_deliveries), Some(dead_letter.clone()));
            let retention =
                Retention { max_deliveries: Some(max), dead_letter, ..Retention::default() };
            Command::Configure { queue: queue.clone(), retention }
        }
        Step::Purge { queue } => Command::Purge { queue: queue.clone() },
        Step::Wait { .. } => return None,
        Step::Topics(step) => return Some(queues.apply(context, &step.encode())),
        Step::Raw(bytes) => return Some(queues.apply(context, bytes)),
        Step::Operation { queue, action } => {
            Operation::new(pick_queue_name(*queue), Action::Purge).encode_into(&mut bytes);
            // Replace the encoded action, which follows the tag byte and the version byte.
            bytes.splice(2..3, action.iter().copied());
            return Some(queues.apply(context, &bytes));
        }
        Step::Send { queue, id, delay_millis, group, key } => {
            let mut options = SendOptions::default();
            options.delay_millis = (*delay_millis).into();
            options.group = group.map(pick_queue_name);
            options.key = key.map(|(key, millis)| (pick_queue_name(key), millis.into()));
            let message =
                queues::fixtures::message(&pick_queue_name(*queue), (*id).into(), Vec::new());
            Operation::new(pick_queue_name(*queue), Action::Send(vec![(message, options)]))
                .encode_into(&mut bytes);
            return Some(queues.apply(context, &bytes));
        }
    };
    command.encode_into(&mut bytes);
    Some(queues.apply(context, &bytes))
}

fn check_sessions_restore(snapshot: &[u8]) {
    let restored = |bytes: &[u8]| {
        let sessions = Sessions::restore(&Limits::default(), bytes, Queues::read_reply)?;
        sessions.check_invariants();
        Ok::<_, RestoreError>(sessions)
    };
    let Ok(mut sessions) = restored(snapshot) else { return };
    let mut written = Vec::new();
    sessions.snapshot(&mut written, Queues::write_reply);
    let again = restored(&written).expect("we wrote it");
    assert!(again.replies().eq(sessions.replies()), "a round trip changed the replies");
    let id = sessions.open(Hlc(u64::MAX));
    assert_eq!(sessions.check(id, Sequence(1)), Verdict::Apply);
    sessions.check_invariants();
}
