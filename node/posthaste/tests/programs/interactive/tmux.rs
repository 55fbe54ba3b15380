//! A real terminal for tests: a tmux server of its own, whose screen is read as a person would see it.

use crate::support::{TEST_TIMEOUT, stdout_of_success};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;
use tempfile::TempDir;

/// A tmux server on a private socket, which ends with its test.
pub(super) struct Tmux {
    home: TempDir,
    nodes: String,
}

impl Tmux {
    /// The programs in its windows talk to these nodes.
    pub(super) fn new(nodes: &[String]) -> Self {
        Self { home: tempfile::tempdir().unwrap(), nodes: nodes.join(",") }
    }

    /// The home directory of the programs.
    pub(super) fn home(&self) -> PathBuf {
        self.home.path().to_owned()
    }

    /// Runs a line of `sh` in a new window, which shows `exit code N` afterwards.
    pub(super) fn open(&self, columns: u16, line: &str) -> Window<'_> {
        // The trap lets `sh` outlive a Ctrl-C that is meant for its command.
        let line = format!("trap : INT; {line}; echo \"exit code $?\"; cat");
        let columns = columns.to_string();
        let new = ["new-session", "-d", "-P", "-x", &columns, "-y", "50", "sh", "-c", &line];
        Window { tmux: self, name: self.run(&new).trim().to_owned() }
    }

    fn command(&self) -> Command {
        let programs = Path::new(env!("CARGO_BIN_EXE_posthaste")).parent().unwrap();
        let mut tmux = Command::new("tmux");
        tmux.args(["-u", "-f", "/dev/null", "-S"]).arg(self.home.path().join("socket"));
        tmux.env_clear().env("HOME", self.home.path()).env("POSTHASTE_NODES", &self.nodes);
        tmux.env("PATH", format!("{}:{}", programs.display(), std::env::var("PATH").unwrap()));
        tmux
    }

    fn run(&self, arguments: &[&str]) -> String {
        stdout_of_success(&self.command().args(arguments).output().expect("tmux is installed"))
    }
}

impl Drop for Tmux {
    fn drop(&mut self) {
        let _ = self.command().arg("kill-server").output();
    }
}

pub(super) struct Window<'a> {
    tmux: &'a Tmux,
    name: String,
}

impl Window<'_> {
    pub(super) fn type_text(&self, text: &str) -> &Self {
        self.tmux.run(&["send-keys", "-t", &self.name, "-l", text]);
        self
    }

    /// Presses a key such as `Enter` or `C-c`.
    pub(super) fn press(&self, key: &str) -> &Self {
        self.tmux.run(&["send-keys", "-t", &self.name, key]);
        self
    }

    pub(super) fn paste(&self, text: &str) -> &Self {
        self.tmux.run(&["set-buffer", text]);
        self.tmux.run(&["paste-buffer", "-p", "-t", &self.name]);
        self
    }

    /// Waits for an empty prompt, and enters a command that the shell has taken when this returns.
    #[track_caller]
    pub(super) fn enter(&self, line: &str) -> &Self {
        self.wait_for_last_line(">");
        self.type_text(line).wait_for_last_line(line);
        self.press("Enter")
    }

    /// Waits until the screen shows `text`, and returns the screen.
    #[track_caller]
    pub(super) fn wait_for(&self, text: &str) -> String {
        self.wait_until(text, |screen| screen.contains(text))
    }

    /// Waits until the last line ends with `text`, and returns the screen.
    #[track_caller]
    pub(super) fn wait_for_last_line(&self, text: &str) -> String {
        self.wait_until(text, |screen| screen.trim_end().ends_with(text))
    }

    #[track_caller]
    fn wait_until(&self, what: &str, is_so: impl Fn(&str) -> bool) -> String {
        let start = Instant::now();
        loop {
            let screen = self.tmux.run(&["capture-pane", "-p", "-t", &self.name]);
            if is_so(&screen) {
                return screen.trim_end().to_owned();
            }
            assert!(start.elapsed() < 3 * TEST_TIMEOUT, "no {what:?} on the screen:\n{screen}");
        }
    }
}
