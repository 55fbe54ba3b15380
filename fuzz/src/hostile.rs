//! One replica whose peers send arbitrary messages.
//!
//! Raft does not tolerate Byzantine members, and neither does Posthaste, but a message that decodes must never crash a
//! node: it is either rejected or accepted. Properties checked: no panic, and the replica's invariants hold after every
//! input. Records satisfy the checks that a leader makes before it builds a record: the payload consists of whole
//! blocks, and stamps increase with the index.

use crate::host::{assert_running, complete, start};
use arbitrary::{Arbitrary, Unstructured};
use engine::api::{Request, Token};
use engine::hlc::Hlc;
use engine::host::{CLUSTER, GROUP, HEALTHY_FOLLOWER_STATUS};
use engine::ids::{LogIndex, NodeId, Sequence, SessionId, Term};
use engine::raft::{AppendOutcome, Body, LogPosition, Message};
use engine::record::{ChecksumSeed, EntryKind, Record, RecordBuilder};
use engine::replica::driver::Input;
use engine::session::block::BlockBuilder;
use engine::storage::disk::Lane;
use engine::time::Micros;
use engine::wire::peer::PeerMessage;

#[derive(Arbitrary, Debug)]
enum Action {
    Peer { from: u8, term: MostlySmallNumber, spec: PeerBody },
    Propose(Vec<u8>),
    Query(Vec<u8>),
    Watch { query: Vec<u8>, millis: u8 },
    Turn { millis: u8 },
    Write,
    Read,
}

/// A fuzzed number. Usually small, so that terms and indexes often coincide, but any value is possible.
#[derive(Arbitrary, Debug, Clone, Copy)]
enum MostlySmallNumber {
    Small(u8),
    Any(u64),
}

impl MostlySmallNumber {
    const fn value(self) -> u64 {
        match self {
            Self::Small(number) => (number % 16) as u64,
            Self::Any(number) => number,
        }
    }
}

#[derive(Arbitrary, Debug)]
enum PeerBody {
    PreVoteRequest(LogPositionSpec),
    PreVoteResponse(bool),
    VoteRequest(LogPositionSpec),
    VoteResponse(bool),
    Append {
        previous: LogPositionSpec,
        commit: MostlySmallNumber,
        round: MostlySmallNumber,
        records: Vec<RecordSpec>,
    },
    Matched {
        round: MostlySmallNumber,
        match_index: MostlySmallNumber,
    },
    Rejected {
        round: MostlySmallNumber,
        previous_index: MostlySmallNumber,
        hint: LogPositionSpec,
    },
}

#[derive(Arbitrary, Debug)]
struct LogPositionSpec {
    term: MostlySmallNumber,
    index: MostlySmallNumber,
}

/// A log record to build, with a valid checksum. Without an `index` it follows the previous record.
#[derive(Arbitrary, Debug)]
struct RecordSpec {
    index: Option<MostlySmallNumber>,
    term: MostlySmallNumber,
    is_commands: bool,
    blocks: Vec<BlockSpec>,
}

/// A block with an arbitrary session, sequence and commands.
#[derive(Arbitrary, Debug)]
enum BlockSpec {
    Open,
    Close {
        session: u8,
    },
    Commands {
        session: u8,
        first_sequence: u8,
        acked_below: MostlySmallNumber,
        commands: Vec<Vec<u8>>,
    },
}

