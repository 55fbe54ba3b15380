//! Tests the commands in the README and in the operator's pages: each `sh` block is run as written, in page order, on
//! real processes.
//!
//! Marks after the `sh`, which readers do not see, control how a block is run:
//!
//! | mark | the block is run |
//! |---|---|
//! | none | by a client |
//! | `1 2 3` | on each of these machines; a node that it starts goes on running |
//! | `4 stopped` | on machine 4, whose node is stopped before |
//! | `untested` | not at all: it builds or installs something |
//!
//! A block that is marked `toml NAME` is written to a file of that name first.
//!
//! Placeholders such as addresses and paths are replaced; see [`DocsRunner::replace_placeholders`].

use crate::support::{Process, free_addresses};
use std::collections::BTreeMap;
use std::os::unix::fs::symlink;
use std::process::{Command, Stdio};
use tempfile::TempDir;

/// The number of machines that the pages mention.
const MACHINES: usize = 5;

#[test]
fn the_commands_of_the_readme_do_what_they_say() {
    run_pages(&[("README", include_str!("../../../../README.md"))]);
}

#[test]
fn the_commands_of_the_pages_for_operators_do_what_they_say() {
    run_pages(&[
        ("operating", include_str!("../../../../docs/guide/operating.md")),
        ("queues", include_str!("../../../../docs/guide/queues.md")),
        ("dropped", include_str!("../../../../docs/guide/dropped.md")),
        ("jobs", include_str!("../../../../docs/guide/jobs.md")),
        ("tenants", include_str!("../../../../docs/guide/tenants.md")),
        ("topics", include_str!("../../../../docs/guide/topics.md")),
        ("schedules", include_str!("../../../../docs/guide/schedules.md")),
        ("salvage", include_str!("../../../../docs/guide/salvage.md")),
        ("failures", include_str!("../../../../docs/guide/failures.md")),
        ("backup", include_str!("../../../../docs/guide/backup.md")),
        ("definitions", include_str!("../../../../docs/guide/definitions.md")),
    ]);
}

/// Runs the commands of these pages in order; the machines keep their state from one page to the next.
fn run_pages(pages: &[(&str, &str)]) {
    let mut story = DocsRunner::begin();
    for (page, text) in pages {
        for (name, contents) in toml_files(text) {
            std::fs::write(story.home.path().join(name), contents).unwrap();
        }
        let blocks = blocks(text);
        assert!(!blocks.is_empty(), "{page} shows no commands");
        for block in blocks {
            eprintln!("{page}, line {}: sh {}", block.line, block.marks.join(" "));
            story.run(&block);
        }
    }
}

/// The files that a page shows, each with its name.
pub(crate) fn toml_files(page: &str) -> impl Iterator<Item = (&str, &str)> {
    page.split("```toml ").skip(1).filter_map(|rest| rest.split("```").next()?.split_once('\n'))
}

/// One fenced block of commands.
struct Block {
    /// The line of its opening fence, from 1.
    line: usize,
    marks: Vec<String>,
    commands: Vec<String>,
}

/// Extracts the shell code blocks to run from a Markdown page.
fn blocks(page: &str) -> Vec<Block> {
    let mut blocks = Vec::new();
    let mut lines = page.lines().zip(1..);
    while let Some((fence, line)) = lines.next() {
        let Some(marks) = fence.trim().strip_prefix("```sh") else { continue };
        let marks: Vec<String> = marks.split_whitespace().map(str::to_owned).collect();
        let shown = lines.by_ref().map(|(text, _)| text.trim()).take_while(|text| *text != "```");
        // A command may go on over several lines.
        let text = shown.collect::<Vec<_>>().join("\n").replace("\\\n", "");
        let commands = text.lines().map(str::to_owned).collect();
        if !marks.iter().any(|mark| mark == "untested") {
            blocks.push(Block { line, marks, commands });
        }
    }
    blocks
}

