//! Encodes the replies of custom state machines in the frame format that was designed for queue replies.
//!
//! A frame's head can hold only queue replies. For other machines it holds a placeholder, and
//! the real reply precedes its bodies in the tail:
//!
//! ```text
//!  0          4
//!  +----------+--------------------------+  +--------+     +--------+
//!  | n: bodies| reply, in the encoding   |  | body 1 | ... | body n |
//!  |   u32    | that `write_reply` gives |  |        |     |        |
//!  +----------+--------------------------+  +--------+     +--------+
//! ```
//!
//! Next: `client` for the frames, `client::MachineClient` (the crate) for their reader.

use super::WireError;
use super::client::{Answer, response_head, write_answer};
use crate::api::{Rejection, Response};
use crate::limits::ANSWER_BODIES_BYTES_MAX;
use crate::state_machine::StateMachine;
use alloc::format;
use alloc::string::ToString;
use alloc::vec::{self, Vec};
use bincode::{Decode, Encode};
use bytes::{Bytes, BytesMut};

#[derive(Clone, Copy, PartialEq, Eq, Debug, Encode, Decode)]
struct Placeholder(u8);

const PLACEHOLDER_REPLY: Placeholder = Placeholder(11);

/// Bytes of the body count that precedes a reply.
const BODY_COUNT_BYTES: usize = 4;

/// Appends a node's response to a call, or an error if the response exceeds the frame limit.
pub fn write_response<M: StateMachine>(
    out: &mut BytesMut,
    request: u64,
    mut response: Response<M::Reply>,
) {
    let given = response.bodies_mut().map(core::mem::take).unwrap_or_default().into_iter();
    let mut tail = TailBuilder { given, packed: Vec::new() };
    let mut answer = response_head(
        response,
        |reply| tail.pack_reply::<M>(&reply),
        |results, mut pack| results.into_iter().map(|it| it.map(&mut pack)).collect(),
    );
    if let Answer::Backup(_) = answer {
        tail.packed.extend(&mut tail.given);
    }
    let (bytes, max) = (tail.bytes(), ANSWER_BODIES_BYTES_MAX as u64);
    if bytes > max {
        answer = if let Answer::Invalid { command, .. } = answer {
            // Do not respond with `TooLarge`: it would tell the client that its commands took effect.
            let reason = format!(
                "command {command} is invalid, and its error of {bytes} bytes is too large to send"
            );
            Answer::Rejected(Rejection::Malformed { reason })
        } else {
            Answer::TooLarge { bytes, max }
        };
        tail.packed.clear();
    }
    write_answer(out, request, answer, &tail.packed);
}

/// Takes a reply and its bodies off the front of a frame's bodies. `placeholder` is the matching reply in the frame's
/// head.
///
/// # Errors
/// The reply comes from another state machine, or another version of this one.
pub fn read_reply<M: StateMachine>(
    bodies: &mut impl ExactSizeIterator<Item = Bytes>,
) -> Result<(M::Reply, Vec<Bytes>), WireError> {
    let damaged = |reason: &str| WireError::Decode { what: "a reply", reason: reason.into() };
    let packed = bodies.next().ok_or_else(|| damaged("the reply is missing"))?;
    let (count, mut rest) = packed
        .split_first_chunk::<BODY_COUNT_BYTES>()
        .ok_or_else(|| damaged("the reply is truncated"))?;
    let reply = M::read_reply(&mut rest).map_err(|error| damaged(&error.to_string()))?;
    if !rest.is_empty() {
        return Err(WireError::Trailing { what: "a reply", extra: rest.len() });
    }
    let count = u32::from_le_bytes(*count) as usize;
    if count > bodies.len() {
        return Err(damaged("the reply lacks message bodies"));
    }
    Ok((reply, bodies.take(count).collect()))
}

/// Builds a response frame's tail by interleaving encoded replies with their message bodies.
struct TailBuilder {
    /// The bodies that the replies refer to, in the order of the replies.
    given: vec::IntoIter<Bytes>,
    /// The output: each encoded reply, followed by its bodies.
    packed: Vec<Bytes>,
}

impl TailBuilder {
    /// Appends an encoded reply and its bodies to the frame's tail, and returns the placeholder that stands for it in
    /// the frame's head.
    fn pack_reply<M: StateMachine>(&mut self, reply: &M::Reply) -> Placeholder {
        let mut wanted = Vec::new();
        M::bodies(reply, &mut wanted);
        let own: Vec<Bytes> = self.given.by_ref().take(wanted.len()).collect();
        let count = u32::try_from(own.len()).expect("fewer than 2^32 bodies");
        let mut packed = Vec::from(count.to_le_bytes());
        M::write_reply(reply, &mut packed);
        self.packed.push(packed.into());
        self.packed.extend(own);
        PLACEHOLDER_REPLY
    }

