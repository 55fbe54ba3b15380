//! The rules of a worker that runs named tasks in a pool of processes; see docs/guide/task-workers.md. The Python package
//! supplies the processes, and the simulator's tests supply imitations.
//!
//! | rules without I/O | decide | driven by |
//! |---|---|---|
//! | `pool`, `placement`, `retry` | where and when a call runs, and what becomes of it | `serve` |
//! | `ownership`, `marks` | which version of an app sets its schedules, subscriptions and limits | `reconcile` |

mod app;
pub mod marks;
mod metrics;
mod ownership;
mod placement;
mod pool;
mod port;
mod reconcile;
mod retry;
mod serve;

pub use app::{App, PoolOptions, Source, Task, Trigger};
pub use port::{Call, Command, Event, Exit, Finished, Outcome, Output, Port, Severity, Status};
pub use serve::serve;
