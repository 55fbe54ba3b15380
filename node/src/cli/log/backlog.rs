//! Writes log lines on a thread of its own, so that a reader of standard error who hangs does not stop the node.
//!
//! tracing-appender would bound the number of waiting lines, but not their memory.

use std::io::{self, Write};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// Further lines are dropped while this much waits.
const WAITING_BYTES_MAX: usize = 1 << 20;
/// How long the process waits for its last lines.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) struct Backlog {
    state: Mutex<State>,
    changed: Condvar,
}

struct State {
    waiting: Vec<u8>,
    dropped_lines: u64,
    is_writing: bool,
}

impl Backlog {
    pub(super) const fn new() -> Self {
        let state = State { waiting: Vec::new(), dropped_lines: 0, is_writing: false };
        Self { state: Mutex::new(state), changed: Condvar::new() }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits for lines, and writes all that there are. Returns how many were dropped after them.
    pub(super) fn write_to(&self, out: &mut impl Write) -> u64 {
        let state = self.changed.wait_while(self.lock(), |it| it.waiting.is_empty());
        let mut state = state.unwrap_or_else(PoisonError::into_inner);
        let (lines, dropped) =
            (std::mem::take(&mut state.waiting), std::mem::take(&mut state.dropped_lines));
        state.is_writing = true;
        drop(state);
        // One write for each line keeps it whole in a pipe that other processes share. A failure cannot be reported.
        lines.split_inclusive(|it| *it == b'\n').for_each(|line| drop(out.write_all(line)));
        self.lock().is_writing = false;
        self.changed.notify_all();
        dropped
    }

    pub(super) fn wait_until_written(&self) {
        let is_busy = |it: &mut State| it.is_writing || !it.waiting.is_empty();
        drop(self.changed.wait_timeout_while(self.lock(), FLUSH_TIMEOUT, is_busy));
    }
}

impl Write for &Backlog {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let mut state = self.lock();
        if state.waiting.len() < WAITING_BYTES_MAX {
            state.waiting.extend_from_slice(line);
        } else {
            state.dropped_lines += 1;
        }
        self.changed.notify_all();
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_beyond_the_limit_are_dropped_and_counted() {
        let (mut backlog, mut out) = (&Backlog::new(), Vec::new());
        for byte in b"abcd" {
            backlog.write_all(&vec![*byte; WAITING_BYTES_MAX / 2]).expect("it never fails");
        }
        assert_eq!(backlog.write_to(&mut out), 2);
        backlog.write_all(b"e").expect("it never fails");
        assert_eq!(backlog.write_to(&mut out), 0);
        out.dedup();
        assert_eq!(out, b"abe");
    }
}
