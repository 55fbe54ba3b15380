//! The encoding of a typed machine's values: MessagePack, with the names of fields and variants.
//!
//! | what | bytes |
//! |---|---|
//! | command | the version that it needs, and the value; the empty command is a no-op |
//! | query | 0, and the value |
//! | watch | 1, the checksum of the reply that the watcher knows as a `u64`, and the query's value |
//! | watch, since level 9 | also 2, and the same with the fingerprint of the reply |
//! | reply | a [`TypedReply`], or nothing for a no-op; in a frame, when it is sent or remembered |
//! | snapshot | the agreed version, a frame for each record, and an empty frame; see `replicable` for the records of a state in memory |
//!
//! A frame is a little-endian `u32` and so many bytes.

pub(crate) mod dropped;
pub(crate) mod fingerprint;
pub(crate) mod legacy;
mod nesting;
pub(crate) mod opaque;
pub(crate) mod parts;
pub(crate) mod shape;

use crate::error::{DecodeError, Error, Refusal};
use engine::limits::ANSWER_BODIES_BYTES_MAX;
use fingerprint::{Fingerprint, check_lossless};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::any::type_name;
use std::io;
use xxhash_rust::xxh3::xxh3_64;

/// How deeply the values in a command or query may be nested.
const REQUEST_DEPTH_MAX: usize = 128;
/// Older builds have admitted more. This leaves room for the levels that a snapshot or reply adds.
pub(crate) const COMMITTED_DEPTH_MAX: usize = 1_000;
/// How deeply the values in a state or reply may be nested.
pub(crate) const STATE_DEPTH_MAX: usize = 1_024;
/// A decoder's message may quote its input, so it is cut to this many characters.
const REASON_CHARS_MAX: usize = 200;

/// What fits a frame, beside the count of bodies and the length.
pub(crate) const REPLY_BYTES_MAX: usize = ANSWER_BODIES_BYTES_MAX - 2 * size_of::<u32>();
pub(crate) const OWN_TYPES: &str = "the values are of this build's type";

const QUERY_TAG: u8 = 0;
const WATCH_TAG: u8 = 1;
const FINGERPRINT_WATCH_TAG: u8 = 2;

/// What a node answers.
#[derive(PartialEq, Debug, Serialize, Deserialize)]
pub(crate) enum TypedReply<R> {
    /// The machine's own reply.
    Done(R),
    Refused(Refusal),
    /// The request was run, and its reply exceeds a frame, or the memory for cached replies.
    TooLarge,
    /// The request was run, and its reply cannot be encoded.
    Unencodable(String),
}

pub(crate) fn encode(value: &impl Serialize, mut out: Vec<u8>) -> Result<Vec<u8>, String> {
    rmp_serde::encode::write_named(&mut out, value).map_err(|error| error.to_string())?;
    Ok(out)
}

/// Converts between two types with the same encoding.
pub(crate) fn transcode<T: DeserializeOwned>(value: &impl Serialize) -> Result<T, DecodeError> {
    encode(value, Vec::new())
        .and_then(|bytes| decode(&bytes, STATE_DEPTH_MAX))
        .map_err(|reason| DecodeError { type_name: type_name::<T>(), reason })
}

fn encode_request<T: Serialize>(first_byte: u8, request: &T) -> Result<Vec<u8>, Error> {
    let bytes = check_lossless(request).map_err(unencodable::<T>)?;
    let mut out = Vec::with_capacity(bytes as usize + 64);
    out.push(first_byte);
    encode(request, out).map_err(unencodable::<T>)
}

pub(crate) fn unencodable<T>(reason: String) -> Error {
    Error::Unencodable { type_name: type_name::<T>(), reason }
}

pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8], depth_max: usize) -> Result<T, String> {
    let mut decoder = rmp_serde::Deserializer::from_read_ref(bytes);
    decoder.set_max_depth(depth_max);
    let value = T::deserialize(&mut decoder)
        .map_err(|error| String::from_iter(error.to_string().chars().take(REASON_CHARS_MAX)))?;
    // The decoder does not tell its position, but only at the end does it find no marker for a number.
    match u8::deserialize(&mut decoder) {
        Err(rmp_serde::decode::Error::InvalidMarkerRead(_)) => Ok(value),
        _ => Err("unexpected trailing bytes".to_owned()),
    }
}

