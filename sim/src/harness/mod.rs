//! What the crate `embed` builds its simulation of typed machines on. Unstable.
//!
//! Next: `lockstep::state_machine` for a run, and `explain` for many.

mod explain;
mod explore;
mod feedback;

pub use crate::worlds::lockstep::state_machine::application::{
    Application, ClientStep, ReplyFormat, ReplyOf,
};
pub use crate::worlds::lockstep::state_machine::case::{Case, Round};
pub use crate::worlds::lockstep::state_machine::subject::run_case;
pub use explain::{Failure, find_and_explain};
pub use explore::explore;
