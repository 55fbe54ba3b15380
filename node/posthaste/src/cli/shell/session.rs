//! Runs the shell's commands, through the commands of the same names on the command line.

use super::command::{self, Command};
use crate::cli::inspect::{self, BrowseArgs};
use crate::cli::output::Printer;
use crate::cli::receive::{self, ReceiveArgs};
use crate::cli::send::{self, SendInput, Sending};
use crate::cli::{Failure, Outcome};
use client::{CallError, Client, MessageId, Target};
use serde_json::json;
use std::ops::ControlFlow;

const RESEND_ADVICE: &str = "enter the same line again, which is safe: it is stored once";

pub(super) struct Session<'a> {
    client: &'a Client,
    name: &'a str,
    printer: Printer,
    /// The last message, until it is known whether it was stored.
    unconfirmed: Option<UnconfirmedSend>,
    is_sending: bool,
}

struct UnconfirmedSend {
    to: Target,
    text: String,
    id: MessageId,
}

impl<'a> Session<'a> {
    pub(super) fn new(client: &'a Client, name: &'a str, printer: Printer) -> Self {
        Self { client, name, printer, unconfirmed: None, is_sending: false }
    }

    pub(super) fn printer(&self) -> Printer {
        self.printer
    }

    /// Runs a line, and returns whether it ends the shell. To find nothing is only worth a note.
    pub(super) async fn run_line(&mut self, line: &str) -> Result<ControlFlow<()>, Failure> {
        let (client, printer) = (self.client, self.printer);
        let or_own = |queue: Option<String>| queue.unwrap_or_else(|| self.name.to_owned());
        let outcome = match command::parse(line).map_err(Failure::Usage)? {
            None => Ok(()),
            Some(Command::Quit) => return Ok(ControlFlow::Break(())),
            Some(Command::Send { queue, text }) => {
                Ok(self.send(Target::Queue(queue), text).await?)
            }
            Some(Command::Publish { topic, text }) => {
                Ok(self.send(Target::Topic(topic), text).await?)
            }
            Some(Command::Receive { queue, max, wait }) => {
                let args = ReceiveArgs::for_shell(or_own(queue), max, wait);
                receive::receive(client, args, printer).await
            }
            Some(Command::Browse { queue, max, read }) => {
                let args = BrowseArgs::new(or_own(queue), max, read);
                inspect::browse(client, args, printer).await
            }
            Some(Command::List(args)) => inspect::list(client, args, printer).await,
            Some(Command::Help { command }) => {
                let text = command::help(command.as_deref()).map_err(Failure::Usage)?;
                Ok(printer.print_result(&json!({"help": text}), &text)?)
            }
        };
        match outcome {
            Err(Failure::Nothing(what)) => printer.print_note(&json!({"nothing": what}), &what),
            outcome => outcome?,
        }
        Ok(ControlFlow::Continue(()))
    }

    /// Prints and acknowledges up to `max` messages of the user's own queue.
    pub(super) async fn receive_own(&self, max: u32) -> Outcome {
        let args = ReceiveArgs::for_shell(self.name.to_owned(), max, Default::default());
        match receive::receive(self.client, args, self.printer).await {
            Err(Failure::Nothing(_)) => Ok(()),
            outcome => outcome,
        }
    }

    /// Sends a message; under the id of the unconfirmed one, if it repeats that.
    async fn send(&mut self, to: Target, text: String) -> Outcome {
        let repeated = self.unconfirmed.take().filter(|it| it.to == to && it.text == text);
        let id = repeated.map_or_else(|| self.client.mint_id(), |it| it.id);
        let (sending, body) = (Sending::plain(to.clone(), self.name, id), text.clone().into());
        (self.unconfirmed, self.is_sending) = (Some(UnconfirmedSend { to, text, id }), true);
        let outcome = send::send(self.client, sending, SendInput::One(body), self.printer).await;
        self.is_sending = false;
        // A rejection says nothing about an earlier attempt, so only a receipt settles the matter.
        if outcome.is_ok() {
            self.unconfirmed = None;
        }
        outcome
    }

    /// Prints a failure after which the shell goes on.
    pub(super) fn report(&self, failure: &Failure) {
        let text = match failure {
            Failure::Send(error @ CallError::Unknown(_), _) => {
                format!("{error}\n  next: {RESEND_ADVICE}")
            }
            failure => failure.to_text(),
        };
        self.printer.print_error(&failure.to_json(), &text);
    }

    /// Says what became of a command that was dropped before it ended.
    pub(super) fn report_interruption(&mut self) {
        let text = if std::mem::take(&mut self.is_sending) {
            format!("interrupted, and the message may be stored or not\n  next: {RESEND_ADVICE}")
        } else {
            "interrupted".to_owned()
        };
        // The terminal has echoed `^C` on the current line.
        self.printer.print_note(&json!({"interrupted": true}), &format!("\n{text}"));
    }
}
