//! `posthaste` as people use it in a shell: pipes, files, and its messages.

mod ignored;
mod look;
mod queue;
mod receive;
mod send;
mod typed;

use crate::fake_cluster::FakeCluster;
use std::path::Path;
use std::process::{Command, Stdio};

/// Runs a line of shell in which `posthaste` is the program under test, configured for these nodes.
pub(crate) async fn sh(nodes: &[String], line: &str) -> ShellOutput {
    let program = Path::new(env!("CARGO_BIN_EXE_posthaste"));
    let path = std::env::var("PATH").unwrap();
    let mut command = Command::new("sh");
    command
        .args(["-c", line])
        .env("PATH", format!("{}:{path}", program.parent().unwrap().display()))
        .env("POSTHASTE_NODES", nodes.join(","))
        .stdin(Stdio::null());
    let output = tokio::task::spawn_blocking(move || command.output()).await.unwrap().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    ShellOutput { code: output.status.code(), out: text(output.stdout), err: text(output.stderr) }
}

/// The exit code and output of a shell command.
pub(crate) struct ShellOutput {
    pub(crate) code: Option<i32>,
    pub(crate) out: String,
    pub(crate) err: String,
}

impl ShellOutput {
    #[track_caller]
    pub(crate) fn expect_code(self, code: i32) -> Self {
        assert_eq!(self.code, Some(code), "{}{}", self.out, self.err);
        self
    }
}

pub(crate) async fn run(cluster: &FakeCluster, line: &str) -> ShellOutput {
    sh(&cluster.addresses, line).await
}
