//! Feeds arbitrary bytes to every decoder of network or log data.
//!
//! Properties checked: a decoder never panics; an accepted value survives a round trip; the queues answer any command
//! and any query, and `validate` rejects exactly the commands that `apply` answers as invalid. Below the feature level
//! that introduced them, operations, transactions and sends with transient ids are undecodable to `apply`, as they are
//! to older builds.

use arbitrary::{Arbitrary, Unstructured};
use bytes::{Bytes, BytesMut};
use engine::agreement::{
    Agreement, LEVEL_DELIVERY_CONTRACT, LEVEL_DROPPED_MESSAGES, LEVEL_IDEMPOTENT_CALLS, LEVEL_MAX,
    LEVEL_MIN, LEVEL_OPERATIONS,
};
use engine::hlc::Hlc;
use engine::ids::{ClusterId, GroupId, LogIndex, Term};
use engine::limits::Limits;
use engine::record::{ChecksumSeed, EntryKind, Record, RecordBuilder};
use engine::session::block::{Block, BlockBuilder, BlockKind};
use engine::state_machine::{CommandContext, StateMachine};
use engine::wire::access::{Credentials, read_denial};
use engine::wire::client::{Greeting, Hello, read_client_frame, write_client_frame};
use engine::wire::peer::{read_message, write_message};
use engine::wire::{self, Frame, TailCheck, take_frame, write_frame};
use queues::wire::read_server_frame;
use queues::{Invalid, Message, Queues, Reply, Transaction};

const GROUP: GroupId = GroupId(0);
/// The first byte of every operation on a queue.
const TAG_OPERATION: u8 = 9;
/// The first byte of a send with transient ids: ids that are never reused, and so are forgotten once the message
/// leaves.
const TAG_SEND_TRANSIENT_IDS: u8 = 10;
const TAG_TOPIC_OPERATION: u8 = 11;
const TAG_TRANSACTION: u8 = 12;
const TAG_DEFINITIONS: u8 = 13;
const TAG_KEEP_DROPPED: u8 = 14;

#[derive(Arbitrary, Debug)]
enum Case {
    Handshake(Vec<u8>),
    Client { head: Vec<u8>, tail: Vec<u8> },
    Server { head: Vec<u8>, tail: Vec<u8> },
    Peer { head: Vec<u8>, records: Vec<RecordSpec>, garbage: Vec<u8> },
    Record { entry: RecordSpec, flipped_bit: u32 },
    Block(Vec<u8>),
    Message(Vec<u8>),
    Commands(Vec<Vec<u8>>),
    Query(Vec<u8>),
}

/// A log record to build: arbitrary content under a valid checksum.
#[derive(Arbitrary, Debug)]
struct RecordSpec {
    index: u64,
    term: u64,
    hlc: u64,
    kind: u8,
    payload: Vec<u8>,
}

/// Runs this fuzz target on one input.
pub fn run(bytes: &[u8]) {
    let Ok(case) = Case::arbitrary_take_rest(Unstructured::new(bytes)) else { return };
    match case {
        Case::Handshake(head) => check_handshake(&head),
        Case::Client { head, tail } => check_client_frame(head, tail),
        Case::Server { head, tail } => check_server_frame(head, tail),
        Case::Peer { head, records, garbage } => check_peer_message(head, &records, &garbage),
        Case::Record { entry, flipped_bit } => check_record(entry, flipped_bit),
        Case::Block(bytes) => check_block(&bytes),
        Case::Message(bytes) => check_message(&bytes),
        Case::Commands(commands) => {
            check_queue_commands(&commands, LEVEL_MIN);
            check_queue_commands(&commands, LEVEL_MAX);
        }
        Case::Query(query) => check_queue_query(&query),
    }
}

fn checksum_seed() -> ChecksumSeed {
    ChecksumSeed::of(ClusterId([7; 16]), GROUP)
}

/// Decodes the single frame in `wire`.
fn decode_single_frame(mut wire: BytesMut) -> Frame {
    let frame = take_frame(&mut wire).expect("we wrote it").expect("it is whole");
    assert!(wire.is_empty(), "{} bytes follow the only frame", wire.len());
    frame
}

