//! Ends a pool process whose supervisor has died, even while its job holds the GIL.

use pyo3::prelude::*;
use rustix::process::{Signal, kill_current_process_group};
use std::os::unix::process::parent_id;
use std::thread;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Kills this process and its group once `parent` is no longer its parent.
#[pyfunction]
pub(crate) fn exit_with_parent(parent: u32) -> PyResult<()> {
    thread::Builder::new().name("watchdog".into()).spawn(move || {
        while parent_id() == parent {
            thread::sleep(POLL_INTERVAL);
        }
        kill_current_process_group(Signal::KILL)
    })?;
    Ok(())
}
