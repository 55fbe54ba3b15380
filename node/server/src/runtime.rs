//! The tokio runtime of the commands.

use crate::Failure;
use crate::descriptors::raise_limit;
use std::ops::Deref;

/// A single-threaded runtime: the engine is one task, and its connections seldom need a core of their own.
pub fn runtime() -> Result<Runtime, Failure> {
    raise_limit();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime =
        runtime.map_err(|error| format!("cannot start the asynchronous runtime: {error}"))?;
    Ok(Runtime(Some(runtime)))
}

/// A runtime whose drop does not wait for blocking tasks: the system's resolver may take half a minute to give up.
/// Callers await any work that must finish.
#[derive(Debug)]
pub struct Runtime(Option<tokio::runtime::Runtime>);

impl Deref for Runtime {
    type Target = tokio::runtime::Runtime;

    fn deref(&self) -> &Self::Target {
        self.0.as_ref().expect("only drop takes the runtime")
    }
}

impl Drop for Runtime {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may fail")]
mod tests {
    use super::*;
    use std::sync::mpsc::channel;

    #[test]
    fn dropping_the_runtime_does_not_wait_for_blocking_tasks() {
        let runtime = runtime().unwrap();
        let (end, wait) = channel::<()>();
        let (begun, begins) = channel();
        runtime.block_on(async {
            tokio::task::spawn_blocking(move || {
                begun.send(()).unwrap();
                wait.recv()
            });
        });
        begins.recv().unwrap();
        drop(runtime);
        // If dropping the runtime waited for the blocking task, this line would never be reached.
        end.send(()).unwrap();
    }
}
