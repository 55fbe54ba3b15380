//! Signals that stop a node.

use super::Failure;
use std::io::IsTerminal;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// Completes at the first SIGINT or SIGTERM, or when the node's terminal is closed, and returns the cause.
pub(super) fn stop_signal() -> Result<impl Future<Output = &'static str> + Send, Failure> {
    let failed = |error| Failure::from(format!("cannot watch for signals: {error}"));
    let watch = |kind| signal(kind).map_err(failed);
    let mut interrupt = watch(SignalKind::interrupt())?;
    let mut terminate = watch(SignalKind::terminate())?;
    let hangup = terminal_closed(watch(SignalKind::hangup())?, std::io::stdin().is_terminal());
    Ok(async move {
        tokio::select! {
            biased;
            _ = interrupt.recv() => "interrupt",
            _ = terminate.recv() => "termination signal",
            () = hangup => "terminal hangup",
        }
    })
}

/// With a terminal, SIGHUP means that it was closed. For a service it means "reload the settings", which a node does
/// not support; `systemctl reload` must not stop it.
async fn terminal_closed(mut hangup: Signal, has_terminal: bool) {
    while hangup.recv().await.is_some() && !has_terminal {
        tracing::info!("SIGHUP changes nothing: a node reads its settings when it starts");
    }
}