fn check_handshake(head: &[u8]) {
    // Also decode the bytes as the tail of a hello frame (credentials) and of a refusal (a denial).
    if let Ok(credentials) = wire::decode::<Credentials>("credentials", head) {
        let again = wire::decode("credentials", &wire::encode(&credentials));
        assert_eq!(again, Ok(credentials));
    }
    let _ = read_denial(&Frame { head: Bytes::new(), tail: Bytes::copy_from_slice(head) });
    if let Ok(hello) = wire::decode::<Hello>("a hello", head) {
        let again: Hello = wire::decode("a hello", &wire::encode(&hello)).expect("we encoded it");
        assert_eq!(again, hello);
        if let Some(protocol) = hello.common_protocol() {
            assert!((wire::PROTOCOL_MIN..=wire::PROTOCOL_MAX).contains(&protocol));
        }
    }
    if let Ok(greeting) = wire::decode::<Greeting>("a greeting", head) {
        let bytes = wire::encode(&greeting);
        let again: Greeting = wire::decode("a greeting", &bytes).expect("we encoded it");
        assert_eq!(again, greeting);
    }
}

fn check_client_frame(head: Vec<u8>, tail: Vec<u8>) {
    let frame = Frame { head: head.into(), tail: tail.into() };
    let Ok(call) = read_client_frame(&frame) else { return };
    let mut wire = BytesMut::new();
    write_client_frame(&mut wire, &call, std::slice::from_ref(&frame.tail));
    let again = decode_single_frame(wire);
    assert_eq!(again.tail, frame.tail);
    assert_eq!(read_client_frame(&again).expect("we wrote it"), call);
}

fn check_server_frame(head: Vec<u8>, tail: Vec<u8>) {
    let frame = Frame { head: head.into(), tail: tail.into() };
    let Ok((answer, bodies)) = read_server_frame(&frame) else { return };
    let mut wire = BytesMut::new();
    write_frame(&mut wire, &answer, &bodies, TailCheck::Frame);
    let again = read_server_frame(&decode_single_frame(wire)).expect("we wrote it");
    assert_eq!(again, (answer, bodies));
}

fn check_peer_message(head: Vec<u8>, records: &[RecordSpec], garbage: &[u8]) {
    let mut tail = Vec::new();
    for entry in records {
        tail.extend_from_slice(build_record(entry).bytes());
    }
    tail.extend_from_slice(garbage);
    let frame = Frame { head: head.into(), tail: tail.into() };
    let Ok(message) = read_message(checksum_seed(), GROUP, &frame) else { return };
    let mut wire = BytesMut::new();
    write_message(&mut wire, GROUP, &message);
    let again =
        read_message(checksum_seed(), GROUP, &decode_single_frame(wire)).expect("we wrote it");
    assert_eq!(again, message);
}

fn build_record(entry: &RecordSpec) -> Record {
    let mut builder = RecordBuilder::with_capacity(entry.payload.len()).paged(entry.kind >= 128);
    // Sometimes repeat the payload: only long payloads get a table of per-page checksums, and the fuzzer generates
    // short ones.
    let copies = if entry.kind >= 192 { 64 } else { 1 };
    builder.payload_mut().extend(entry.payload.repeat(copies));
    let kind = match entry.kind % 3 {
        0 => EntryKind::Noop,
        1 => EntryKind::Commands,
        _ => EntryKind::Tick,
    };
    let (index, term) = (LogIndex(entry.index), Term(entry.term));
    builder.seal(checksum_seed(), GROUP, index, term, Hlc(entry.hlc), kind)
}