pub(crate) fn encode_command(version: u8, command: &impl Serialize) -> Result<Vec<u8>, Error> {
    encode_request(version, command)
}

/// The decoder for all that a client sends.
fn decode_request<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    match nesting::depth(bytes, REQUEST_DEPTH_MAX) {
        Some(..=REQUEST_DEPTH_MAX) => decode(bytes, COMMITTED_DEPTH_MAX),
        Some(_) => Err(format!("it is nested too deeply; the limit is {REQUEST_DEPTH_MAX} levels")),
        None => Err("it is truncated, or not MessagePack".to_owned()),
    }
}

/// Decodes a command from the log that is no no-op.
pub(crate) fn decode_committed<C: DeserializeOwned>(bytes: &[u8]) -> Result<C, String> {
    decode(&bytes[1..], COMMITTED_DEPTH_MAX)
}

/// Checks that all members of a cluster at this feature level can decode a command from the log as `C`.
pub(crate) fn check_applicable<C: DeserializeOwned>(
    bytes: &[u8],
    level: u16,
) -> Result<(), String> {
    decode::<C>(&bytes[1..], legacy::committed_depth_max(level))
        .map(drop)
        .map_err(|why| format!("{why} at feature level {level}"))
}

/// Decodes a command that is no no-op.
pub(crate) fn decode_command<C: DeserializeOwned>(bytes: &[u8]) -> Result<C, String> {
    decode_request(bytes.get(1..).unwrap_or_default())
}

/// Decodes a command that is no no-op, if all members, which have version `agreed`, can apply it.
pub(crate) fn validate<C: DeserializeOwned>(
    bytes: &[u8],
    agreed: u8,
    version_of: fn(&C) -> u8,
) -> Result<C, Refusal> {
    let check =
        |needed| if needed > agreed { Err(Refusal::Version { needed, agreed }) } else { Ok(()) };
    // The sender may know a field that this build would skip, or this build a version that the sender omits.
    check(bytes[0])?;
    let command = decode_command(bytes).map_err(Refusal::Undecodable)?;
    check(version_of(&command)).map(|()| command)
}

pub(crate) fn encode_query(query: &impl Serialize) -> Result<Vec<u8>, Error> {
    encode_request(QUERY_TAG, query)
}

/// How a watch names the reply that its caller knows: a tag and a hash.
pub(crate) struct KnownReply(u8, u64);

impl KnownReply {
    pub(crate) fn of_bytes(reply: &[u8]) -> Self {
        Self(WATCH_TAG, xxh3_64(reply))
    }

    /// For a reply whose bytes vary, as those of a hash map do.
    pub(crate) fn of_value<R: Serialize + DeserializeOwned>(reply: &[u8]) -> Self {
        Self(
            FINGERPRINT_WATCH_TAG,
            Fingerprint::of(&decode_reply::<R>(reply)).unwrap_or_default().hash,
        )
    }
}

/// The watch that ends when the reply to an encoded query is no longer `known`.
pub(crate) fn encode_watch(query: &[u8], known: KnownReply) -> Vec<u8> {
    [&[known.0][..], &known.1.to_le_bytes(), &query[1..]].concat()
}

/// Whether a watch goes on, now that its query gives `reply`.
pub(crate) fn is_known_to_watcher<R: Serialize + DeserializeOwned>(
    watch: &[u8],
    reply: &[u8],
) -> bool {
    let current = match watch.first() {
        Some(&WATCH_TAG) => KnownReply::of_bytes(reply),
        Some(&FINGERPRINT_WATCH_TAG) => KnownReply::of_value::<R>(reply),
        _ => return false,
    };
    watch[1..].starts_with(&current.1.to_le_bytes())
}

/// Decodes a query, or the query of a watch.
pub(crate) fn decode_query<Q: DeserializeOwned>(bytes: &[u8]) -> Result<Q, String> {
    match bytes {
        [QUERY_TAG, value @ ..]
        | [WATCH_TAG | FINGERPRINT_WATCH_TAG, _, _, _, _, _, _, _, _, value @ ..] => {
            decode_request(value)
        }
        _ => Err("the request is not a query".to_owned()),
    }
}

