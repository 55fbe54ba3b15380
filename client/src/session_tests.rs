//! Tests the window against the engine's session table, with lost, refused and reordered messages.
#![allow(clippy::unwrap_used, reason = "a test may fail")]

use super::*;
use engine::hlc::Hlc;
use engine::limits::Limits;
use engine::session::{Sessions, Verdict};
use proptest::prelude::*;
use queues::Invalid;

const PLACEHOLDER: &[u8] = b"placeholder";

/// A model of how a cluster applies blocks, across leaders.
struct Log {
    sessions: Sessions<Reply>,
    /// The commands that took effect, in order.
    applied: Vec<Vec<u8>>,
    /// Selects the commands that nodes refuse.
    refused: fn(&[u8]) -> bool,
}

enum Answer {
    Applied(Vec<Result<Reply, CommandError>>),
    Invalid(usize),
}

impl Log {
    fn new(refused: fn(&[u8]) -> bool) -> (Self, Window<u64>) {
        let mut sessions = Sessions::new(&Limits::default());
        let session = sessions.open(Hlc::ZERO);
        let log = Self { sessions, applied: Vec::new(), refused };
        (log, Window::new(session, &crate::protocol::QueueProtocol, PLACEHOLDER.to_vec()))
    }

    fn propose(&mut self, bytes: &[u8]) -> Answer {
        let block = Block::parse(bytes).unwrap();
        if let Some(at) = block.commands().position(|(_, command)| (self.refused)(command)) {
            return Answer::Invalid(at);
        }
        self.sessions.touch(block.session, block.acked_below, Hlc::ZERO);
        let mut sequence = block.first_sequence;
        let mut results = Vec::new();
        for (_, command) in block.commands() {
            results.push(match self.sessions.check(block.session, sequence) {
                Verdict::Refuse(error) => Err(error),
                Verdict::Replay(reply) => Ok(reply),
                Verdict::Apply => {
                    let reply = if command == PLACEHOLDER {
                        Reply::Deleted(vec![false])
                    } else {
                        self.applied.push(command.to_vec());
                        Reply::Purged(command_number(command))
                    };
                    self.sessions.record(block.session, sequence, reply.clone());
                    Ok(reply)
                }
            });
            sequence = sequence.next();
        }
        Answer::Applied(results)
    }
}

fn command_number(command: &[u8]) -> u64 {
    u64::from_le_bytes(command[..8].try_into().unwrap())
}

fn push(window: &mut Window<u64>, numbers: std::ops::Range<u64>) {
    let mut builder = window.start_block();
    numbers.clone().for_each(|number| builder.push(&number.to_le_bytes()));
    window.push_block(builder, numbers.collect());
}

fn answer(
    window: &mut Window<u64>,
    request: u64,
    answer: Answer,
    ended: &mut Vec<(u64, CommandOutcome)>,
) -> ResponseEffect {
    match answer {
        Answer::Applied(results) => {
            window.on_applied(request, results, Vec::new(), |caller, end| {
                ended.push((caller, end));
            })
        }
        Answer::Invalid(command) => {
            window.on_invalid_command(request, command, Reply::Invalid(Invalid::Undecodable))
        }
    }
}

#[test]
fn a_withdrawn_command_is_not_sent_again_and_its_caller_learns_whether_it_was_applied() {
    for (has_arrived, expected) in [
        (true, CommandOutcome::Applied(Reply::Purged(0), Vec::new())),
        (false, CommandOutcome::Withdrawn),
    ] {
        let (mut log, mut window) = Log::new(|_| false);
        push(&mut window, 0..2);
        let first = window.transmit(1).unwrap();
        if has_arrived {
            log.propose(&first);
        }
        window.withdraw(|caller| *caller == 0);
        window.rewind();
        let (again, mut ended) = (window.transmit(2).unwrap(), Vec::new());
        answer(&mut window, 2, log.propose(&again), &mut ended);
        assert_eq!(
            ended,
            [(0, expected), (1, CommandOutcome::Applied(Reply::Purged(1), Vec::new()))]
        );
        assert_eq!(log.applied.len(), 1 + usize::from(has_arrived));
    }
}

/// One event of a random test schedule.
#[derive(Clone, Debug)]
enum Step {
    /// New commands join the window.
    Push(u64),
    /// The client sends the next block, which waits in the leader's queue.
    Send,
    /// The leader applies the next queued block and sends the answer.
    Serve,
    /// The leader refuses the next block, because it is full or deposed.
    Refuse,
    /// The `n`th answer in flight arrives.
    Arrive(usize),
    /// The leader applies some queued blocks, then is lost with everything in flight.
    LoseLeader { served_first: usize },
    /// The callers give up on all commands whose number is divisible by this value.
    Abandon(u64),
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        3 => (1_u64..5).prop_map(Step::Push),
        4 => Just(Step::Send),
        4 => Just(Step::Serve),
        1 => Just(Step::Refuse),
        4 => any::<usize>().prop_map(Step::Arrive),
        1 => (0_usize..4).prop_map(|served_first| Step::LoseLeader { served_first }),
        1 => (2_u64..9).prop_map(Step::Abandon),
    ];
    prop::collection::vec(step, 1..200)
}

