//! The shell's event loop without a line editor: for a pipe, a file, or a terminal that cannot move its cursor.

use super::inbox::{BATCH_MESSAGES_MAX, Inbox};
use super::session::Session;
use crate::cli::input::read_stdin_lines;
use crate::cli::{Failure, Outcome};
use serde_json::json;
use std::io::{self, IsTerminal};
use std::ops::ControlFlow;

pub(super) async fn run(mut session: Session<'_>, mut inbox: Inbox) -> Outcome {
    let (mut lines, mut number) = (read_stdin_lines(), 0);
    loop {
        tokio::select! {
            biased;
            line = lines.recv() => {
                let Some(line) = line else { return Ok(()) };
                number += 1;
                match async { session.run_line(&decode(line)?).await }.await {
                    Ok(ControlFlow::Continue(())) => {}
                    Ok(ControlFlow::Break(())) => return Ok(()),
                    Err(Failure::Io(error)) => go_on_without_reader(error, &mut inbox)?,
                    Err(failure) if io::stdin().is_terminal() => session.report(&failure),
                    Err(failure) => return Err(Failure::AtLine(number, Box::new(failure))),
                }
            }
            arrival = inbox.arrival() => {
                match async { arrival?; session.receive_own(BATCH_MESSAGES_MAX).await }.await {
                    Ok(()) => {}
                    Err(Failure::Io(error)) => go_on_without_reader(error, &mut inbox)?,
                    Err(failure) => {
                        if let Some(note) = inbox.on_failure(&failure) {
                            session.printer().print_note(&json!({"warning": note}), &note);
                        }
                    }
                }
            }
        }
    }
}

/// Output that nobody reads does not mean that the remaining commands are unwanted. Other errors end the shell.
fn go_on_without_reader(error: io::Error, inbox: &mut Inbox) -> Outcome {
    inbox.stop();
    if error.kind() == io::ErrorKind::BrokenPipe { Ok(()) } else { Err(error.into()) }
}

fn decode(line: io::Result<Vec<u8>>) -> Result<String, Failure> {
    let line = line.map_err(|error| Failure::Input(format!("cannot read the input: {error}")))?;
    String::from_utf8(line).map_err(|_| {
        Failure::Usage("the line is not UTF-8; use `posthaste send --file`".to_owned())
    })
}
