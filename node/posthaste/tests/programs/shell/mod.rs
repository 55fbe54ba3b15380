//! `posthaste` as people use it in a shell: pipes, files, and what it says.

mod look;
mod receive;
mod send;

use crate::fake_cluster::FakeCluster;
use std::path::Path;
use std::process::{Command, Output, Stdio};

/// Runs a line of shell in which `posthaste` is the program and knows these nodes.
async fn sh(nodes: &[String], line: &str) -> Output {
    let program = Path::new(env!("CARGO_BIN_EXE_posthaste"));
    let path = std::env::var("PATH").unwrap();
    let mut command = Command::new("sh");
    command
        .args(["-c", line])
        .env("PATH", format!("{}:{path}", program.parent().unwrap().display()))
        .env("POSTHASTE_NODES", nodes.join(","))
        .stdin(Stdio::null());
    tokio::task::spawn_blocking(move || command.output()).await.unwrap().unwrap()
}

/// The exit code and output of a shell command.
struct Said {
    code: Option<i32>,
    out: String,
    err: String,
}

async fn run(cluster: &FakeCluster, line: &str) -> Said {
    said(sh(&cluster.addresses, line).await)
}

fn said(output: Output) -> Said {
    let text = |bytes| String::from_utf8(bytes).unwrap();
    Said { code: output.status.code(), out: text(output.stdout), err: text(output.stderr) }
}