/// The simulated system: the client's window, the leader's request queue, and answers in flight, which may be
/// reordered.
struct SimulatedSession {
    log: Log,
    window: Window<u64>,
    queue: VecDeque<(u64, Bytes)>,
    answers: Vec<(u64, Option<Answer>)>,
    ended: Vec<(u64, CommandOutcome)>,
    abandoned: Vec<u64>,
    requests: u64,
    pushed: u64,
}

impl SimulatedSession {
    fn new(refused: fn(&[u8]) -> bool) -> Self {
        let (log, window) = Log::new(refused);
        let (queue, answers) = (VecDeque::new(), Vec::new());
        let (ended, abandoned) = (Vec::new(), Vec::new());
        Self { log, window, queue, answers, ended, abandoned, requests: 0, pushed: 0 }
    }

    fn step(&mut self, step: Step) {
        match step {
            Step::Push(count) => {
                push(&mut self.window, self.pushed..self.pushed + count);
                self.pushed += count;
            }
            Step::Send => self.send(),
            Step::Serve => self.apply_next_block(),
            Step::Refuse => {
                if let Some((request, _)) = self.queue.pop_front() {
                    self.answers.push((request, None));
                }
            }
            Step::Arrive(which) => self.deliver_response(which),
            Step::LoseLeader { served_first } => {
                (0..served_first).for_each(|_| self.apply_next_block());
                self.queue.clear();
                self.answers.clear();
                self.window.rewind();
            }
            Step::Abandon(divisor) => {
                let abandoned = &mut self.abandoned;
                self.window
                    .remove_callers(|c| c.is_multiple_of(divisor), |caller| abandoned.push(caller));
            }
        }
    }

    fn send(&mut self) {
        self.requests += 1;
        if let Some(bytes) = self.window.transmit(self.requests) {
            self.queue.push_back((self.requests, bytes));
        }
    }

    fn apply_next_block(&mut self) {
        if let Some((request, bytes)) = self.queue.pop_front() {
            self.answers.push((request, Some(self.log.propose(&bytes))));
        }
    }

    fn deliver_response(&mut self, which: usize) {
        if self.answers.is_empty() {
            return;
        }
        let (request, came) = self.answers.remove(which % self.answers.len());
        let progress = match came {
            Some(came) => answer(&mut self.window, request, came, &mut self.ended),
            None => self.window.rewind_to_request(request),
        };
        assert!(
            !matches!(progress, ResponseEffect::Expired | ResponseEffect::Contradiction),
            "{progress:?}"
        );
    }

    /// Runs without faults until every command is answered.
    fn run_until_all_answered(&mut self) {
        let mut turns = 0;
        while self.window.sequence_window_len() > 0 {
            turns += 1;
            assert!(turns < 100_000, "the window never empties");
            self.send();
            self.apply_next_block();
            self.deliver_response(0);
        }
    }

    fn check(&self) {
        let applied: Vec<u64> =
            self.log.applied.iter().map(|command| command_number(command)).collect();
        assert!(applied.is_sorted_by(|a, b| a < b), "each at most once, in order: {applied:?}");
        let mut callers: Vec<u64> = self.ended.iter().map(|(caller, _)| *caller).collect();
        callers.extend(&self.abandoned);
        callers.sort_unstable();
        assert_eq!(callers, (0..self.pushed).collect::<Vec<_>>(), "each caller once");
        for (caller, ended) in &self.ended {
            let is_refused = (self.log.refused)(&caller.to_le_bytes());
            let is_applied = applied.binary_search(caller).is_ok();
            match ended {
                CommandOutcome::Applied(Reply::Purged(number), _) => {
                    assert_eq!(number, caller, "its own reply");
                    assert!(is_applied && !is_refused);
                }
                CommandOutcome::Refused(_) => assert!(is_refused && !is_applied),
                other => panic!("caller {caller} ended as {other:?}"),
            }
        }
    }
}