    fn bytes(&self) -> u64 {
        self.packed.iter().map(|body| body.len() as u64).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::super::client::{ServerFrame, join_response, read_server_frame};
    use super::super::take_frame;
    use super::*;
    use crate::api::CommandError;
    use crate::ids::{LogIndex, Position};
    use crate::state_machine::{BodyRef, CommandContext, RestoreError, read_value};

    /// A test state machine whose reply is a body count and some bytes.
    struct BodyCountMachine;

    impl StateMachine for BodyCountMachine {
        type Reply = (u8, Vec<u8>);

        fn validate(&self, _: &[u8]) -> Result<(), Self::Reply> {
            Ok(())
        }

        fn apply(&mut self, _: CommandContext, _: &[u8]) -> Self::Reply {
            (0, Vec::new())
        }

        fn query(&self, _: &[u8]) -> Self::Reply {
            (0, Vec::new())
        }

        fn bodies((count, _): &Self::Reply, bodies: &mut Vec<BodyRef>) {
            let position = Position { index: LogIndex(1), offset: 0 };
            bodies.extend((0..*count).map(|_| BodyRef { position, len: 1 }));
        }

        fn snapshot(&self, _: &mut Vec<u8>) {}

        fn restore(&mut self, _: &[u8]) -> Result<(), RestoreError> {
            Ok(())
        }

        fn write_reply(reply: &Self::Reply, out: &mut Vec<u8>) {
            crate::wire::encode_into(reply, out);
        }

        fn read_reply(bytes: &mut &[u8]) -> Result<Self::Reply, RestoreError> {
            read_value(bytes, "parts")
        }
    }

    #[test]
    fn a_machine_without_permission_checks_serves_only_administrators() {
        let administrator = crate::access::User::administrator();
        let mut user = administrator.clone();
        user.rights.administer = false;
        for permits in [BodyCountMachine::permits, BodyCountMachine::permits_query] {
            assert_eq!(permits(&administrator, b""), Ok(()));
            assert!(permits(&user, b"").is_err());
        }
    }

    /// Encodes a response and decodes it as a client would.
    fn round_trip(response: Response<(u8, Vec<u8>)>) -> (Response<Placeholder>, Vec<Bytes>) {
        let mut bytes = BytesMut::new();
        write_response::<BodyCountMachine>(&mut bytes, 7, response);
        let frame = take_frame(&mut bytes).expect("a frame").expect("a whole one");
        let (frame, bodies) = read_server_frame(&frame).expect("a server frame");
        let ServerFrame::Response { request: 7, answer, .. } = frame else { panic!("{frame:?}") };
        (join_response(answer, bodies.clone()), bodies)
    }

    #[test]
    fn each_reply_arrives_with_its_own_bodies() {
        let bodies: Vec<Bytes> = ["a", "bc", "d"].map(Bytes::from).into();
        let gone = Err(CommandError::SessionExpired);
        let results =
            alloc::vec![Ok((2, b"x".to_vec())), gone, Ok((0, Vec::new())), Ok((1, Vec::new()))];
        let (response, bodies) =
            round_trip(Response::Applied { index: LogIndex(3), results, bodies });
        let Response::Applied { results, .. } = response else { panic!("{response:?}") };
        let mut bodies = bodies.into_iter();
        let mut next = |at: usize| {
            assert_eq!(results[at], Ok(PLACEHOLDER_REPLY));
            read_reply::<BodyCountMachine>(&mut bodies)
        };
        assert_eq!(next(0), Ok(((2, b"x".to_vec()), ["a", "bc"].map(Bytes::from).into())));
        assert_eq!(results[1], Err(CommandError::SessionExpired));
        assert_eq!(next(2), Ok(((0, Vec::new()), Vec::new())));
        assert_eq!(next(3), Ok(((1, Vec::new()), alloc::vec![Bytes::from("d")])));
        next(0).expect_err("there are no more");
    }

    #[test]
    fn a_refusal_arrives_with_its_reply_and_keeps_its_bytes() {
        let refusal = Response::Invalid { command: 4, reply: (0, b"why".to_vec()) };
        let (response, bodies) = round_trip(refusal);
        assert_eq!(response, Response::Invalid { command: 4, reply: PLACEHOLDER_REPLY });
        assert_eq!(bodies, [&b"\0\0\0\0\0\x03why"[..]]);
    }

    #[test]
    fn an_answer_that_outgrows_a_frame_is_replaced_by_the_news_and_a_refusal_stays_one() {
        let long = || (0, alloc::vec![0; ANSWER_BODIES_BYTES_MAX]);
        let (answer, _) =
            round_trip(Response::Answer { at: LogIndex(1), reply: long(), bodies: Vec::new() });
        assert!(matches!(answer, Response::TooLarge { .. }), "{answer:?}");
        let (refusal, _) = round_trip(Response::Invalid { command: 0, reply: long() });
        assert!(matches!(refusal, Response::Rejected(Rejection::Malformed { .. })), "{refusal:?}");
    }

    #[test]
    fn a_reply_that_is_cut_short_is_an_error() {
        let packed = Bytes::from_static(b"\x01\0\0\0\x01\0");
        let read = |bodies: &[Bytes]| read_reply::<BodyCountMachine>(&mut bodies.iter().cloned());
        let whole = [packed.clone(), Bytes::from_static(b"a")];
        read(&whole).expect("as it was written");
        read(&whole[..1]).expect_err("without its body");
        for len in 0..packed.len() {
            let cut = [packed.slice(..len), whole[1].clone()];
            read(&cut).expect_err("cut short");
        }
    }
}
