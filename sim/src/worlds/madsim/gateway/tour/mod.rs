//! The tour: every route, every action of SQS and SNS, and the calls of the library that no workload makes.
//!
//! Chapters run under faults on queues of their own. One whose request may have failed is abandoned, but each answer
//! that it got has to be right. After the faults, chapters have to reach their end. In a secured cluster a request comes
//! from a user who has only its permission, after one who has all others was refused. Next: `script` and `library`.

mod jobs;
mod library;
mod script;
mod tenants;

use super::http::{Connection, Response};
use super::signature;
use crate::checkers::outcome::Outcome;
use crate::scenario::Scenario;
use crate::trace::Trace;
use crate::worlds::lockstep::clock::EPOCH_US;
use crate::worlds::madsim::app::{Cluster, Simulation};
use crate::worlds::madsim::hosts::metrics_address;
use client::{Client, Pass};
use engine::access::Rights;
use engine::access::topic_pattern;
use madsim_tokio::time::{sleep, timeout};
use script::{Line, Variables};
use std::collections::BTreeMap;
use std::time::Duration;

const PERMISSIONS: [&str; 5] = ["send", "receive", "browse", "manage", "observe"];
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// The only server error that no fault causes.
const INSUFFICIENT_STORAGE: u16 = 507;
const PAUSE: Duration = Duration::from_millis(500);
/// The attempts at a line that holds eventually, and at a chapter once the faults have ended.
const ATTEMPTS_MAX: usize = 20;

/// Why a chapter has ended early.
enum Stop {
    /// A fault may explain it.
    Interrupted(String),
    Wrong(String),
}

impl<E: std::error::Error> From<E> for Stop {
    fn from(error: E) -> Self {
        Self::Interrupted(error.to_string())
    }
}

pub(super) fn run(scenario: &Scenario, trace: Trace) -> Outcome {
    let mut simulation = Simulation::of(scenario.clone()).limit(Duration::from_secs(600));
    (simulation.has_gateways, simulation.is_secured) = (true, scenario.seed % 2 == 1);
    let nodes = scenario.nodes;
    simulation.run_traced(trace, move |cluster| async move {
        madsim::task::spawn_local(Tour::run(cluster, nodes)).await.expect("a panic ends the run")
    })
}

struct Credentials {
    pass: Pass,
    access_key: String,
    secret_key: String,
}

struct Tour {
    cluster: Cluster,
    client: Client,
    /// Empty unless the cluster is secured.
    users: BTreeMap<String, Credentials>,
}

impl Tour {
    async fn run(cluster: Cluster, nodes: u64) -> Result<(), String> {
        let (mut stream, chapters) = (cluster.stream("tour"), script::chapters());
        let mut tour = Self { client: cluster.connect().await, cluster, users: BTreeMap::new() };
        let (mut chapter, mut attempts) = (stream.below(chapters.len() + library::CHAPTERS), 0);
        for round in 0.. {
            let (name, node, is_last) =
                (format!("n{round:04}"), stream.between(1, nodes), tour.cluster.is_repaired());
            let result = match chapters.get(chapter) {
                Some(lines) => tour.follow(lines, name, node).await,
                None => {
                    library::run(chapter - chapters.len(), &tour.cluster, &tour.client, &name, node)
                        .await
                }
            };
            attempts += usize::from(is_last);
            match result {
                Ok(()) if is_last => break,
                Ok(()) => chapter = (chapter + 1) % (chapters.len() + library::CHAPTERS),
                Err(Stop::Interrupted(why)) if attempts < ATTEMPTS_MAX => {
                    tour.cluster.note("tour", &why)
                }
                Err(Stop::Interrupted(why) | Stop::Wrong(why)) => return Err(why),
            }
            sleep(PAUSE).await;
        }
        Ok(())
    }