proptest! {
    #[test]
    fn each_command_is_applied_once_and_in_order_under_any_schedule(steps in steps()) {
        let mut world = SimulatedSession::new(|_| false);
        steps.into_iter().for_each(|step| world.step(step));
        world.run_until_all_answered();
        world.check();
    }

    #[test]
    fn refused_commands_have_no_effect_and_do_not_block_later_ones(steps in steps()) {
        let mut world = SimulatedSession::new(|command| command != PLACEHOLDER && command_number(command) % 5 == 3);
        steps.into_iter().for_each(|step| world.step(step));
        world.run_until_all_answered();
        world.check();
    }
}

#[test]
fn blocks_are_sent_again_in_order_with_the_same_bytes_after_the_leader_is_lost() {
    let (_, mut window) = Log::new(|_| false);
    push(&mut window, 0..2);
    push(&mut window, 2..5);
    let first: Vec<Bytes> = [1, 2].into_iter().filter_map(|n| window.transmit(n)).collect();
    assert_eq!(first.len(), 2);
    assert_eq!(window.transmit(3), None);
    window.rewind();
    let second: Vec<Bytes> = [4, 5].into_iter().filter_map(|n| window.transmit(n)).collect();
    assert_eq!(first, second);
}

#[test]
fn a_sequence_gap_triggers_a_resend_from_the_missing_block() {
    let (mut log, mut window) = Log::new(|_| false);
    (0..3).for_each(|at| push(&mut window, at..at + 1));
    let blocks: Vec<Bytes> = (1..=3).filter_map(|n| window.transmit(n)).collect();
    let mut ended = Vec::new();
    let first = log.propose(&blocks[0]);
    // The second batch is lost in transit, so the leader gets the third next.
    let third = log.propose(&blocks[2]);
    assert_eq!(answer(&mut window, 3, third, &mut ended), ResponseEffect::Rewound);
    assert_eq!(answer(&mut window, 1, first, &mut ended), ResponseEffect::Answered);
    assert_eq!(window.transmit(4), Some(blocks[1].clone()));
    assert_eq!(window.transmit(5), Some(blocks[2].clone()));
    assert_eq!(window.transmit(6), None);
}

#[test]
fn a_block_that_was_answered_before_the_leader_was_lost_is_not_sent_again() {
    let (mut log, mut window) = Log::new(|_| false);
    push(&mut window, 0..1);
    push(&mut window, 1..2);
    let blocks: Vec<Bytes> = (1..=2).filter_map(|n| window.transmit(n)).collect();
    let (first, second) = (log.propose(&blocks[0]), log.propose(&blocks[1]));
    let mut ended = Vec::new();
    assert_eq!(answer(&mut window, 2, second, &mut ended), ResponseEffect::Answered);
    window.rewind();
    assert_eq!(window.transmit(3), Some(blocks[0].clone()));
    assert_eq!(answer(&mut window, 3, first, &mut ended), ResponseEffect::Answered);
    assert_eq!(window.transmit(4), None);
    assert_eq!(window.sequence_window_len(), 0);
}

#[test]
fn the_ack_watermark_tracks_the_lowest_unanswered_command() {
    let (mut log, mut window) = Log::new(|_| false);
    push(&mut window, 0..2);
    push(&mut window, 2..5);
    assert_eq!(window.acked_below(), Sequence(1));
    let blocks: Vec<Bytes> = (1..=2).filter_map(|n| window.transmit(n)).collect();
    let (first, second) = (log.propose(&blocks[0]), log.propose(&blocks[1]));
    let mut ended = Vec::new();
    assert_eq!(answer(&mut window, 2, second, &mut ended), ResponseEffect::Answered);
    assert_eq!(window.acked_below(), Sequence(1), "the first block still holds the window");
    assert_eq!(answer(&mut window, 1, first, &mut ended), ResponseEffect::Answered);
    assert_eq!(window.acked_below(), Sequence(6));
    assert_eq!(window.sequence_window_len(), 0);
    let next = window.start_block().finish();
    assert_eq!(&next[12..28], [6_u64.to_le_bytes(), 6_u64.to_le_bytes()].concat());
}

#[test]
fn commands_sent_once_to_an_expired_session_may_be_sent_in_another() {
    let (mut log, mut window) = Log::new(|_| false);
    (0..3).for_each(|at| push(&mut window, at..at + 1));
    window.transmit(1);
    window.rewind();
    let blocks: Vec<Bytes> = (2..=4).filter_map(|n| window.transmit(n)).collect();
    log.sessions.close(window.session());
    let second = log.propose(&blocks[1]);
    let mut ended = Vec::new();
    assert_eq!(answer(&mut window, 3, second, &mut ended), ResponseEffect::Expired);
    let mut fates = Vec::new();
    window.expire(Some(3), |caller, fate| fates.push((caller, fate)));
    // The first block was sent twice, and its first transmission may have been applied before the session expired.
    let again =
        |number: u64| OutcomeAtExpiry::NeverApplied(Bytes::from(number.to_le_bytes().to_vec()));
    assert_eq!(fates, [(0, OutcomeAtExpiry::Unknown), (1, again(1)), (2, again(2))]);
}

