//! What happens when an operator reinstalls, copies, restores and moves a cluster whose nodes have one start command.

mod copies;
mod histories;
mod readiness;
mod restores;

use crate::QUEUE;
use crate::advice::{bodies, drain};
use crate::doctor::doctor_until;
use crate::support::*;
use client::{Client, NodeId, Options, Pass};
use engine::ids::ClusterId;
use node::security::Secret;
use std::ops::Range;
use std::path::Path;
use std::process::Output;
use tempfile::TempDir;

/// Three machines with one start command.
struct Site {
    addresses: Vec<String>,
    home: TempDir,
    flags: Vec<String>,
    secret: Option<Secret>,
    nodes: [Option<Process>; 3],
}

impl Site {
    fn new(flags: &[&str]) -> Self {
        let (home, flags) =
            (tempfile::tempdir().unwrap(), flags.iter().map(|it| (*it).to_owned()).collect());
        Self { addresses: free_addresses(3), home, flags, secret: None, nodes: Default::default() }
    }

    fn secured(mut self, secret: Option<Secret>) -> Self {
        if let Some(secret) = &secret {
            std::fs::write(self.file("secret"), &*secret.line()).unwrap();
            self.flags.push(format!("--secret-file={}", self.file("secret")));
        }
        Self { secret, ..self }
    }

    /// Starts all nodes, and sends these messages. Every node has them.
    async fn with_messages(&mut self, numbers: Range<usize>) -> Client {
        self.start_all(&[]);
        let client = self.whole().await;
        crate::advice::send_each(&client, numbers).await;
        self.wait_for_all(&client).await;
        client
    }

    fn file(&self, name: &str) -> String {
        self.home.path().join(name).to_str().unwrap().to_owned()
    }

    fn data(&self, number: usize) -> String {
        self.file(&number.to_string())
    }

    fn arguments(&self, number: usize, flags: &[&str]) -> Vec<String> {
        let own = [format!("--data={}", self.data(number)), format!("--node={number}")];
        let fixed = ["start", "--cluster=orders"].iter().chain(flags).map(|it| (*it).to_owned());
        fixed.chain(own).chain(member_flags(&self.addresses)).chain(self.flags.clone()).collect()
    }

    fn start(&mut self, number: usize, flags: &[&str]) -> &Process {
        self.kill(number);
        let process = Process::start(&self.arguments(number, flags), &[]);
        self.nodes[number - 1].insert(process)
    }

    fn start_all(&mut self, flags: &[&str]) {
        self.kill_all();
        (1..=3).for_each(|number| _ = self.start(number, flags));
    }

    /// Runs a node that has to fail, and returns its log.
    #[track_caller]
    fn refusal(&mut self, number: usize, flags: &[&str]) -> String {
        self.kill(number);
        stderr_of_failure(1, &run(&self.arguments(number, flags)))
    }

    fn node(&self, number: usize) -> &Process {
        self.nodes[number - 1].as_ref().unwrap()
    }

    fn kill(&mut self, number: usize) {
        self.nodes[number - 1] = None;
    }

    fn kill_all(&mut self) {
        self.nodes = Default::default();
    }

    /// Stops a node, and gives it an empty volume. Returns the path of the one that it had.
    fn detach(&mut self, number: usize) -> String {
        self.kill(number);
        let path = tempfile::tempdir_in(self.home.path()).unwrap().keep().join("volume");
        std::fs::rename(self.data(number), &path).unwrap();
        path.to_str().unwrap().to_owned()
    }

    fn attach(&mut self, number: usize, volume: &str) {
        if Path::new(&self.data(number)).exists() {
            self.detach(number);
        }
        std::fs::rename(volume, self.data(number)).unwrap();
    }

    fn pass(&self) -> Option<Pass> {
        Some(self.secret.as_ref()?.administrator(self.addresses.clone()).unwrap())
    }

    async fn connect(&self) -> Client {
        let (mut client, options) = (None, options_with_test_timeout);
        until("a node answers", async || {
            let options = Options { connect_timeout: TEST_TIMEOUT / 10, ..options() };
            client = match self.pass() {
                Some(pass) => Client::connect_as(pass, options).await.ok(),
                None => Client::connect(&self.addresses, options).await.ok(),
            };
            client.is_some()
        })
        .await;
        client.unwrap()
    }

    /// A client, once there is a voter at each address, and no other member.
    async fn whole(&self) -> Client {
        let client = self.connect().await;
        until("each machine has a voter", async || {
            let Ok(members) = client.admin().members().await else { return false };
            let all = members.membership.members();
            for member in all {
                let runs = client
                    .with_timeout(TEST_TIMEOUT / 20)
                    .admin()
                    .status(member.node)
                    .await
                    .is_ok();
                if !runs || member.is_joining || !self.addresses.contains(&member.address) {
                    return false;
                }
            }
            members.under_way().is_none() && all.len() == 3
        })
        .await;
        wait_for_feature_level(&client).await;
        client
    }

    async fn wait_for_all(&self, client: &Client) {
        let members = client.admin().members().await.unwrap();
        for node in Vec::<NodeId>::from_iter(members.membership.voters()) {
            let has_all = async || {
                let status = client.admin().status(node).await;
                status.is_ok_and(|it| it.durable_index.min(it.applied_index) >= members.last_index)
            };
            until("the node has all entries", has_all).await;
        }
    }

    async fn assert_has(&self, numbers: Range<usize>) {
        assert_eq!(drain(&self.whole().await, QUEUE).await, bodies(numbers));
    }

    fn way_in(&self) -> String {
        format!("--nodes={}", self.addresses.join(","))
    }

    fn posthaste(&self, arguments: &[&str]) -> Output {
        posthaste(&[&[&*self.way_in()], arguments].concat())
    }

    async fn doctor_until(&self, what: impl Fn(&str) -> bool) -> (i32, String) {
        doctor_until(&[&self.way_in()], what).await
    }
}

fn id_of(client: &Client) -> ClusterId {
    client.admin().nodes().cluster.unwrap()
}

fn copy_directory(from: &str, to: &str) {
    let copied = std::process::Command::new("cp").args(["-a", from, to]).status();
    assert!(copied.unwrap().success());
}

/// The flag with which a message says that all members should be started.
#[track_caller]
fn advised_restore(message: &str) -> String {
    let (_, rest) = message.split_once("--restore-volumes ").expect(message);
    format!("--restore-volumes={}", &rest[..36])
}

/// Without a secret, and with one.
fn secrets() -> [Option<Secret>; 2] {
    [None, Some(Secret::mint().unwrap())]
}