    async fn follow(&mut self, lines: &[Line], name: String, node: u64) -> Result<(), Stop> {
        let is_secured = self.cluster.shared.lock().secret.is_some();
        if is_secured {
            self.add_users(&name).await?;
        }
        let pass = self.users.get("administrator").map(|it| &it.pass);
        let mut connection = timeout(REQUEST_TIMEOUT, Connection::open(node, pass)).await??;
        let mut variables = Variables(vec![("$N", name)]);
        for line in lines.iter().filter(|it| is_secured || it.permission != "administer") {
            let Line { permission, method, target, .. } = line;
            let wrong = |expected: &str, Response { status, body, .. }| {
                format!("`{method} {target}`: expected {expected}, got {status} {body}")
            };
            if let user @ Some(_) = self.users.get(&format!("without-{permission}")) {
                let response = self.exchange(&mut connection, node, line, &variables, user).await?;
                if response.status != if *method == "SCRAPE" { 401 } else { 403 } {
                    return Err(Stop::Wrong(wrong(
                        &format!("a refusal without the permission to {permission}"),
                        response,
                    )));
                }
            }
            let user =
                self.users.get(&format!("only-{permission}")).or(self.users.get("administrator"));
            for attempt in 1.. {
                let response = self.exchange(&mut connection, node, line, &variables, user).await?;
                match line.check(&response, &mut variables) {
                    Ok(()) => break,
                    Err(expected) if !line.is_eventual => {
                        return Err(Stop::Wrong(wrong(&expected, response)));
                    }
                    Err(expected) if attempt == ATTEMPTS_MAX => {
                        return Err(Stop::Interrupted(wrong(&expected, response)));
                    }
                    Err(_) => sleep(PAUSE).await,
                }
            }
        }
        Ok(())
    }

    async fn exchange(
        &self,
        connection: &mut Connection,
        node: u64,
        line: &Line,
        variables: &Variables,
        user: Option<&Credentials>,
    ) -> Result<Response, Stop> {
        let mut request =
            line.request(variables, user.map_or("anybody", |it| &it.pass.user)).with_host_of(node);
        if self.cluster.shared.lock().scenario.is_tour_behind_proxy() {
            request = match node % 2 {
                0 => request.header("forwarded", "for=192.0.2.7;proto=https;host=mq.example.test"),
                _ => request.header("x-forwarded-for", "192.0.2.7, 10.0.9.9"),
            };
        }
        let request = match (line.method, user) {
            ("SQS" | "SNS", Some(it)) => {
                let now_ms = EPOCH_US / 1_000 + self.cluster.elapsed().as_millis() as u64;
                signature::sign(
                    request,
                    &line.method.to_lowercase(),
                    &it.access_key,
                    &it.secret_key,
                    now_ms,
                )
            }
            _ => request.with_bearer_token(user.map(|it| &it.pass)),
        };
        let exchange = async {
            if line.method != "SCRAPE" {
                return connection.exchange(&request).await;
            }
            let pass = user.map(|it| &it.pass);
            Connection::open_at(metrics_address(node), pass).await?.exchange(&request).await
        };
        let response = timeout(REQUEST_TIMEOUT, exchange).await??;
        let what = format!("`{} {}` gets {}", line.method, line.target, response.status);
        self.cluster.note("tour", &what);
        if response.status < 500 || response.status == INSUFFICIENT_STORAGE {
            Ok(response)
        } else {
            Err(Stop::Interrupted(format!("{what} {}", response.body)))
        }
    }

    /// Adds those that are still missing. An interrupted attempt may have taken a name, so each has another `suffix`.
    async fn add_users(&mut self, suffix: &str) -> Result<(), Stop> {
        // Dead-letter queues and redrives also need the permission to read their source.
        let needs = |own: &str, it: &str| it == own || (own, it) == ("manage", "browse");
        let only = PERMISSIONS.map(|own| (format!("only-{own}"), rights(|it| needs(own, it))));
        let without = PERMISSIONS.into_iter().chain(["administer"]);
        let without = without
            .map(|own| (format!("without-{own}"), rights(|it| it != own && it != "administer")));
        for (role, rights) in
            without.chain(only).chain([("administrator".to_owned(), rights(|_| true))])
        {
            if !self.users.contains_key(&role) {
                let pass =
                    self.client.admin().add_user(&format!("{role}-{suffix}"), rights).await?;
                let (access_key, secret_key) =
                    Client::connect_as(pass.clone(), self.cluster.options())
                        .await?
                        .admin()
                        .aws_keys()
                        .await?;
                self.users.insert(
                    role,
                    Credentials { pass, access_key, secret_key: secret_key.to_string() },
                );
            }
        }
        Ok(())
    }
}

/// The chosen permissions, on all queues and topics.
fn rights(has: impl Fn(&str) -> bool) -> Rights {
    let mut it = Rights::default();
    let patterns = |permission| {
        if has(permission) { vec!["*".to_owned(), topic_pattern("*")] } else { Vec::new() }
    };
    [it.send, it.receive, it.browse, it.manage] =
        ["send", "receive", "browse", "manage"].map(patterns);
    [it.observe, it.administer] = ["observe", "administer"].map(has);
    it
}
