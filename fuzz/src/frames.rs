//! Reads frames from a byte stream that may be split anywhere, damaged anywhere, or plain garbage.
//!
//! Properties checked: frames read back unchanged however the stream is split; a damaged frame is never returned with
//! altered contents; an incomplete frame always reports at least one missing byte.

use arbitrary::{Arbitrary, Unstructured};
use bytes::{Bytes, BytesMut};
use engine::wire::{Frame, TailCheck, encode, missing_bytes, take_frame, write_frame};

/// A frame to write, and the corruption that it suffers in transit, if any.
#[derive(Arbitrary, Debug)]
struct FrameSpec {
    head: Vec<u8>,
    tail: Vec<Vec<u8>>,
    /// A bit to flip, counted from the start of the frame and wrapping at its end.
    flipped_bit: Option<u32>,
}

#[derive(Arbitrary, Debug)]
struct Stream {
    sent: Vec<FrameSpec>,
    /// Arbitrary bytes after the last frame.
    garbage: Vec<u8>,
    /// The lengths of the pieces in which the stream arrives, used in turn.
    cuts: Vec<u8>,
}

/// Runs this fuzz target on one input.
pub fn run(bytes: &[u8]) {
    let Ok(stream) = Stream::arbitrary_take_rest(Unstructured::new(bytes)) else { return };
    let mut wire = Vec::new();
    let mut expected = Vec::new();
    let mut is_damaged = false;
    for sent in &stream.sent {
        expected.push(write(sent, &mut wire));
        is_damaged |= sent.flipped_bit.is_some();
    }
    wire.extend_from_slice(&stream.garbage);

    let (received, failed) = read_frames(&wire, &stream.cuts);
    for (ordinal, (received, expected)) in received.iter().zip(&expected).enumerate() {
        assert_eq!(received, expected, "frame {ordinal} came out different from how it went in");
    }
    if !is_damaged {
        assert!(received.len() >= expected.len(), "an intact frame did not come out");
        assert!(!failed || !stream.garbage.is_empty(), "intact frames were refused");
    }
}

/// Appends the encoded frame to `wire`, flipping one bit if the spec says so, and returns the undamaged frame.
fn write(sent: &FrameSpec, wire: &mut Vec<u8>) -> Frame {
    let tail: Vec<Bytes> = sent.tail.iter().cloned().map(Bytes::from).collect();
    let mut out = BytesMut::new();
    write_frame(&mut out, &sent.head, &tail, TailCheck::Frame);
    if let Some(bit) = sent.flipped_bit {
        let bit = bit as usize % (out.len() * 8);
        out[bit / 8] ^= 1 << (bit % 8);
    }
    wire.extend_from_slice(&out);
    Frame { head: encode(&sent.head).into(), tail: tail.concat().into() }
}

/// Reads frames from the bytes in `wire`, split as in `cuts`, as a connection would. Returns the frames, and whether
/// reading ended in an error.
fn read_frames(wire: &[u8], cuts: &[u8]) -> (Vec<Frame>, bool) {
    let mut cuts = cuts.iter().map(|cut| usize::from(*cut).max(1)).cycle();
    let mut rest = wire;
    let mut buffer = BytesMut::new();
    let mut frames = Vec::new();
    while !rest.is_empty() {
        let (piece, later) = rest.split_at(cuts.next().unwrap_or(rest.len()).min(rest.len()));
        rest = later;
        buffer.extend_from_slice(piece);
        loop {
            let before = buffer.len();
            match take_frame(&mut buffer) {
                Ok(Some(frame)) => {
                    assert!(buffer.len() < before, "a frame was taken and nothing left the buffer");
                    frames.push(frame);
                }
                Ok(None) => {
                    assert_eq!(buffer.len(), before, "an incomplete frame lost bytes");
                    assert!(
                        missing_bytes(&buffer) > 0,
                        "an incomplete frame reports no missing bytes"
                    );
                    break;
                }
                Err(_) => return (frames, true),
            }
        }
    }
    (frames, false)
}
