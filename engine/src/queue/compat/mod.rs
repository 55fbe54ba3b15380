//! The types and encodings that released programs and existing logs use, and their translation to and from the model in
//! `protocol`.
//!
//! Those types cannot be extended, so some newer values are encoded in their existing fields. Each such encoding is
//! confined to one submodule.

pub(crate) mod carrier;
pub(crate) mod failure;
pub(crate) mod group_header;
pub(crate) mod level_9;
pub(crate) mod noop;
pub(crate) mod reorder;
pub(crate) mod v1;
pub(crate) mod v1_codec;

use super::protocol::operation_codec::{self, TAG_OPERATION};
use super::protocol::request::Request;

/// Decodes a command in the encoding of any release. Does not check its values against their limits.
#[inline(always)]
pub(crate) fn decode(command: &[u8], body_bytes_max: u32) -> Option<Request<'_>> {
    match command.first() {
        Some(&TAG_OPERATION) => operation_codec::decode(command),
        Some(_) | None => v1_codec::decode(command, body_bytes_max),
    }
}
