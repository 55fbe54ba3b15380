//! Files of definitions: `posthaste apply`, `posthaste export` and `posthasted --definitions`.

mod ambiguity;
mod applying;
mod guards;
mod mistakes;
mod restarts;
mod round_trip;
mod schedules;
mod starting;

use crate::secured::{curl, pass_file, start_secured};
use crate::support::{Cluster, free_addresses, posthaste, stdout_of_success};
use client::Client;
use serde_json::Value;
use std::process::Output;

/// A running cluster of one node, and how to call it.
struct Site {
    cluster: Cluster,
    client: Client,
    /// The flag of `posthaste` that leads there.
    flag: String,
    /// The address of SQS and SNS, in an open cluster.
    http: String,
    metrics: String,
}

impl Site {
    async fn open() -> Self {
        let [http, metrics]: [String; 2] = free_addresses(2).try_into().unwrap();
        let (cluster, client) =
            Cluster::with_client(1, &["--http", &http, "--metrics", &metrics]).await;
        Self { flag: format!("--nodes={}", cluster.addresses[0]), cluster, client, http, metrics }
    }

    async fn secured() -> Self {
        let cluster = start_secured(1);
        let client = crate::secured::connect(&cluster).await;
        Self {
            flag: format!("--pass={}", pass_file(&cluster)),
            cluster,
            client,
            http: String::new(),
            metrics: String::new(),
        }
    }

    fn run(&self, arguments: &[&str]) -> Output {
        posthaste(&[&[&self.flag, "--timeout=20s", "--connect-timeout=20s"], arguments].concat())
    }

    /// The output of a command that must succeed.
    #[track_caller]
    fn ran(&self, line: &str) -> String {
        stdout_of_success(&self.run(&Vec::from_iter(line.split(' '))))
    }

    fn metrics(&self) -> String {
        curl(&[&format!("http://{}/metrics", self.metrics)])
    }

    /// Restarts the node with this text as its file, and waits until it logs `expected`.
    fn restart_with(&mut self, text: &str, expected: &str) {
        let file = self.cluster.file("nodes.toml");
        std::fs::write(&file, text).unwrap();
        self.cluster.kill_all();
        self.cluster.start_all(&["--definitions", &file]);
        self.cluster.process(engine::ids::NodeId(1)).wait_for_line(expected);
    }

    /// Applies this text as the file shop.toml.
    fn apply(&self, text: &str, flags: &[&str]) -> Output {
        let file = self.cluster.file("shop.toml");
        std::fs::write(&file, text).unwrap();
        self.run(&[&["apply", &file], flags].concat())
    }

    #[track_caller]
    fn applied(&self, text: &str, flags: &[&str]) -> String {
        stdout_of_success(&self.apply(text, flags))
    }

    #[track_caller]
    fn export(&self) -> String {
        stdout_of_success(&self.run(&["export"]))
    }
}

/// The answer to an action of SQS.
#[track_caller]
fn sqs(address: &str, action: &str, input: Value) -> Value {
    let (target, url) = (format!("X-Amz-Target: AmazonSQS.{action}"), format!("http://{address}/"));
    let kind = "Content-Type: application/x-amz-json-1.0";
    let answer = curl(&["-H", &target, "-H", kind, "--data", &input.to_string(), &url]);
    let body = answer.strip_suffix(" 200").unwrap_or_else(|| panic!("{action}: {answer}"));
    serde_json::from_str(body).unwrap_or_default()
}

/// The XML that answers an action of SNS.
#[track_caller]
fn sns(address: &str, action: &str, parameters: &[&str]) -> String {
    let (action, url) = (format!("Action={action}"), format!("http://{address}/"));
    let all = [&[&action, "Version=2010-03-31"], parameters].concat();
    let mut arguments = Vec::from_iter(all.iter().flat_map(|it| ["--data-urlencode", it]));
    arguments.push(&url);
    let answer = curl(&arguments);
    assert!(answer.ends_with(" 200"), "{action}: {answer}");
    answer
}
