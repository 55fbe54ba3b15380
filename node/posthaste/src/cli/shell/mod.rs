//! `posthaste shell`: an interactive client that shows the messages of one queue as they arrive.
//!
//! Chooses between the two event loops, `interactive` and `piped`. Next: `command` for the language, `session` for what
//! the commands do, and docs/guide/shell.md.

mod command;
mod completion;
mod editor;
mod inbox;
mod interactive;
mod piped;
mod screen;
mod session;

use super::output::Printer;
use super::time::utc_printer;
use super::{CLOSE_TIMEOUT, Failure, GlobalArgs, Outcome};
use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use client::{Client, Options};
use editor::LineEditor;
use inbox::Inbox;
use serde_json::Value;
use session::Session;
use std::io::{self, IsTerminal};

#[derive(Args, Debug)]
pub(super) struct ShellArgs {
    /// Your name: the sender of your messages, and the queue whose messages are shown and removed as they arrive
    /// [default: send as your user, and follow no queue]
    #[arg(long = "as", value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    name: Option<String>,
    /// Show and remove messages only when `receive` asks for them
    #[arg(long)]
    no_follow: bool,
    /// Neither read nor write the history, $XDG_STATE_HOME/posthaste/history
    #[arg(long)]
    no_history: bool,
}

pub(super) async fn shell(shared: &GlobalArgs, args: ShellArgs, printer: Printer) -> Outcome {
    let user = shared.read_pass()?.map(|pass| pass.user.clone());
    let Some(name) = args.name.clone().or(user) else {
        let usage =
            "the shell needs your name, as in `posthaste shell --as ann`, or a credentials file";
        return Err(Failure::Usage(usage.to_owned()));
    };
    let client = shared.connect(Options::default()).await?;
    let outcome = run(&client, &name, &args, utc_printer(&client, printer).await).await;
    client.close(CLOSE_TIMEOUT).await;
    outcome
}

async fn run(client: &Client, name: &str, args: &ShellArgs, printer: Printer) -> Outcome {
    let session = Session::new(client, name, printer);
    let inbox = Inbox::new(client.queue(name), args.name.is_some() && !args.no_follow);
    if printer.is_json() || !io::stdin().is_terminal() {
        return piped::run(session, inbox).await;
    }
    printer.print_note(&Value::Null, &format!("You are {name}. `help` lists the commands."));
    let history = editor::history_file().filter(|_| !args.no_history);
    match LineEditor::start(client, name, history) {
        Some(editor) => interactive::run(session, inbox, editor).await,
        None => piped::run(session, inbox).await,
    }
}
