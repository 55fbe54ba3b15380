//! What `native` and `sqs` share: three nodes of their own, and the measuring and reporting of a phase.

use super::QUEUE;
use super::threads::{LOOP, ThreadTimes};
use crate::cli::Failure;
use crate::cli::children::Nodes;
use client::Client;
use hdrhistogram::Histogram;
use serde_json::{Map, json};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Instant;

/// The reported quantiles of latency, each with its name in JSON and in text.
const QUANTILES: [(f64, &str, &str); 4] =
    [(0.5, "p50", "median"), (0.99, "p99", "99%"), (0.999, "p999", "99.9%"), (1.0, "max", "most")];

#[derive(Debug, clap::Args)]
pub(super) struct RigArgs {
    /// Where to keep the data directories; without it, the data is temporary and removed at the end.
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    /// Messages in each phase.
    #[arg(long, default_value_t = 200_000, value_parser = clap::value_parser!(u64).range(1..=1 << 32))]
    pub(super) messages: u64,
    /// Bytes in each body.
    #[arg(long, default_value_t = 256, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    payload: u32,
    /// Run the nodes from this build of posthasted, to compare builds under one load.
    #[arg(long, value_name = "PATH")]
    program: Option<PathBuf>,
    /// Give the nodes a setting, as a variable of their environment; may be repeated.
    #[arg(long = "env", value_name = "NAME=VALUE", value_parser = parse_variable)]
    environment: Vec<(String, String)>,
    /// Print one JSON object a line.
    #[arg(long)]
    json: bool,
}

impl RigArgs {
    /// A body that needs no escaping.
    pub(super) fn body(&self) -> String {
        ('a'..='z').cycle().take(self.payload as usize).collect()
    }
}

fn parse_variable(text: &str) -> Result<(String, String), &'static str> {
    let (name, value) = text.split_once('=').ok_or("write it as NAME=VALUE")?;
    Ok((name.to_owned(), value.to_owned()))
}

/// Three running nodes.
pub(super) struct Rig {
    pub(super) nodes: Nodes,
    pub(super) client: Client,
    json: bool,
}

/// What one phase measured.
pub(super) struct Figures {
    messages: u64,
    per_second: f64,
    /// Microseconds of processor time for a message, by thread. Those of the two followers are summed.
    leader: BTreeMap<String, f64>,
    followers: BTreeMap<String, f64>,
    /// The same for this process, which competes with the nodes for the machine.
    load_us: f64,
    pub(super) latencies_us: Option<Histogram<u64>>,
}

impl Rig {
    pub(super) async fn start(args: &RigArgs, has_http: bool) -> Result<Self, Failure> {
        let mut nodes = Nodes::prepare(args.data.clone(), 3, None)?;
        if has_http {
            nodes.listen_for_http(None)?;
        }
        for member in &mut nodes.members {
            member.program.clone_from(&args.program);
            member.environment.clone_from(&args.environment);
        }
        nodes.start_all()?;
        let (client, _) = nodes.wait_for_leader().await?;
        for member in &nodes.members {
            client.admin().status(member.node).await?;
        }
        Ok(Self { nodes, client, json: args.json })
    }

    /// Runs `load`, which handles so many messages.
    pub(super) async fn measure(
        &self,
        messages: u64,
        load: impl Future<Output = Result<(), Failure>>,
    ) -> Result<Figures, Failure> {
        let leader = self.client.admin().nodes().leader;
        let of_role = |leads| {
            let members = self.nodes.members.iter().filter(|it| (Some(it.node) == leader) == leads);
            ThreadTimes::of(members.filter_map(|it| it.process_id()))
        };
        let times = || [of_role(true), of_role(false), ThreadTimes::of([std::process::id()])];
        let (before, began) = (times(), Instant::now());
        load.await?;
        let per_second = (messages as f64 / began.elapsed().as_secs_f64()).round();
        let after = times();
        if self.client.admin().nodes().leader != leader {
            tracing::warn!("the leader changed during this phase, so its times mix the roles");
        }
        let [leader, followers, own] =
            [0, 1, 2].map(|at| after[at].us_per_message(&before[at], messages));
        let load_us = sum(own.values());
        Ok(Figures { messages, per_second, leader, followers, load_us, latencies_us: None })
    }

    /// Fails unless the queue has so many messages waiting and held.
    pub(super) async fn check_queue(&self, expected: (u64, u64)) -> Result<(), Failure> {
        let info = self.client.queue(QUEUE).describe().await?.info;
        let found = (info.available, info.leased);
        if found == expected {
            return Ok(());
        }
        Err(format!("expected {expected:?} available and leased messages, found {found:?}").into())
    }

    pub(super) fn report(&self, phase: &str, figures: &Figures) {
        if self.json { figures.print_json(phase) } else { figures.print_text(phase) }
    }
}

impl Figures {
    fn print_json(&self, phase: &str) {
        let Self { messages, per_second, leader, followers, load_us, latencies_us } = self;
        let mut line = json!({"phase": phase, "messages": messages, "per_second": per_second});
        if let Some(latencies) = latencies_us {
            let each = QUANTILES.map(|(at, name, _)| (name, latencies.value_at_quantile(at)));
            line["latency_us"] = Map::from_iter(each.map(|(k, v)| (k.into(), v.into()))).into();
        }
        if let Some(loop_us) = leader.get(LOOP) {
            let http = leader.iter().chain(followers).filter(|(name, _)| name.starts_with("http"));
            line["us_per_message"] = json!({
                "loop": loop_us,
                "gateway": sum(http.map(|(_, us)| us)),
                "load": load_us,
                "leader": leader,
                "followers": followers,
            });
        }
        say!("{line}");
    }

    fn print_text(&self, phase: &str) {
        say!("{phase:<30}{:>9} messages a second", self.per_second);
        if let Some(latencies) = &self.latencies_us {
            let each = QUANTILES
                .map(|(at, _, name)| format!("{name} {}", latencies.value_at_quantile(at)));
            say!("  latency in us: {}", each.join(", "));
        }
        if self.leader.is_empty() {
            return;
        }
        for (role, threads) in [("leader", &self.leader), ("both followers", &self.followers)] {
            let busy = threads.iter().filter(|(_, us)| **us >= 0.005);
            let each: Vec<_> = busy.map(|(name, us)| format!("{name} {us:.2}")).collect();
            say!("  us a message, {role}: {}", each.join(", "));
        }
        say!("  us a message, this load: {:.2}", self.load_us);
    }
}

/// A sum of microseconds, in whole nanoseconds.
fn sum<'a>(times_us: impl Iterator<Item = &'a f64>) -> f64 {
    (times_us.fold(0.0, |sum, us| sum + us) * 1e3).round() / 1e3
}
