//! Compatibility with released programs and with clusters at older feature levels. For the error types, see
//! `error::compat`.

mod deprecated;
mod order;
mod v1;