/// Transmits all unsent blocks, with request numbers from `first` on, and answers them.
fn answer_all(log: &mut Log, window: &mut Window<u64>, first: u64) -> Vec<Vec<u64>> {
    let blocks: Vec<_> = (first..).map_while(|it| Some((it, window.transmit(it)?))).collect();
    let each = blocks.into_iter().map(|(request, block)| {
        let mut ended = Vec::new();
        assert_eq!(
            answer(window, request, log.propose(&block), &mut ended),
            ResponseEffect::Answered
        );
        assert!(
            ended
                .iter()
                .all(|(it, how)| *how == CommandOutcome::Applied(Reply::Purged(*it), vec![]))
        );
        ended.into_iter().map(|(caller, _)| caller).collect()
    });
    each.collect()
}

#[test]
fn an_answer_that_is_too_large_is_fetched_in_parts_and_later_blocks_are_not_sent_again() {
    let (mut log, mut window) = Log::new(|_| false);
    push(&mut window, 0..5);
    push(&mut window, 5..6);
    let [_, later] = [1, 2].map(|request| log.propose(&window.transmit(request).unwrap()));
    window.withdraw(|caller| *caller == 1);
    assert_eq!(window.on_response_too_large(1, 3), ResponseEffect::Rewound);
    assert_eq!(answer_all(&mut log, &mut window, 3), [vec![0, 1], vec![2, 3], vec![4]]);
    assert_eq!(
        window.on_response_too_large(2, 3),
        ResponseEffect::Contradiction,
        "it has only one command"
    );
    assert_eq!(answer(&mut window, 2, later, &mut Vec::new()), ResponseEffect::Answered);
    assert_eq!((log.applied.len(), window.sequence_window_len()), (6, 0));
}

#[test]
fn a_missing_body_holds_up_only_its_own_command_and_only_while_its_caller_waits() {
    let (mut log, mut window) = Log::new(|_| false);
    push(&mut window, 0..2);
    log.propose(&window.transmit(1).unwrap());
    assert_eq!(window.on_body_missing(1), ResponseEffect::Rewound);
    window.transmit(2);
    assert_eq!(answer_all(&mut log, &mut window, 3), [[1]]);
    assert_eq!(window.on_body_missing(2), ResponseEffect::Rewound);
    window.transmit(4);
    window.remove_callers(|_| true, drop);
    assert_eq!(
        (window.on_body_missing(4), window.sequence_window_len()),
        (ResponseEffect::Answered, 0)
    );
}

#[test]
fn session_expiry_while_refetching_a_split_block_leaves_earlier_sends_unknown() {
    let (_, mut window) = Log::new(|_| false);
    push(&mut window, 0..2);
    push(&mut window, 2..3);
    assert!(window.transmit(1).is_some() && window.transmit(2).is_some());
    window.on_response_too_large(1, 2);
    window.transmit(3);
    let mut fates = Vec::new();
    window.expire(Some(3), |_, fate| fates.push(fate));
    assert_eq!(
        fates,
        [OutcomeAtExpiry::Unknown, OutcomeAtExpiry::Unknown, OutcomeAtExpiry::Unknown]
    );
}

#[test]
fn a_reply_with_missing_bodies_is_not_reported_as_complete() {
    let (_, mut window) = Log::new(|_| false);
    push(&mut window, 0..1);
    window.transmit(1);
    let delivered = queues::Delivered { position: Default::default(), len: 1, attempt: 1 };
    let reply = Reply::Received {
        token: Default::default(),
        until: Hlc::ZERO,
        deliveries: vec![delivered],
    };
    let mut ended = Vec::new();
    let came = Answer::Applied(vec![Ok(reply)]);
    assert_eq!(answer(&mut window, 1, came, &mut ended), ResponseEffect::Answered);
    assert_eq!(ended, [(0, CommandOutcome::BodiesMissing)]);
}

#[test]
fn a_delete_that_took_effect_is_not_reported_as_refused() {
    let (_, mut window) = Log::new(|_| false);
    push(&mut window, 0..1);
    let (mut ended, deleted) = (Vec::new(), Reply::Deleted(vec![true]));
    window.transmit(1);
    answer(&mut window, 1, Answer::Invalid(0), &mut ended);
    window.transmit(2);
    // This is the cached reply from when an earlier leader applied the command.
    answer(&mut window, 2, Answer::Applied(vec![Ok(deleted.clone())]), &mut ended);
    assert_eq!(ended, [(0, CommandOutcome::Applied(deleted, Vec::new()))]);
}
