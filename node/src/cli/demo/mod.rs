//! `node demo`: a cluster survives the crash of its leader, and every message is counted.
//!
//! Real processes, real files, real fsyncs; nothing is simulated and nothing is asked of the cluster
//! that a client cannot ask. Next: `tally` for the counting, `traffic` for the sending.

mod tally;
mod traffic;

use super::children::{CHECK_INTERVAL, Nodes};
use super::signals::stop_signal;
use super::{BOLD_STYLE, Failure, runtime};
use client::Client;
use engine::ids::{NodeId, Term};
use indicatif::{ProgressBar, ProgressStyle};
use server::program::program;
use server::shell::quoted;
use std::cell::RefCell;
use std::process::ExitCode;
use std::rc::Rc;
use std::time::{Duration, Instant};
use tally::Tally;
use tokio::time::timeout;
use traffic::Traffic;

/// How long a restarted node may take to catch up.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(10);

/// Show a cluster that survives the crash of its leader, and count every message.
///
/// Starts a cluster of real processes, sends messages, kills the leader in the middle with kill -9,
/// goes on, receives everything and counts: nothing lost, nothing twice, nothing out of order.
#[derive(Debug, clap::Args)]
pub(super) struct Demo {
    /// How many messages to send.
    #[arg(long, default_value_t = 20_000, value_parser = clap::value_parser!(u64).range(10..=10_000_000))]
    messages: u64,
    /// How many nodes, 3 to 7.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(3..=7))]
    nodes: u64,
    /// Keep the data directories.
    #[arg(long)]
    keep: bool,
    /// Print a final line of JSON on standard output, and the progress on standard error.
    #[arg(long)]
    json: bool,
}

/// Prints progress lines without disturbing the progress bar.
struct ProgressPrinter {
    began: Instant,
    bar: ProgressBar,
    on_stderr: bool,
}

impl ProgressPrinter {
    fn print_line(&self, line: std::fmt::Arguments<'_>) {
        self.bar.suspend(|| {
            if self.on_stderr {
                anstream::eprintln!("{line}");
            } else {
                say!("{line}");
            }
        });
    }

    /// Prints a line with the elapsed time.
    fn print_with_elapsed_time(&self, line: std::fmt::Arguments<'_>) {
        self.print_line(format_args!("{:>6.2} s  {line}", self.began.elapsed().as_secs_f64()));
    }
}

impl Demo {
    pub(super) fn run(self) -> Result<ExitCode, Failure> {
        let style = ProgressStyle::with_template("          {wide_bar} {pos}/{len} acknowledged")
            .map_err(|error| format!("cannot draw a progress bar: {error}"))?;
        let bar = ProgressBar::new(self.messages).with_style(style);
        let teller = ProgressPrinter { began: Instant::now(), bar, on_stderr: self.json };
        let mut nodes = Nodes::prepare(None, self.nodes, None)?;
        let runtime = runtime()?;
        // Senders share the tally without locks, all on this thread.
        let tasks = tokio::task::LocalSet::new();
        let told = tasks.block_on(&runtime, async {
            let stop = stop_signal()?;
            tokio::select! {
                biased;
                signal = stop => Err(format!("stopped by {signal} before the end").into()),
                told = self.run_failover_demo(&teller, &mut nodes) => told,
            }
        });
        teller.bar.finish_and_clear();
        nodes.stop_all();
        if self.keep {
            let members = nodes.members;
            let home = nodes.home.persist();
            teller.print_line(format_args!("\nThe data is kept in {}. To go on:", home.display()));
            for member in &members {
                teller.print_line(format_args!(
                    "  {} start --data {}",
                    program(),
                    quoted(&member.data)
                ));
            }
        }
        let tally = told?;
        Ok(self.print_summary(&teller, &tally))
    }