/// Runs the commands of documentation pages, and holds the processes and environment that they create.
struct DocsRunner {
    /// The `posthasted cluster` process, if started; its nodes exit with it.
    toy: Option<Process>,
    /// The `POSTHASTE_NODES=...` assignment with the addresses of the local demo cluster.
    toy_nodes: String,
    /// The node that runs on each machine.
    nodes: BTreeMap<usize, Process>,
    /// The machines whose nodes were just started, each with the log line that signals readiness.
    starting: Vec<(usize, &'static str)>,
    /// The machines' addresses, starting with machine 1.
    addresses: Vec<String>,
    /// The cluster id that a command printed most recently.
    cluster: String,
    /// The environment variables that the commands have exported so far.
    exports: String,
    home: TempDir,
}

impl DocsRunner {
    fn begin() -> Self {
        let home = tempfile::tempdir().unwrap();
        let programs = home.path().join("programs");
        std::fs::create_dir(&programs).unwrap();
        symlink(env!("CARGO_BIN_EXE_posthaste"), programs.join("posthaste")).unwrap();
        symlink(env!("CARGO_BIN_EXE_posthasted"), programs.join("posthasted")).unwrap();
        let addresses = free_addresses(MACHINES);
        let (nodes, starting) = (BTreeMap::new(), Vec::new());
        let [toy_nodes, cluster, exports] = Default::default();
        Self { toy: None, toy_nodes, nodes, starting, addresses, cluster, exports, home }
    }

    fn run(&mut self, block: &Block) {
        let machines: Vec<usize> =
            block.marks.iter().filter_map(|mark| mark.parse().ok()).collect();
        if block.marks.iter().any(|mark| mark == "stopped") {
            machines.iter().for_each(|machine| drop(self.nodes.remove(machine)));
        }
        // A block without machine numbers runs on the client's machine, called 0 here.
        let machines = if machines.is_empty() { vec![0] } else { machines };
        for command in &block.commands {
            for machine in &machines {
                let command = self.replace_placeholders(command, *machine);
                self.perform(&command, *machine);
            }
            // Check only after all have started, since nodes may wait for each other.
            for (node, line) in self.starting.drain(..) {
                self.nodes[&node].wait_for_line(line);
            }
        }
    }

    /// Replaces a page's placeholders with real values.
    fn replace_placeholders(&self, command: &str, machine: usize) -> String {
        let data = self.home.path().join(machine.to_string());
        let mut command = format!("{command} ")
            .replace("/var/lib", data.to_str().unwrap())
            .replace("--node N ", &format!("--node {machine} "))
            .replace("cluster ID", &format!("cluster {}", self.cluster));
        for (at, address) in self.addresses.iter().enumerate() {
            command = command.replace(&format!("10.0.0.{}:7400", at + 1), address);
        }
        command.replace("POSTHASTE_NODES=...", &self.toy_nodes)
    }

    fn perform(&mut self, command: &str, machine: usize) {
        let words: Vec<&str> = command.split_whitespace().collect();
        match words[..] {
            [] => {}
            ["export", ..] => self.exports += &format!("{command}\n"),
            ["posthasted", "cluster", ..] => {
                let toy = self.toy.insert(Process::start_local_cluster(&[]));
                self.toy_nodes = toy.wait_for_line("export POSTHASTE_NODES=").replace("export", "");
            }
            ["posthasted", how @ ("start" | "join"), ..] => {
                let line = if how == "join" { "promoted: node" } else { "log recovered" };
                let mut node = crate::support::command(&words[1..]);
                node.current_dir(self.home.path());
                self.nodes.insert(machine, Process::spawn(node));
                self.starting.push((machine, line));
            }
            _ => self.shell(command),
        }
    }

    /// Runs a command, which must succeed.
    fn shell(&mut self, command: &str) {
        let path = std::env::var("PATH").unwrap_or_default();
        let mut shell = Command::new("sh");
        shell.args(["-c", &format!("{}{command}", self.exports)]).current_dir(self.home.path());
        let programs = self.home.path().join("programs");
        shell.env("PATH", format!("{}:{path}", programs.display())).stdin(Stdio::null());
        let output = shell.output().unwrap();
        let (said, complaint) =
            (String::from_utf8(output.stdout).unwrap(), String::from_utf8(output.stderr).unwrap());
        assert!(output.status.success(), "{command}\n{}\n{said}{complaint}", output.status);
        if command.starts_with("posthasted") {
            let id = said.split_whitespace().find(|word| uuid::Uuid::parse_str(word).is_ok());
            self.cluster = id.unwrap_or(&self.cluster).to_owned();
        }
    }
}
