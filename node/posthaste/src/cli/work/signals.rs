//! The signals that stop a worker. By default each would end it, and leave its programs running.

use std::io;
use std::process::Command;
use tokio::signal::unix::{Signal, SignalKind, signal};

pub(super) struct StopSignals {
    requests: [Signal; 3],
    hangup: Option<Signal>,
}

impl StopSignals {
    pub(super) fn listen() -> io::Result<Self> {
        let [terminate, interrupt, quit] =
            [SignalKind::terminate(), SignalKind::interrupt(), SignalKind::quit()].map(signal);
        let hangup = (!is_hangup_ignored()).then(|| signal(SignalKind::hangup())).transpose()?;
        Ok(Self { requests: [terminate?, interrupt?, quit?], hangup })
    }

    /// Only here does `SIGHUP` count, because a terminal that closes may send it twice.
    pub(super) async fn first(&mut self) {
        let mut hangup = self.hangup.take();
        tokio::select! {
            biased;
            () = self.next() => {}
            Some(()) = async { hangup.as_mut()?.recv().await } => {}
        }
    }

    pub(super) async fn next(&mut self) {
        let [terminate, interrupt, quit] = &mut self.requests;
        tokio::select! {
            biased;
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
            _ = quit.recv() => {}
        }
    }
}

/// Whether the worker runs under `nohup`. Safe Rust cannot read a signal's disposition, but a child inherits it.
fn is_hangup_ignored() -> bool {
    Command::new("/bin/sh").args(["-c", "kill -HUP $$"]).status().is_ok_and(|it| it.success())
}