    async fn run_failover_demo(
        &self,
        teller: &ProgressPrinter,
        nodes: &mut Nodes,
    ) -> Result<Tally, Failure> {
        nodes.start_all()?;
        for member in &nodes.members {
            let (node, address) = (member.node, &member.address);
            let process = member.process_id().unwrap_or_default();
            teller.print_with_elapsed_time(format_args!(
                "node {node} starts: process {process} at {address}"
            ));
        }
        let (client, leader) = nodes.wait_for_leader().await?;
        let term = client.admin().nodes().term;
        teller.print_with_elapsed_time(format_args!(
            "node {leader} is elected leader, in term {term}"
        ));

        let tally = Rc::new(RefCell::new(Tally::default()));
        let messages = self.messages;
        teller.print_with_elapsed_time(format_args!(
            "sending {messages} messages, some of them more than once"
        ));
        let mut traffic = Traffic::start(&client, nodes, messages, &tally, &teller.bar).await?;
        traffic.wait_until_acknowledged(messages / 2, nodes).await?;

        nodes.member(leader).kill();
        tally.borrow_mut().on_kill();
        teller.print_with_elapsed_time(format_args!(
            "{BOLD_STYLE}kill -9 of node {leader}, the leader{BOLD_STYLE:#}; the senders go on"
        ));
        let (new_leader, term) = wait_for_successor(&client, nodes, term).await?;
        // Wait for an acknowledgement by the new leader; the old leader's have all arrived by now.
        let before = tally.borrow().acknowledged();
        traffic.wait_until_acknowledged(before + 1, nodes).await?;
        teller.print_with_elapsed_time(format_args!(
            "node {new_leader} leads, in term {term}; sends are stored again"
        ));
        nodes.member(leader).start()?;
        teller.print_with_elapsed_time(format_args!(
            "node {leader} starts again with what is on its disk"
        ));

        let repeated = traffic.finish(nodes).await?;
        teller.bar.finish_and_clear();
        let recognised = tally.borrow().recognised;
        teller.print_with_elapsed_time(format_args!(
            "all are acknowledged; {recognised} of {repeated} repeated sends recognised by their ids"
        ));
        let index = wait_until_caught_up(&client, nodes, leader).await?;
        teller
            .print_with_elapsed_time(format_args!("node {leader} has caught up to entry {index}"));
        traffic::receive_all(&client, &tally).await?;
        teller.print_with_elapsed_time(format_args!(
            "everything is received and acknowledged; the queue is empty"
        ));
        drop(traffic);
        let tally = Rc::try_unwrap(tally).map_err(|_| "a sender is still running")?;
        Ok(tally.into_inner())
    }

    fn print_summary(&self, teller: &ProgressPrinter, tally: &Tally) -> ExitCode {
        let (sent, acked, received) = (tally.sent, tally.acknowledged(), tally.received());
        let (lost, duplicated, out_of_order) = (tally.lost(), tally.duplicated, tally.out_of_order);
        let failover_ms = tally.failover_duration().as_millis();
        let elapsed_s = teller.began.elapsed().as_secs_f64();
        teller.print_line(format_args!(
            "\n{BOLD_STYLE}sent {sent}, acknowledged {acked}, received {received}, lost {lost}, \
             duplicated {duplicated}, out of order {out_of_order}, fail-over {failover_ms} ms{BOLD_STYLE:#}"
        ));
        if tally.unrecognised > 0 {
            let unrecognised = tally.unrecognised;
            teller.print_line(format_args!("{unrecognised} repeated sends got another receipt"));
        }
        teller.print_line(format_args!(
            "\nNext:\n  {program} cluster            three nodes to play with, and the commands to try\n  \
             {program} demo --nodes 5     the same with five\n  \
             {program} init --help        a cluster of your own",
            program = program()
        ));
        if self.json {
            let summary = serde_json::json!({
                "nodes": self.nodes,
                "sent": sent,
                "acked": acked,
                "received": received,
                "lost": lost,
                "duplicated": duplicated,
                "out_of_order": out_of_order,
                "failover_ms": u64::try_from(failover_ms).unwrap_or(u64::MAX),
                "elapsed_s": (elapsed_s * 1e3).round() / 1e3,
            });
            say!("{summary}");
        }
        if tally.are_guarantees_met() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
    }
}

/// Waits for a leader in a term after `term`, and returns both.
async fn wait_for_successor(
    client: &Client,
    nodes: &mut Nodes,
    term: Term,
) -> Result<(NodeId, Term), Failure> {
    let mut view = client.admin().nodes();
    loop {
        if let Some(leader) = view.leader.filter(|_| view.term > term) {
            return Ok((leader, view.term));
        }
        nodes.check()?;
        if let Ok(changed) = timeout(CHECK_INTERVAL, client.admin().nodes_changed(&view)).await {
            view = changed?;
        }
    }
}

/// Waits until `node` has applied what the leader has committed, and returns its applied index.
async fn wait_until_caught_up(
    client: &Client,
    nodes: &mut Nodes,
    node: NodeId,
) -> Result<u64, Failure> {
    let deadline = Instant::now() + CATCH_UP_TIMEOUT;
    let client = client.with_timeout(Duration::from_secs(1));
    loop {
        nodes.check()?;
        if let Some(leader) = client.admin().nodes().leader
            && let (Ok(ahead), Ok(behind)) =
                tokio::join!(client.admin().status(leader), client.admin().status(node))
            && behind.applied_index >= ahead.commit_index
        {
            return Ok(behind.applied_index.0);
        }
        if Instant::now() > deadline {
            let seconds = CATCH_UP_TIMEOUT.as_secs();
            return Err(format!("node {node} has not caught up within {seconds} s").into());
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}
