//! Parses the shell's commands.
//!
//! Words are split as in a POSIX shell, except for the text of a message: prose has apostrophes.

use crate::cli::inspect::{ListArgs, ReadArgs};
use crate::cli::values::parse_duration;
use clap::error::ErrorKind;
use clap::{CommandFactory, Parser};
use std::time::Duration;

const HELP: &str = "\
Commands:
  send QUEUE TEXT      Send the rest of the line to a queue, or to a person
  publish TOPIC TEXT   Publish the rest of the line to a topic
  receive [QUEUE]      Show and remove the oldest message; --max N, --wait 10s
  browse [QUEUE]       Show the messages of a queue, and leave them there
  list                 List the queues and how many messages are in each
  help [COMMAND]       Show this, or explain a command
  quit                 End the shell

Tab completes, Up and Ctrl-R recall, Ctrl-C cancels, and Ctrl-D ends the shell.";

#[derive(Parser, Debug)]
#[command(multicall = true, disable_help_subcommand = true)]
pub(super) enum Command {
    /// Send a message
    Send {
        /// Queue to send to, such as the name of a person
        queue: String,
        /// The rest of the line, as it is typed; quotes around all of it are removed
        text: String,
    },
    /// Publish a message: each queue with a matching subscription gets a copy
    Publish {
        /// Topic to publish to; it has to exist
        topic: String,
        /// The rest of the line, as it is typed; quotes around all of it are removed
        text: String,
    },
    /// Show messages, oldest first, and remove them
    Receive {
        /// Queue to receive from [default: your own]
        queue: Option<String>,
        /// Maximum number of messages
        #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
        max: u32,
        /// Wait this long for a message if there is none
        #[arg(long, value_name = "DURATION", default_value = "0s", value_parser = parse_duration)]
        wait: Duration,
    },
    /// Show the messages of a queue, and leave them there
    Browse {
        /// Queue to browse [default: your own]
        queue: Option<String>,
        /// Maximum number of messages
        #[arg(long, default_value_t = 20)]
        max: usize,
        #[command(flatten)]
        read: ReadArgs,
    },
    /// List the queues and how many messages are in each
    List(ListArgs),
    /// List the commands, or explain one
    Help {
        /// Command to explain
        command: Option<String>,
    },
    /// End the shell
    #[command(alias = "exit")]
    Quit,
}

/// The names of the commands.
pub(super) fn names() -> Vec<String> {
    Command::command().get_subcommands().map(|it| it.get_name().to_owned()).collect()
}

/// The explanation of one command, or the list of all.
pub(super) fn help(command: Option<&str>) -> Result<String, String> {
    let Some(name) = command else { return Ok(HELP.to_owned()) };
    let mut definition = Command::command();
    let command = definition.find_subcommand_mut(name).ok_or_else(|| no_such_command(name))?;
    Ok(command.render_help().to_string().trim_end().to_owned())
}

/// Parses a line; `None` if it is blank or a comment.
pub(super) fn parse(line: &str) -> Result<Option<Command>, String> {
    let (name, rest) = split_first_word(line);
    if name.is_empty() || name.starts_with('#') {
        return Ok(None);
    }
    if Command::command().find_subcommand(name).is_none() {
        return Err(no_such_command(name));
    }
    let words = match name {
        "send" | "publish" if !["-h", "--help"].contains(&rest) => message_words(name, rest)?,
        _ => split(line)?,
    };
    match Command::try_parse_from(words) {
        Ok(command) => Ok(Some(command)),
        Err(error) if error.kind() == ErrorKind::DisplayHelp => {
            Ok(Some(Command::Help { command: Some(name.to_owned()) }))
        }
        Err(error) => {
            let text = error.render().to_string();
            let what = text.trim_start_matches("error: ").split("\n\n").next().unwrap_or_default();
            let what = Vec::from_iter(what.split_whitespace()).join(" ");
            Err(format!("{what}; see `help {name}`"))
        }
    }
}

/// The arguments of `send` or `publish`, of which none is a flag.
fn message_words(name: &str, rest: &str) -> Result<Vec<String>, String> {
    let (target, text) = split_first_word(rest);
    if text.is_empty() {
        return Err(format!("expected a destination and a text, as in `{name} news hello`"));
    }
    if name == "publish" && [target, text].iter().any(|it| it.starts_with("--subject")) {
        return Err("the shell publishes without a subject: use `posthaste publish --subject`, or put the text in quotes".to_owned());
    }
    let is_quoted = ['\'', '"'].iter().any(|it| text.starts_with(*it) && text.ends_with(*it));
    let text = if is_quoted { unquoted(text) } else { text.to_owned() };
    Ok(vec![name.to_owned(), "--".to_owned(), unquoted(target), text])
}

/// Splits off the first word, which keeps its quotes, from the rest of the line.
pub(super) fn split_first_word(line: &str) -> (&str, &str) {
    let line = line.trim_start();
    let (mut quote, mut is_escaped) = (None, false);
    for (at, c) in line.char_indices() {
        match (quote, c) {
            _ if std::mem::take(&mut is_escaped) => {}
            (None | Some('"'), '\\') => is_escaped = true,
            (None, '\'' | '"') => quote = Some(c),
            (Some(open), _) if c == open => quote = None,
            (None, _) if c.is_whitespace() => return (&line[..at], line[at..].trim_start()),
            _ => {}
        }
    }
    (line, "")
}

/// The word that `text` quotes, or `text` itself if that is not one word.
fn unquoted(text: &str) -> String {
    match shlex::split(text).as_deref() {
        Some([word]) => word.clone(),
        _ => text.to_owned(),
    }
}

fn split(line: &str) -> Result<Vec<String>, String> {
    shlex::split(line).ok_or_else(|| "a quote is not closed".to_owned())
}

fn no_such_command(name: &str) -> String {
    format!("there is no command `{name}`; the commands are {}", names().join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_text_of_a_message_is_sent_as_it_is_typed() {
        let lines = [
            ("send bob it's  #1 --max \\o/", "bob", "it's  #1 --max \\o/"),
            ("  send  'old orders'  'one pair'", "old orders", "one pair"),
            (r#"send bob "yes" or "no""#, "bob", r#""yes" or "no""#),
            (r#"send bob {"a":"b"}"#, "bob", r#"{"a":"b"}"#),
            ("send #general --help", "#general", "--help"),
            ("send -q ''", "-q", ""),
        ];
        for (line, to, body) in lines {
            let Ok(Some(Command::Send { queue, text })) = parse(line) else { panic!("{line}") };
            assert_eq!((queue.as_str(), text.as_str()), (to, body));
        }
    }

    #[test]
    fn a_mistake_is_told_on_one_line_with_the_way_out() {
        let lines = [
            ("send bob", "as in `send news hello`"),
            ("receive 'q", "a quote is not closed"),
            ("receive --max none", "see `help receive`"),
            ("publish news --subject eu hello", "posthaste publish --subject"),
            ("sned", "the commands are send, publish"),
        ];
        for (line, part) in lines {
            let error = parse(line).expect_err(line);
            assert!(error.contains(part) && !error.contains('\n'), "{error}");
        }
    }

    #[test]
    fn every_command_has_help() {
        for name in names() {
            assert!(HELP.contains(&format!("\n  {name} ")), "{name}");
            assert!(help(Some(&name)).is_ok_and(|text| text.contains(&format!("Usage: {name}"))));
            assert!(matches!(parse(&format!("{name} --help")), Ok(Some(Command::Help { .. }))));
        }
    }
}
