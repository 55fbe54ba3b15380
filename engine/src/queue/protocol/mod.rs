//! The requests and responses of the queues, and their encodings. Never looks at state.
//!
//! Every command is decoded into a `request`, and answered with a `response`. Next: `compat` for the first release's
//! forms.

pub(crate) mod accounting;
pub(crate) mod calendar;
pub(crate) mod consent;
pub(crate) mod definitions;
pub(crate) mod dropped;
pub(crate) mod failure;
pub(crate) mod inquiry;
pub(crate) mod invalid;
pub(crate) mod message;
pub(crate) mod operation;
pub(crate) mod operation_codec;
pub(crate) mod outcome;
pub(crate) mod pattern;
pub(crate) mod request;
pub(crate) mod response;
pub(crate) mod schedule;
pub(crate) mod settings;
pub(crate) mod tick;
pub(crate) mod topic;
pub(crate) mod transaction;
pub(crate) mod views;