/// Runs this fuzz target on one input.
pub fn run(bytes: &[u8]) {
    let mut host = start(1);
    let mut tokens = 0;
    let mut choices = Unstructured::new(bytes);
    while !choices.is_empty() {
        let Ok(action) = Action::arbitrary(&mut choices) else { break };
        tokens += 1;
        let token = Token(tokens);
        match action {
            Action::Peer { from, term, spec } => {
                let message = Message { term: Term(term.value()), body: build_message_body(spec) };
                let packet = PeerMessage::Raft(message).into();
                host.handle(Input::Packet { from: NodeId(u64::from(from % 5)), packet });
            }
            Action::Propose(block) => {
                host.handle(Input::Request {
                    token,
                    who: None,
                    request: Request::Propose(block.into()),
                });
            }
            Action::Query(query) => {
                host.handle(Input::Request {
                    token,
                    who: None,
                    request: Request::Query(query.into()),
                });
            }
            Action::Watch { query, millis } => {
                let until = host.now.monotonic + Micros::from_millis(millis.into());
                let request = Request::Watch { query: query.into(), until };
                host.handle(Input::Request { token, who: None, request });
            }
            Action::Turn { millis } => {
                host.advance(Micros::from_millis(millis.into()));
                host.handle(Input::Turn);
            }
            Action::Write => _ = complete(&mut host, Lane::Write, 0),
            Action::Read => _ = complete(&mut host, Lane::Read, 0),
        }
        // A node stops on purpose when its leader contradicts committed entries.
        if host.replica.failure().is_some_and(|it| {
            it.starts_with("committed entries conflict") && !it.contains("different entry 0,")
        }) {
            return;
        }
        assert_running(&host);
    }
}

fn build_message_body(spec: PeerBody) -> Body {
    match spec {
        PeerBody::PreVoteRequest(last) => Body::PreVoteRequest { last: build_position(&last) },
        PeerBody::PreVoteResponse(granted) => Body::PreVoteResponse { granted },
        PeerBody::VoteRequest(last) => {
            Body::VoteRequest { last: build_position(&last), is_transfer: false }
        }
        PeerBody::VoteResponse(granted) => Body::VoteResponse { granted },
        PeerBody::Append { previous, commit, round, records } => Body::Append {
            previous: build_position(&previous),
            commit: LogIndex(commit.value()),
            round: round.value(),
            records: build_records(previous.index.value(), &records),
        },
        PeerBody::Matched { round, match_index } => Body::AppendResponse {
            standing: HEALTHY_FOLLOWER_STATUS,
            round: round.value(),
            outcome: AppendOutcome::Matched { match_index: LogIndex(match_index.value()) },
        },
        PeerBody::Rejected { round, previous_index, hint } => Body::AppendResponse {
            standing: HEALTHY_FOLLOWER_STATUS,
            round: round.value(),
            outcome: AppendOutcome::Rejected {
                previous_index: LogIndex(previous_index.value()),
                hint: build_position(&hint),
            },
        },
    }
}

fn build_position(place: &LogPositionSpec) -> LogPosition {
    LogPosition { term: Term(place.term.value()), index: LogIndex(place.index.value()) }
}

fn build_records(mut index: u64, records: &[RecordSpec]) -> Vec<Record> {
    let seed = ChecksumSeed::of(CLUSTER, GROUP);
    let seal = |spec: &RecordSpec| {
        index = spec.index.map_or(index.wrapping_add(1), MostlySmallNumber::value);
        let mut builder = RecordBuilder::default();
        if spec.is_commands {
            for block in spec.blocks.iter().take(4).map(encode_block) {
                builder.payload_mut().extend_from_slice(&(block.len() as u32).to_le_bytes());
                builder.payload_mut().extend_from_slice(&block);
            }
        }
        let kind = if spec.is_commands { EntryKind::Commands } else { EntryKind::Tick };
        let (term, hlc) = (Term(spec.term.value()), Hlc(index.saturating_mul(1_000)));
        builder.seal(seed, GROUP, LogIndex(index), term, hlc, kind)
    };
    records.iter().take(8).map(seal).collect()
}

fn encode_block(spec: &BlockSpec) -> Vec<u8> {
    match spec {
        BlockSpec::Open => BlockBuilder::open_session(),
        BlockSpec::Close { session } => BlockBuilder::close_session(session_id_from_byte(*session)),
        BlockSpec::Commands { session, first_sequence, acked_below, commands } => {
            let mut block = BlockBuilder::commands(
                session_id_from_byte(*session),
                Sequence(u64::from(*first_sequence).max(1)),
                Sequence(acked_below.value()),
            );
            block.push(commands.first().map_or(&[], Vec::as_slice));
            for command in commands.iter().skip(1).take(4) {
                block.push(command);
            }
            block.finish()
        }
    }
}

/// Maps an input byte to a session id. Ids start at 1, so a small id is likely to name an open session.
fn session_id_from_byte(which: u8) -> SessionId {
    SessionId(u64::from(which % 8) + 1)
}
