//! The wire format: values survive a round trip however the stream is split, and no input makes a reader panic or
//! accept data that was not written.
#![allow(clippy::unwrap_used, reason = "a test may fail")]

mod values;

use bytes::{Bytes, BytesMut};
use engine::host::GROUP;
use engine::ids::{Sequence, SessionId};
use engine::record::Record;
use engine::session::block::{Block, BlockBuilder, BlockKind};
use engine::wire::client::{
    ClientFrame, Greeting, Hello, join_response, read_client_frame, write_client_frame,
    write_response,
};
use engine::wire::peer::{read_message, write_message};
use engine::wire::{
    self, FRAME_HEADER_BYTES, Frame, TailCheck, decode, missing_bytes, take_frame, write_frame,
};
use proptest::collection::vec;
use proptest::prelude::*;
use queues::wire::{ServerFrame, read_server_frame};
use values::{bodies, client_frame, greeting, hello, peer_message, response, seed, status, view};

fn written(write: impl FnOnce(&mut BytesMut)) -> BytesMut {
    let mut out = BytesMut::new();
    write(&mut out);
    out
}

/// An encoded frame of any kind.
fn frames() -> impl Strategy<Value = BytesMut> {
    prop_oneof![
        hello().prop_map(|it| written(|out| write_frame(out, &it, &[], TailCheck::Frame))),
        greeting().prop_map(|it| written(|out| write_frame(out, &it, &[], TailCheck::Frame))),
        (client_frame(), bodies())
            .prop_map(|(frame, tail)| written(|out| write_client_frame(out, &frame, &tail))),
        (any::<u64>(), response())
            .prop_map(|(request, response)| written(|out| write_response(out, request, response))),
        peer_message().prop_map(|message| written(|out| write_message(out, GROUP, &message))),
    ]
}

/// The one frame that `write` makes.
fn framed(write: impl FnOnce(&mut BytesMut)) -> Frame {
    let mut out = written(write);
    let frame = take_frame(&mut out).unwrap().unwrap();
    assert!(out.is_empty());
    frame
}

/// Tries every decoder of the client and peer protocols; none may panic.
fn read_as_anything(frame: &Frame) {
    let _hello: Result<Hello, _> = decode("a hello", &frame.head);
    let _greeting: Result<Greeting, _> = decode("a greeting", &frame.head);
    let _client = read_client_frame(frame);
    let _server = read_server_frame(frame);
    let _peer = read_message(seed(), GROUP, frame);
    let _block = Block::parse(&frame.tail).map(|block| block.commands().count());
}