/// A buffer that refuses to grow beyond a limit.
struct Bounded {
    bytes: Vec<u8>,
    bytes_max: usize,
    is_exceeded: bool,
}

impl io::Write for Bounded {
    #[inline]
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.is_exceeded |= self.bytes.len() + bytes.len() > self.bytes_max;
        if self.is_exceeded {
            Err(io::ErrorKind::OutOfMemory.into())
        } else {
            self.bytes.write(bytes)
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

pub(crate) fn encode_reply<R: Serialize>(reply: &R, bytes_max: usize) -> Vec<u8> {
    let mut out = Bounded { bytes: Vec::with_capacity(64), bytes_max, is_exceeded: false };
    match rmp_serde::encode::write_named(&mut out, &TypedReply::Done(reply)) {
        Ok(()) => out.bytes,
        Err(_) if out.is_exceeded => encode_error(&TypedReply::TooLarge),
        Err(error) => unencodable_reply::<R>(error.to_string()),
    }
}

/// For a user's type, which may not survive its encoding.
pub(crate) fn encode_checked_reply<R: Serialize>(reply: &R, bytes_max: usize) -> Vec<u8> {
    check_lossless(reply).map_or_else(unencodable_reply::<R>, |_| encode_reply(reply, bytes_max))
}

fn unencodable_reply<R>(reason: String) -> Vec<u8> {
    encode_error(&TypedReply::Unencodable(unencodable::<R>(reason).to_string()))
}

pub(crate) fn encode_error(error: &TypedReply<()>) -> Vec<u8> {
    encode(error, Vec::new()).expect("it has only text and numbers")
}

pub(crate) fn encode_refusal(refusal: Refusal) -> Vec<u8> {
    encode_error(&TypedReply::Refused(refusal))
}

pub(crate) fn is_refusal(reply: &[u8]) -> bool {
    matches!(decode_reply::<()>(reply), Ok(TypedReply::Refused(_)))
}

pub(crate) fn decode_reply<R: DeserializeOwned>(bytes: &[u8]) -> Result<TypedReply<R>, String> {
    decode(bytes, STATE_DEPTH_MAX)
}

pub(crate) fn write_frame(bytes: &[u8], out: &mut Vec<u8>) {
    out.extend(
        u32::try_from(bytes.len()).expect("a reply or a record has less than 4 GiB").to_le_bytes(),
    );
    out.extend_from_slice(bytes);
}

/// Takes a frame off the front of `bytes`, if it is whole.
pub(crate) fn take_frame<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let (len, rest) = bytes.split_first_chunk()?;
    let (frame, rest) = rest.split_at_checked(u32::from_le_bytes(*len) as usize)?;
    *bytes = rest;
    Some(frame)
}

#[cfg(test)]
mod tests {
    use super::*;
    type Command = crate::MapCommand<u64, u8>;

    fn check(bytes: &[u8], agreed: u8) -> Result<(), Refusal> {
        validate::<Command>(bytes, agreed, |_| 1).map(drop)
    }

    #[test]
    fn a_command_that_is_cut_short_or_newer_is_refused() {
        let mut whole = encode_command(1, &Command::Remove { key: 1 << 40 }).expect("a number");
        assert_eq!(check(&whole, 1), Ok(()));
        let longer = [&whole[..], &[0]].concat();
        for bytes in (1..whole.len()).map(|len| &whole[..len]).chain([&longer[..]]) {
            assert!(matches!(check(bytes, 1), Err(Refusal::Undecodable(_))), "{bytes:?}");
        }
        whole[0] = 2;
        assert_eq!(check(&whole, 1), Err(Refusal::Version { needed: 2, agreed: 1 }));
        whole[0] = 0;
        assert_eq!(
            check(&whole, 0),
            Err(Refusal::Version { needed: 1, agreed: 0 }),
            "it hides its version"
        );
    }

    #[test]
    fn an_unknown_field_is_skipped_unless_it_is_nested_without_end() {
        let nested = |depth| {
            [&b"\x01\x81\xa6Remove\x82\xa3key\x07\xa1x"[..], &vec![0x91; depth], &[0]].concat()
        };
        assert_eq!(check(&nested(3), 1), Ok(()));
        assert!(check(&nested(1_000_000), 1).is_err());
    }
}
