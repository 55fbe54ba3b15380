//! Workers: a handler for each message of a queue, or a stream of jobs. See docs/guide/workers.md.
//!
//! [`Jobs`] owns one background task with three loops: `intake` receives while a slot is free, `extender` renews what is
//! held, and `settler` reports the results and frees the slots. `run` puts handlers on top of that stream, and
//! `tasks` a pool of processes. All of it uses only the calls of [`Queue`](crate::Queue), and no entropy.

mod admission;
mod backoff;
mod calls;
mod commit;
mod deferral;
mod error;
mod event;
mod extender;
mod intake;
mod isolation;
mod job;
mod options;
mod run;
mod settler;
mod stream;
pub mod tasks;
mod throttle;
mod trace;

pub use commit::commit_outputs;
pub use error::WorkError;
pub use event::WorkEvent;
pub use job::Job;
pub use options::WorkOptions;
pub use run::JobEnd;
pub use stream::Jobs;
pub use trace::is_valid_traceparent;