proptest! {
    #[test]
    fn handshakes_read_back_as_they_were_written(hello in hello(), greeting in greeting()) {
        let frame = framed(|out| write_frame(out, &hello, &[], TailCheck::Frame));
        prop_assert_eq!(decode::<Hello>("a hello", &frame.head).unwrap(), hello);
        let frame = framed(|out| write_frame(out, &greeting, &[], TailCheck::Frame));
        prop_assert_eq!(decode::<Greeting>("a greeting", &frame.head).unwrap(), greeting);
    }

    #[test]
    fn calls_read_back_as_they_were_written(sent in client_frame(), tail in bodies()) {
        let frame = framed(|out| write_client_frame(out, &sent, &tail));
        prop_assert_eq!(read_client_frame(&frame).unwrap(), sent);
        prop_assert_eq!(frame.tail, tail.concat());
    }

    #[test]
    fn responses_read_back_with_their_bodies(request in any::<u64>(), sent in response()) {
        let frame = framed(|out| write_response(out, request, sent.clone()));
        let (read, bodies) = read_server_frame(&frame).unwrap();
        let ServerFrame::Response { request: read_request, answer, .. } = read else {
            panic!("{read:?} is no response");
        };
        prop_assert_eq!(read_request, request);
        prop_assert_eq!(join_response(answer, bodies), sent);
    }

    #[test]
    fn what_a_node_tells_unasked_reads_back(view in view(), status in status(), number in any::<u64>()) {
        let told = [
            ServerFrame::View(view),
            ServerFrame::Status { request: number, status: Box::new(status) },
            ServerFrame::Pong(number),
        ];
        for sent in told {
            let frame = framed(|out| write_frame(out, &sent, &[], TailCheck::Frame));
            prop_assert_eq!(read_server_frame(&frame).unwrap(), (sent, Vec::new()));
        }
    }

    #[test]
    fn messages_between_nodes_read_back_with_their_records(sent in peer_message()) {
        let frame = framed(|out| write_message(out, GROUP, &sent));
        prop_assert_eq!(read_message(seed(), GROUP, &frame).unwrap(), sent);
    }

    #[test]
    fn blocks_read_back_command_by_command(
        session in 1_u64..,
        first in 1_u64..u64::MAX / 2,
        below in any::<u64>(),
        commands in vec(vec(any::<u8>(), 0..60), 1..20),
    ) {
        let (session, first, below) = (SessionId(session), Sequence(first), Sequence(below));
        let mut builder = BlockBuilder::commands(session, first, below);
        commands.iter().for_each(|command| builder.push(command));
        let bytes = builder.finish();
        let block = Block::parse(&bytes).unwrap();
        prop_assert_eq!((block.kind, block.session), (BlockKind::Commands, session));
        prop_assert_eq!((block.first_sequence, block.acked_below), (first, below));
        let read: Vec<Vec<u8>> = block.commands().map(|(_, command)| command.to_vec()).collect();
        prop_assert_eq!(read, commands);
        for (offset, command) in block.commands() {
            prop_assert_eq!(&bytes[offset..offset + command.len()], command);
        }
        for cut in 0..bytes.len() {
            prop_assert!(Block::parse(&bytes[..cut]).is_err());
        }
    }

    #[test]
    fn frames_survive_being_cut_anywhere(
        frames in vec(frames(), 1..4),
        chunk_bytes in vec(1_usize..50, 1..10),
    ) {
        let stream = frames.concat();
        let whole: Vec<Frame> = frames.iter().map(|f| framed(|out| out.extend_from_slice(f))).collect();
        let (mut buffer, mut read, mut at) = (BytesMut::new(), Vec::new(), 0);
        for chunk in chunk_bytes.iter().cycle() {
            let end = stream.len().min(at + chunk);
            buffer.extend_from_slice(&stream[at..end]);
            at = end;
            while let Some(frame) = take_frame(&mut buffer).unwrap() {
                read.push(frame);
            }
            if at == stream.len() {
                break;
            }
            prop_assert!(missing_bytes(&buffer) > 0, "an unfinished frame needs more");
        }
        prop_assert_eq!(read, whole);
        prop_assert!(buffer.is_empty());
    }

    #[test]
    fn half_a_frame_is_no_frame_and_stays_where_it_is(frame in frames(), cut in any::<prop::sample::Index>()) {
        let cut = cut.index(frame.len());
        let mut buffer = BytesMut::from(&frame[..cut]);
        prop_assert_eq!(take_frame(&mut buffer), Ok(None));
        prop_assert_eq!(&buffer[..], &frame[..cut]);
        let missing = missing_bytes(&buffer);
        let of_header = FRAME_HEADER_BYTES.saturating_sub(cut);
        prop_assert_eq!(missing, if of_header > 0 { of_header } else { frame.len() - cut });
    }

    #[test]
    fn a_flipped_bit_is_never_read_as_the_same_frame(
        frame in frames(),
        at in any::<prop::sample::Index>(),
        bit in 0_u8..8,
    ) {
        let whole = framed(|out| out.extend_from_slice(&frame));
        let mut damaged = BytesMut::from(&frame[..]);
        damaged[at.index(frame.len())] ^= 1 << bit;
        match take_frame(&mut damaged) {
            // With a larger length the reader waits for bytes that never come, until pings end the connection.
            Err(_) | Ok(None) => {}
            // A frame's checksum does not cover trailing log records, which have their own checksums, so damage to them
            // must be detected when they are decoded.
            Ok(Some(taken)) => {
                prop_assert_eq!(&taken.head, &whole.head);
                if let Ok(message) = read_message(seed(), GROUP, &whole) {
                    prop_assert_ne!(read_message(seed(), GROUP, &taken), Ok(message));
                } else {
                    prop_assert_ne!(taken.tail, whole.tail);
                }
            }
        }
    }

    #[test]
    fn garbage_is_refused_or_waited_for(bytes in vec(any::<u8>(), 0..300)) {
        let mut buffer = BytesMut::from(&bytes[..]);
        while let Ok(Some(frame)) = take_frame(&mut buffer) {
            read_as_anything(&frame);
        }
        let _missing = missing_bytes(&buffer);
        let _block = Block::parse(&bytes);
        let _record = Record::take(seed(), &mut Bytes::from(bytes));
    }

    #[test]
    fn well_framed_garbage_is_refused_without_a_panic(
        head in vec(any::<u8>(), 0..200),
        tail in vec(any::<u8>(), 0..200),
    ) {
        read_as_anything(&Frame { head: head.into(), tail: tail.into() });
    }

    #[test]
    fn a_head_with_one_byte_changed_reads_as_something_or_is_refused(
        frame in frames(),
        at in any::<prop::sample::Index>(),
        byte in any::<u8>(),
    ) {
        let frame = framed(|out| out.extend_from_slice(&frame));
        let mut head = frame.head.to_vec();
        let at = at.index(head.len());
        head[at] = byte;
        read_as_anything(&Frame { head: head.into(), tail: frame.tail });
    }
}

#[test]
fn the_checks_of_a_frame_cover_its_lengths() {
    let mut out = BytesMut::new();
    write_client_frame(&mut out, &ClientFrame::Ping(1), &[Bytes::from_static(b"tail")]);
    // Change the two length fields, so that one byte of the frame's tail counts as part of its head.
    out[0] += 1;
    out[4] -= 1;
    assert_eq!(take_frame(&mut out), Err(wire::WireError::Checksum));
}

#[test]
fn a_damaged_length_never_passes_for_a_tail_that_is_on_its_way() {
    for bit in 0..64 {
        let mut out = BytesMut::new();
        write_client_frame(&mut out, &ClientFrame::Ping(1), &[Bytes::from_static(b"tail")]);
        out[bit / 8] ^= 1 << (bit % 8);
        assert!(take_frame(&mut out).is_err() || !wire::is_tail_pending(&out), "bit {bit}");
    }
}

#[test]
fn a_frame_longer_than_the_limit_is_refused_by_its_header_alone() {
    let mut header = BytesMut::from(&[0xff; FRAME_HEADER_BYTES][..]);
    assert!(matches!(take_frame(&mut header), Err(wire::WireError::TooLong { .. })));
}
