//! What the APIs of Amazon share: the JSON and Query protocols, signatures, errors and retries.
//!
//! Next: `input` and `output` for the protocols, `call` for what an action gets, `invocation` for retries.

pub(crate) mod call;
pub(crate) mod content;
pub(crate) mod envelope;
pub(crate) mod error;
pub(crate) mod form;
pub(crate) mod fuzzing;
pub(crate) mod identity;
pub(crate) mod input;
pub(crate) mod invocation;
pub(crate) mod names;
pub(crate) mod output;
pub(crate) mod permissions;
pub(crate) mod signature;
pub(crate) mod tags;
pub(crate) mod unenforced;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Service {
    Sqs,
    Sns,
    /// The Security Token Service.
    Sts,
}
