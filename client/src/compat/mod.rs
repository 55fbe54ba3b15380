//! Compatibility with released programs and with clusters at older feature levels. For the error types, see
//! `error::compat`.

mod deprecated;
mod order;
mod v1;

pub(crate) use v1::decode_send_reply;
