//! The native half of the Python package; see docs/guide/python.md.
//!
//! Each `connection` runs the Rust client on a thread that never touches the interpreter, so that neither the GIL nor
//! the interpreter's shutdown can stall it. Every operation returns a `call`, for which the blocking and the asyncio
//! API wait in their own ways.

mod call;
mod connection;
mod convert;
mod dropped;
mod error;
mod frames;
mod message;
mod pool;
mod pool_process;
mod process_local;
mod queue;
mod records;
mod schedule;
mod settings;
mod tenants;
mod topic;
mod watchdog;
mod worker;

#[pyo3::pymodule]
mod _native {
    #[pymodule_export]
    use crate::{
        call::{Call, Notifier},
        connection::{Connection, connect},
        convert::{seconds, size},
        dropped::Dropped,
        frames::{Request, finished_frame, progress_frame},
        message::{Message, NewMessage, Receipt},
        pool::{Pool, processor_count},
        queue::Queue,
        records::TrackedJob,
        schedule::Schedule,
        tenants::Tenants,
        topic::Topic,
        watchdog::exit_with_parent,
        worker::{Job, Worker},
    };

    #[pymodule_export]
    const VERSION: &str = env!("CARGO_PKG_VERSION");
}