fn check_record(entry: RecordSpec, flipped_bit: u32) {
    let record = build_record(&entry);
    let mut bytes = record.bytes().clone();
    assert_eq!(Record::peek_len(&bytes), Ok(Some(bytes.len())));
    let taken = Record::take(checksum_seed(), &mut bytes).expect("it was just sealed");
    assert_eq!(taken, record);
    assert!(bytes.is_empty(), "a record left {} bytes of itself", bytes.len());

    let mut damaged = record.bytes().to_vec();
    let bit = flipped_bit as usize % (damaged.len() * 8);
    damaged[bit / 8] ^= 1 << (bit % 8);
    let mut damaged = Bytes::from(damaged);
    Record::take(checksum_seed(), &mut damaged).expect_err("a flipped bit went unnoticed");
    assert_eq!(damaged.len(), record.bytes().len(), "a refused record lost bytes");

    let mut foreign = record.bytes().clone();
    let other = ChecksumSeed::of(ClusterId([8; 16]), GROUP);
    Record::take(other, &mut foreign).expect_err("another cluster's record was taken for ours");
}

fn check_block(bytes: &[u8]) {
    let Ok(block) = Block::parse(bytes) else { return };
    if block.kind != BlockKind::Commands {
        assert!(block.is_empty(), "a block that opens or closes a session has commands");
        return;
    }
    let mut builder =
        BlockBuilder::commands(block.session, block.first_sequence, block.acked_below);
    for (offset, command) in block.commands() {
        assert_eq!(&bytes[offset..offset + command.len()], command);
        builder.push(command);
    }
    assert_eq!(builder.len(), block.len());
    assert_eq!(builder.finish(), bytes, "a block has two encodings");
}

fn check_message(bytes: &[u8]) {
    let Ok(message) = Message::decode(bytes) else { return };
    assert_eq!(Message::decode(&message.encode()).expect("we encoded it"), message);
}

/// Arbitrary commands, one per entry: `validate` and `apply` must agree on them.
fn check_queue_commands(commands: &[Vec<u8>], level: u16) {
    let mut queues = Queues::new(&Limits::default());
    let mut agreement = Agreement::newest(&Limits::default());
    agreement.level = level;
    queues.agree(LogIndex::ZERO, &agreement);
    let mut log_time = Hlc::from_millis(1_000);
    for (ordinal, command) in commands.iter().enumerate() {
        log_time = log_time.after_millis(1);
        let index = LogIndex(ordinal as u64 + 1);
        queues.advance(index, log_time);
        let context = CommandContext { term: Term(1), index, log_time, offset: 0 };
        let is_too_early = match command.first() {
            Some(&TAG_OPERATION) => level < LEVEL_OPERATIONS,
            Some(&TAG_DEFINITIONS) => level < LEVEL_DELIVERY_CONTRACT,
            Some(&TAG_KEEP_DROPPED) => level < LEVEL_DROPPED_MESSAGES,
            Some(&(TAG_SEND_TRANSIENT_IDS | TAG_TOPIC_OPERATION | TAG_TRANSACTION)) => {
                level < LEVEL_IDEMPOTENT_CALLS
            }
            _ => false,
        };
        let too_early = is_too_early.then_some(Reply::Invalid(Invalid::Undecodable));
        let refused = too_early.or(queues.validate(command).err());
        let before = queues.digest();
        let reply = queues.apply(context, command);
        if let Some(refused) = refused {
            assert_eq!(reply, refused, "apply and validate disagree");
            assert_eq!(queues.digest(), before, "an invalid command changed the queues");
        } else {
            assert!(!matches!(reply, Reply::Invalid(_)), "validate let in what apply refuses");
        }
        queues.check_invariants();
        if let Ok(transaction) = Transaction::decode(command) {
            let mut again = Vec::new();
            transaction.encode_into(&mut again);
            assert_eq!(Transaction::decode(&again), Ok(transaction));
        }
    }
}

fn check_queue_query(query: &[u8]) {
    let mut queues = Queues::new(&Limits::default());
    queues.agree(LogIndex::ZERO, &Agreement::newest(&Limits::default()));
    let before = queues.digest();
    let reply = queues.query(query);
    assert_eq!(queues.query(query), reply, "a query changed its own answer");
    let _watched = queues.watch(query);
    assert_eq!(queues.digest(), before, "a query changed the queues");
}
