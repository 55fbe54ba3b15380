//! Encodes newer requests inside enums that cannot gain variants, because users' programs match on them.
//! `scenario::tape::compat` does this for recorded runs.

pub mod envelope;
