//! The requests and responses of the queues, and their encodings. Never looks at state.
//!
//! Every command is decoded into a `request`, and answered with a `response`. A command has one of two encodings:
//! `command_codec` is the compact one, and `operation_codec` has options.

pub(crate) mod accounting;
pub(crate) mod calendar;
pub(crate) mod command;
pub(crate) mod command_codec;
pub(crate) mod consent;
pub(crate) mod definitions;
pub(crate) mod dropped;
pub(crate) mod failure;
pub(crate) mod group_header;
pub(crate) mod inquiry;
pub(crate) mod invalid;
pub(crate) mod job;
pub(crate) mod message;
pub(crate) mod noop;
pub(crate) mod operation;
pub(crate) mod operation_codec;
pub(crate) mod outcome;
pub(crate) mod outcome_codec;
pub(crate) mod pattern;
pub(crate) mod rate;
pub(crate) mod reorder;
pub(crate) mod request;
pub(crate) mod response;
pub(crate) mod schedule;
pub(crate) mod send_key;
pub(crate) mod settings;
pub(crate) mod tenant;
pub(crate) mod tick;
pub(crate) mod topic;
pub(crate) mod transaction;
pub(crate) mod views;

use operation_codec::TAG_OPERATION;
use request::Request;

/// Decodes a command in either encoding. Does not check its values against their limits.
#[inline(always)]
pub(crate) fn decode(command: &[u8], body_bytes_max: u32) -> Option<Request<'_>> {
    match command.first() {
        Some(&TAG_OPERATION) => operation_codec::decode(command),
        Some(_) | None => command_codec::decode(command, body_bytes_max),
    }
}
