//! The size of a response is bounded, and an oversized response is reported rather than dropped.

use bytes::BytesMut;
use engine::api::{LimitedResource, Rejection, Response, Token};
use engine::ids::LogIndex;
use engine::limits::{self, Limits};
use engine::replica::driver::Input;
use engine::storage::disk::{Job, Lane};
use engine::wire::client::write_response;
use queues::Reply;
use queues::wire::{Answer, ServerFrame, read_server_frame};
use tests::commands::{proposal, send, take};
use tests::sole_voter::SoleVoter;

const BODY_BYTES: usize = 6 * 1024 * 1024;
const MESSAGES: u64 = 4;

/// A node that holds `MESSAGES` large messages. Disk writes complete at once; disk reads wait until the test calls
/// `read`.
struct SlowReads {
    node: SoleVoter,
    held: Vec<Job>,
}

impl SlowReads {
    fn new(limits: Limits) -> Self {
        let limits = Limits { body_bytes_max: limits::BODY_BYTES_MAX, ..limits };
        let mut node = SoleVoter::new(&limits);
        for number in 1..=MESSAGES {
            node.command(&send("big", number, BODY_BYTES));
        }
        Self { node, held: Vec::new() }
    }

    /// Proposes `count` receive-and-remove commands with sequence numbers from `first` on, acknowledging no earlier
    /// reply.
    fn take(&mut self, first: u64, count: u64) -> Option<Response<Reply>> {
        let takes = vec![take("big", 1); count as usize];
        let request = proposal(self.node.session.id, first, 1, &takes);
        self.node.host.run_with(
            Input::Request { token: Token(first), who: None, request },
            |host| {
                self.held.extend(host.jobs.extract_if(.., |job| job.lane == Lane::Read));
            },
        );
        self.node.host.take_response(Token(first))
    }

    /// Completes all reads; returns the responses.
    fn read(&mut self) -> Vec<(Token, Response<Reply>)> {
        self.node.host.jobs.append(&mut self.held);
        self.node.host.run(Input::Turn);
        std::mem::take(&mut self.node.host.responses)
    }
}

#[test]
fn receives_that_outgrow_an_answer_took_effect_and_are_answered_in_parts() {
    let mut single = SlowReads::new(Limits::default());
    let refused = single.take(MESSAGES + 1, MESSAGES).expect("it answers at once");
    let Response::TooLarge { bytes, max } = refused else { panic!("{refused:?}") };
    assert!(bytes > max && max == limits::ANSWER_BODIES_BYTES_MAX as u64);
    assert_eq!(single.node.host.replica.machine().message_count(), 0, "all were taken");
    for ordinal in 1..=MESSAGES {
        let again = single.take(MESSAGES + ordinal, 1).expect("it answers at once");
        let Response::Applied { bodies, .. } = again else { panic!("{again:?}") };
        assert!(bodies.len() == 1 && bodies[0].len() > BODY_BYTES);
    }
}

#[test]
fn answers_that_wait_for_the_disk_are_bounded_and_nothing_more_is_admitted_meanwhile() {
    let waiting_bytes_max = 2 * BODY_BYTES;
    let limits = Limits { waiting_bytes_max, log_cache_bytes_max: 1024, ..Limits::default() };
    let mut single = SlowReads::new(limits);
    assert_eq!(single.take(MESSAGES + 1, 1), None, "its body is on the disk");
    assert_eq!(single.take(MESSAGES + 2, 1), None);
    let refused = single.take(MESSAGES + 3, 1).expect("it answers at once");
    let Response::Rejected(Rejection::Full { what, used, max }) = refused else {
        panic!("{refused:?}")
    };
    assert_eq!((what, max), (LimitedResource::WaitingBytes, waiting_bytes_max as u64));
    assert!(used >= max);
    assert_eq!(single.read().len(), 2, "both are answered when the disk has read");
    assert_eq!(single.take(MESSAGES + 3, 1), None, "and the next is admitted");
    assert_eq!(single.read().len(), 1);
}

#[test]
fn a_head_that_outgrows_a_frame_is_replaced_by_the_news_of_that() {
    let settled = Ok(Reply::Settled(vec![true; limits::MESSAGES_PER_RECEIVE_MAX]));
    let index = LogIndex(1);
    let results = vec![settled; 600];
    let mut out = BytesMut::from(&b"before"[..]);
    write_response(&mut out, 5, Response::Applied { index, results, bodies: Vec::new() });
    let mut frames = out.split_off(6);
    let frame = engine::wire::take_frame(&mut frames).expect("valid").expect("whole");
    let (frame, _) = read_server_frame(&frame).expect("a server frame");
    let ServerFrame::Response { request: 5, answer: Answer::TooLarge { bytes, max }, .. } = frame
    else {
        panic!("{frame:?}")
    };
    assert!(bytes > max && max == limits::FRAME_HEAD_BYTES_MAX as u64);
}

/// A receiver that keeps up is served from memory; only a backlog is read from disk.
#[test]
fn a_receiver_that_keeps_up_never_reads_the_disk() {
    let limits = Limits { log_cache_bytes_max: 64 * 1024, ..Limits::default() };
    let mut node = SoleVoter::new(&limits);
    for ordinal in 0..2_000 {
        node.command(&send("big", ordinal, 1_024));
        assert_eq!(node.command(&take("big", 1)).1.len(), 1);
    }
    assert_eq!(node.reads, 0, "two mebibytes went through");
    for ordinal in 2_000..12_000 {
        node.command(&send("big", ordinal, 1_024));
    }
    assert_eq!(node.command(&take("big", 1)).1.len(), 1);
    assert_eq!(node.reads, 1, "the first of ten mebibytes");
}
