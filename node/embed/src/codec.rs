//! The encoding of a typed machine's values: MessagePack, with the names of fields and variants.
//!
//! | what | bytes |
//! |---|---|
//! | command | the version that it needs, and the value; the empty command is a no-op |
//! | query | 0, and the value |
//! | watch | 1, the checksum of the reply that the watcher knows as a `u64`, and the query's value |
//! | reply | a [`TypedReply`], or nothing for a no-op; in a frame, when it is sent or remembered |
//! | snapshot | the agreed version, a frame for each record, and an empty frame |
//!
//! A frame is a little-endian `u32` and so many bytes.

use crate::disk::DiskMachine;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

/// How deeply the values in a command or query may be nested.
const REQUEST_DEPTH_MAX: usize = 64;
/// How deeply the values in a state or reply may be nested.
pub(crate) const STATE_DEPTH_MAX: usize = 1_024;
/// A decoder's message may quote its input, so it is cut to this many characters.
const REASON_CHARS_MAX: usize = 200;

const QUERY_TAG: u8 = 0;
const WATCH_TAG: u8 = 1;

/// What a node answers.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum TypedReply<R> {
    /// The machine's own reply.
    Done(R),
    Refused(Refusal),
}

/// Why a request has not reached the machine.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum Refusal {
    /// Not every member has the version that the command needs.
    #[error(
        "the command needs version {needed} of the state machine, and the members agree on {agreed}; it is accepted \
         once all of them are upgraded and reachable"
    )]
    Version {
        /// The command's [version](crate::Machine::version_of).
        needed: u8,
        /// The version that all members have.
        agreed: u8,
    },
    /// The request is not one of this machine's types.
    #[error("the node cannot decode the request: {0}; use the same types here and on the nodes")]
    Undecodable(String),
}

pub(crate) fn encode(value: &impl Serialize, mut out: Vec<u8>) -> Vec<u8> {
    rmp_serde::encode::write_named(&mut out, value).expect("the machine's types can be serialised");
    out
}

pub(crate) fn decode<T: DeserializeOwned>(mut bytes: &[u8], depth_max: usize) -> Result<T, String> {
    let mut decoder = rmp_serde::Deserializer::new(&mut bytes);
    decoder.set_max_depth(depth_max);
    match T::deserialize(&mut decoder) {
        Ok(value) if bytes.is_empty() => Ok(value),
        Ok(_) => Err(format!("{} bytes follow its end", bytes.len())),
        Err(error) => Err(error.to_string().chars().take(REASON_CHARS_MAX).collect()),
    }
}

pub(crate) fn encode_command<D: DiskMachine>(command: &D::Command) -> Vec<u8> {
    encode(command, vec![D::version_of(command)])
}

/// Decodes a command that is no no-op.
pub(crate) fn decode_command<C: DeserializeOwned>(bytes: &[u8]) -> Result<C, String> {
    decode(bytes.get(1..).unwrap_or_default(), REQUEST_DEPTH_MAX)
}

/// Checks that all members, which have version `agreed`, can apply a command.
pub(crate) fn validate<D: DiskMachine>(bytes: &[u8], agreed: u8) -> Result<(), Refusal> {
    let Some(needed) = bytes.first() else { return Ok(()) };
    let check =
        |needed| if needed > agreed { Err(Refusal::Version { needed, agreed }) } else { Ok(()) };
    // The sender may know a field that this build would skip, or this build a version that the sender omits.
    check(*needed)?;
    check(D::version_of(&decode_command(bytes).map_err(Refusal::Undecodable)?))
}

pub(crate) fn encode_query(query: &impl Serialize) -> Vec<u8> {
    encode(query, vec![QUERY_TAG])
}

/// The watch that ends when the reply to an encoded query is no longer `known`.
pub(crate) fn encode_watch(query: &[u8], known: &[u8]) -> Vec<u8> {
    [&[WATCH_TAG][..], &xxh3_64(known).to_le_bytes(), &query[1..]].concat()
}

/// Whether a watch goes on, now that its query gives `reply`.
pub(crate) fn is_known_to_watcher(watch: &[u8], reply: &[u8]) -> bool {
    watch
        .strip_prefix(&[WATCH_TAG])
        .is_some_and(|rest| rest.starts_with(&xxh3_64(reply).to_le_bytes()))
}

/// Decodes a query, or the query of a watch.
pub(crate) fn decode_query<Q: DeserializeOwned>(bytes: &[u8]) -> Result<Q, String> {
    match bytes {
        [QUERY_TAG, value @ ..] | [WATCH_TAG, _, _, _, _, _, _, _, _, value @ ..] => {
            decode(value, REQUEST_DEPTH_MAX)
        }
        _ => Err("it is no query".to_owned()),
    }
}

pub(crate) fn encode_reply(reply: &impl Serialize) -> Vec<u8> {
    encode(&TypedReply::Done(reply), Vec::with_capacity(32))
}

pub(crate) fn encode_refusal(refusal: Refusal) -> Vec<u8> {
    encode(&TypedReply::<()>::Refused(refusal), Vec::new())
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
    use crate::replicable::InMemory;
    use crate::{MapCommand, ReplicatedMap};

    type Map = InMemory<ReplicatedMap<u64, u8>>;

    #[test]
    fn a_command_that_is_cut_short_or_newer_is_refused() {
        let mut whole = encode_command::<Map>(&MapCommand::Remove { key: 1 << 40 });
        assert_eq!((validate::<Map>(&whole, 1), validate::<Map>(&[], 1)), (Ok(()), Ok(())));
        let longer = [&whole[..], &[0]].concat();
        for bytes in (1..whole.len()).map(|len| &whole[..len]).chain([&longer[..]]) {
            assert!(matches!(validate::<Map>(bytes, 1), Err(Refusal::Undecodable(_))), "{bytes:?}");
        }
        whole[0] = 2;
        assert_eq!(validate::<Map>(&whole, 1), Err(Refusal::Version { needed: 2, agreed: 1 }));
        whole[0] = 0;
        assert_eq!(
            validate::<Map>(&whole, 0),
            Err(Refusal::Version { needed: 1, agreed: 0 }),
            "it hides its version"
        );
    }

    #[test]
    fn an_unknown_field_is_skipped_unless_it_is_nested_without_end() {
        let nested = |depth| {
            [&b"\x01\x81\xa6Remove\x82\xa3key\x07\xa1x"[..], &vec![0x91; depth], &[0]].concat()
        };
        assert_eq!(validate::<Map>(&nested(3), 1), Ok(()));
        assert!(validate::<Map>(&nested(1_000_000), 1).is_err());
    }
}
