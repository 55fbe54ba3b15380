//! The shell's event loop on a terminal.
//!
//! While a line is edited, messages are printed above it through `screen`. While a command runs, the command has the
//! terminal, and messages wait in their queue.

use super::editor::LineEditor;
use super::inbox::{BATCH_MESSAGES_MAX, Inbox};
use super::session::Session;
use crate::cli::output::format_message;
use crate::cli::{CLOSE_TIMEOUT, Failure, Outcome};
use client::Handle;
use client::compact::{CompactCalls, ReceiveOptions};
use node::cli::escape::Escaped;
use std::ops::ControlFlow;
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::oneshot;

struct Shell<'a> {
    session: Session<'a>,
    inbox: Inbox,
    editor: LineEditor,
    printing: Option<Printing>,
}

/// Text on its way to the screen, and the deliveries to acknowledge when it is there.
struct Printing {
    shown: oneshot::Receiver<()>,
    handles: Vec<Handle>,
}

pub(super) async fn run(session: Session<'_>, inbox: Inbox, editor: LineEditor) -> Outcome {
    let mut terminated = signal(SignalKind::terminate())?;
    let mut shell = Shell { session, inbox, editor, printing: None };
    let outcome = tokio::select! {
        outcome = shell.run() => outcome,
        _ = terminated.recv() => Ok(()),
    };
    shell.editor.stop().await;
    if let Some(Printing { handles, .. }) = shell.printing.filter(|it| !it.handles.is_empty()) {
        // If the nack fails, the leases expire anyway.
        let nack = shell.inbox.queue().nack(&handles, Duration::ZERO);
        let _held = tokio::time::timeout(CLOSE_TIMEOUT, nack).await;
    }
    outcome
}

impl Shell<'_> {
    async fn run(&mut self) -> Outcome {
        loop {
            let is_printing = self.printing.is_some();
            let followed = tokio::select! {
                biased;
                shown = until_shown(&mut self.printing) => self.acknowledge(shown?).await,
                text = self.editor.read() => {
                    let Some(text) = text? else { return Ok(()) };
                    if self.run_interruptibly(&text).await?.is_break() {
                        return Ok(());
                    }
                    Ok(())
                }
                arrival = self.inbox.arrival(), if !is_printing => {
                    async { arrival?; self.print_arrivals().await }.await
                }
            };
            if let Some(note) = followed.err().and_then(|it| self.inbox.on_failure(&it)) {
                let lines = note.lines().map(|line| format!("{}\n", Escaped(line)));
                self.print(lines.collect(), Vec::new());
            }
        }
    }

    /// Runs what was entered, which a paste makes several lines, up to the first failure or Ctrl-C.
    async fn run_interruptibly(&mut self, text: &str) -> Result<ControlFlow<()>, Failure> {
        let mut interrupted = signal(SignalKind::interrupt())?;
        let lines = async {
            for line in text.lines() {
                if self.session.run_line(line).await?.is_break() {
                    return Ok(ControlFlow::Break(()));
                }
            }
            Ok(ControlFlow::Continue(()))
        };
        tokio::select! {
            biased;
            outcome = lines => match outcome {
                Ok(_) | Err(Failure::Io(_)) => return outcome,
                Err(failure) => self.session.report(&failure),
            },
            _ = interrupted.recv() => self.session.report_interruption(),
        }
        Ok(ControlFlow::Continue(()))
    }

    async fn print_arrivals(&mut self) -> Outcome {
        let options = ReceiveOptions { max: BATCH_MESSAGES_MAX as usize, ..Default::default() };
        let deliveries = self.inbox.queue().receive_compact(options).await?;
        if deliveries.is_empty() {
            return Ok(());
        }
        deliveries.iter().for_each(|it| self.editor.remember_sender(&it.message.from));
        let lines = deliveries.iter().map(|it| format_message(&it.message) + "\n");
        self.print(lines.collect(), deliveries.iter().map(|it| it.handle).collect());
        Ok(())
    }

    fn print(&mut self, text: String, handles: Vec<Handle>) {
        assert!(self.printing.is_none(), "one text is printed at a time");
        self.printing = Some(Printing { shown: self.editor.print(text), handles });
    }

    async fn acknowledge(&self, handles: Vec<Handle>) -> Outcome {
        if !handles.is_empty() {
            // A message whose lease has ended is shown again.
            let _held = self.inbox.queue().ack(&handles).await?;
        }
        Ok(())
    }
}

/// Waits until the text is on the screen, and takes the handles of its messages. Cancel-safe.
async fn until_shown(printing: &mut Option<Printing>) -> Result<Vec<Handle>, Failure> {
    let Some(Printing { shown, .. }) = printing else { return std::future::pending().await };
    shown.await.map_err(|_| std::io::Error::other("the terminal cannot be written to"))?;
    Ok(printing.take().map(|it| it.handles).unwrap_or_default())
}
