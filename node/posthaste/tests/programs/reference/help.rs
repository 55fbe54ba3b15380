//! Generates reference pages from `--help`.

use super::table;
use crate::support::SERVER;
use std::process::Command;

pub(super) const CLIENT: &str = env!("CARGO_BIN_EXE_posthaste");

/// What `--help` prints.
pub(super) struct Help {
    /// The paragraphs before the usage.
    about: Vec<String>,
    usage: String,
    /// Each heading with its items: a name and its description.
    sections: Vec<(String, Vec<[String; 2]>)>,
}

impl Help {
    pub(super) fn of(program: &str, path: &[&str]) -> Self {
        let output = Command::new(program).args(path).arg("--help").env_clear().output().unwrap();
        let text = String::from_utf8(output.stdout).unwrap();
        let (about, rest) = text.split_once("Usage: ").unwrap();
        let (usage, rest) = rest.split_once("\n\n").unwrap();
        let about =
            about.split("\n\n").map(join_wrapped_lines).filter(|it| !it.is_empty()).collect();
        let mut sections: Vec<(String, Vec<[String; 2]>)> = Vec::new();
        for line in rest.lines().filter(|line| !line.trim().is_empty()) {
            let (words, indent) = (line.trim(), line.len() - line.trim_start().len());
            if indent == 0 {
                sections.push((words.trim_end_matches(':').to_owned(), Vec::new()));
                continue;
            }
            let items = &mut sections.last_mut().unwrap().1;
            match items.last_mut() {
                Some([_, said]) if indent > 6 || indent > 2 && !words.starts_with("--") => {
                    *said = join_wrapped_lines(&format!("{said} {words}"));
                }
                _ => {
                    let (name, said) = words.split_once("  ").unwrap_or((words, ""));
                    items.push([name.to_owned(), join_wrapped_lines(said)]);
                }
            }
        }
        Self { about, usage: usage.replace("\n       ", "\n"), sections }
    }

    pub(super) fn items(&self, heading: &str) -> impl Iterator<Item = &[String; 2]> {
        self.sections.iter().filter(move |(it, _)| it == heading).flat_map(|(_, items)| items)
    }

    /// The command's arguments and flags, under whatever heading.
    fn arguments(&self) -> impl Iterator<Item = &[String; 2]> {
        self.sections.iter().flat_map(|(_, items)| items).filter(|[name, _]| is_argument(name))
    }
}

fn join_wrapped_lines(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

fn is_argument(name: &str) -> bool {
    name.starts_with(['-', '<', '[']) && !name.ends_with("--help") && !name.ends_with("--version")
}

fn row([name, said]: &[String; 2]) -> [String; 2] {
    [format!("`{name}`"), said.clone()]
}

pub(super) fn settings() -> String {
    let mut page = "# Settings\n\n\
        These are the flags of `posthasted start`. A setting can also be a variable, as `POSTHASTE_DEDUP_WINDOW=30m` for\n\
        `--dedup-window 30m`, or a line of the file that `--config` names, as `dedup_window = \"30m\"`.\n\
        [Operating](../guide/operating.md#settings) says which wins, and which settings belong to the whole cluster.\n"
        .to_owned();
    for (heading, items) in &Help::of(SERVER, &["start"]).sections {
        let rows = items.iter().filter(|[name, _]| is_argument(name)).map(row);
        page += &format!("\n## {heading}\n{}", table(["flag", "meaning"], rows));
    }
    page
}

pub(super) fn commands() -> String {
    let mut page = "# Commands\n\n\
        `posthaste` is the command line, and `posthasted` the server. The flags of `posthaste` itself hold for all its commands.\n\
        A command that runs a node also takes the [settings](settings.md).\n"
        .to_owned();
    describe(CLIENT, &["posthaste"], &[], &mut page);
    let settings = Help::of(SERVER, &["start"]);
    describe(SERVER, &["posthasted"], &Vec::from_iter(settings.arguments()), &mut page);
    page
}

/// Appends a command and its subcommands, without the arguments that are `known` already.
fn describe(program: &str, path: &[&str], known: &[&[String; 2]], page: &mut String) {
    let help = Help::of(program, &path[1..]);
    let level = if path.len() == 1 { "##" } else { "###" };
    let (name, about) = (path.join(" "), help.about.join("\n\n"));
    *page += &format!("\n{level} {name}\n\n{about}\n\n```text\n{}\n```\n", help.usage);
    let own = Vec::from_iter(help.arguments().filter(|it| !known.contains(it)));
    if !own.is_empty() {
        *page += &table(["argument", "meaning"], own.iter().copied().map(row));
    }
    let known = [known, &own].concat();
    for [command, _] in help.items("Commands").filter(|[command, _]| command != "help") {
        describe(program, &[path, &[command]].concat(), &known, page);
    }
}
