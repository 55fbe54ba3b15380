//! The command-line client: parses arguments, prints results, and sets an exit code that scripts can rely on.
//!
//! Contains no protocol logic: every command is a few calls of the library. Next: `output` for how things are printed,
//! one module for each family of commands.

mod backup;
mod bench;
mod definitions;
mod details;
mod doctor;
mod dropped;
mod failure;
mod input;
mod inspect;
mod job;
mod map;
mod members;
mod metadata;
mod outlet;
mod output;
mod pages;
mod private_file;
mod queue;
mod queues;
mod receive;
mod schedule;
mod send;
mod setting_flags;
mod settings;
mod settle;
mod shell;
mod status;
mod subscribe;
mod tenant;
mod time;
mod top;
mod topic;
mod users;
mod values;
mod work;

use clap::error::{ContextKind, ContextValue};
use clap::{Args, CommandFactory, FromArgMatches, Parser, Subcommand};
use client::{Client, Options, Pass};
use failure::Failure;
use output::Printer;
use std::io;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;
use tokio::time::Instant;
use values::parse_duration;

/// Deadline of a call, if none is given.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// The default node address.
const DEFAULT_NODE_ADDRESS: &str = "127.0.0.1:7400";
/// Pause between attempts to connect to a cluster that is starting.
const CONNECT_PAUSE: Duration = Duration::from_millis(100);

const AFTER_HELP: &str = "\
What to look at:
  doctor    the cluster: what is wrong with it, and how to fix it
  top       the cluster, live: its nodes, and its queues with their rates
  list      queues: how many messages wait, are leased, are delayed
  queues    queues: their limits, their bytes, and what went over a limit
  topics    topics: their subscriptions, copies and retained messages
  nodes     nodes: which one leads, and which ones this client reaches
  members   nodes: their roles and progress, as the leader sees them
  status    nodes: the status that each reports; `status N` shows one in full
  time      nodes: what time it is, and whose clock is wrong
  security  nodes: who is let in; `users` lists who may do what

Exit codes:
  0  success
  1  rejected or denied; the command had no effect
  2  invalid usage
  3  outcome unknown; the command may have taken effect
  4  no node or leader responded in time; the command had no effect
  5  not found: an empty queue, an unknown id or a lost lease
  6  I/O error, or an incomplete or corrupt backup
  7  partial success, or an awaited job has not completed; standard error has the details";

/// Command-line client for a Posthaste cluster.
#[derive(Parser, Debug)]
#[command(name = "posthaste", version, after_help = AFTER_HELP)]
struct Cli {
    #[command(flatten)]
    shared: GlobalArgs,
    #[command(subcommand)]
    command: Command,
}

#[derive(Args, Debug)]
#[command(next_help_heading = "Global options")]
struct GlobalArgs {
    /// Node addresses, as host:port; one reachable node is enough to discover the others [default: from the credentials
    /// file, or 127.0.0.1:7400]
    #[arg(
        long,
        env = "POSTHASTE_NODES",
        value_delimiter = ',',
        value_parser = values::parse_listed_address,
        global = true
    )]
    nodes: Vec<String>,
    /// Credentials file for a secured cluster
    #[arg(long, env = "POSTHASTE_PASS", value_name = "FILE", global = true)]
    pass: Option<PathBuf>,
    /// Deadline of each call, like 500ms, 10s or 1m; for `members`, of the whole wait [default: 10s;
    /// none for `members`]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, global = true)]
    timeout: Option<Duration>,
    /// Wait for a cluster that is just starting [default: fail at once if no node listens]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, global = true)]
    connect_timeout: Option<Duration>,
    /// Print one JSON object per line
    #[arg(long, global = true)]
    json: bool,
}

#[derive(Subcommand, Debug)]
enum Command {
    /// Send a message, a file, or one message for each line of standard input
    Send(send::SendArgs),
    /// Publish a message to a topic: each queue with a matching subscription gets a copy
    Publish(send::PublishArgs),
    /// Receive messages, oldest first
    Receive(receive::ReceiveArgs),
    /// Run a program for each message: it gets the body on standard input, and exit code 0 acknowledges
    Work(work::WorkArgs),
    /// Send, receive and list interactively; incoming messages are displayed as they arrive
    Shell(shell::ShellArgs),
    /// Acknowledge received messages: they are removed
    Ack(settle::AckArgs),
    /// Requeue received messages for redelivery
    Nack(settle::NackArgs),
    /// Fail received messages without a retry: they move to the dead-letter queue, or are dropped if there is none
    Reject(settle::RejectArgs),
    /// Set the leases of received messages to expire a given time from now; this can also shorten them
    Extend(settle::ExtendArgs),
    /// Show a message without receiving it
    Get(inspect::GetArgs),
    /// Show the messages of a queue without receiving them
    Browse(inspect::BrowseArgs),
    /// List the queues and how many messages are in each
    List(inspect::ListArgs),
    /// List the queues with their limits and what they dropped
    Queues,
    /// Create, show, configure, pause or delete a queue, or move its dead letters back
    #[command(subcommand)]
    Queue(queue::QueueCommand),
    /// Show, list, await or cancel jobs, which are messages that were sent with --track
    #[command(subcommand)]
    Job(job::JobCommand),
    /// List the tenants of a queue, give one limits of its own, or end a snooze
    #[command(subcommand)]
    Tenant(tenant::TenantCommand),
    /// List, restore or discard the messages that limits, expiry or failures have dropped
    #[command(subcommand)]
    Dropped(dropped::DroppedCommand),
    /// Send a message at each tick of a cron expression
    #[command(subcommand)]
    Schedule(schedule::ScheduleCommand),
    /// Subscribe a queue to a topic; creates both if necessary
    Subscribe(subscribe::SubscribeArgs),
    /// Unsubscribe a queue from a topic; messages already in the queue are kept
    Unsubscribe(subscribe::SubscriberArgs),
    /// Replay what a topic retains to a queue that subscribes to it
    Seek(subscribe::SeekArgs),
    /// List the topics with their counters
    Topics,
    /// Create, show, configure, browse or delete a topic
    #[command(subcommand)]
    Topic(topic::TopicCommand),
    /// Create or update queues, topics, subscriptions, schedules, permissions and settings from a definitions file
    Apply(definitions::ApplyArgs),
    /// Print queues, topics, subscriptions, schedules, permissions and settings as a definitions file
    Export(definitions::ExportArgs),
    /// Delete messages by id
    Delete(inspect::DeleteArgs),
    /// Delete all messages of a queue
    Purge(inspect::QueueArg),
    /// Look into a replicated map: its keys, locks and leases
    #[command(subcommand)]
    Map(map::MapCommand),
    /// Show the leader, and which nodes this client can reach
    Nodes(inspect::NodesArgs),
    /// Show what is wrong with the cluster, and how to fix it
    Doctor(doctor::DoctorArgs),
    /// Watch nodes and queues live; needs a node that was started with --http
    Top,
    /// Show the status that each node reports
    Status(status::StatusArgs),
    /// Show the members with their roles and progress, or change the membership
    Members(members::MembersArgs),
    /// Show or change the cluster-wide settings
    Settings(settings::SettingsArgs),
    /// Show the cluster time, its accuracy, and which clocks are wrong; recover from a clock jump
    Time(time::TimeArgs),
    /// Transfer leadership to another node
    Transfer(members::TransferArgs),
    /// Manage the users of a secured cluster and their permissions
    #[command(subcommand)]
    User(users::UserCommand),
    /// List the users of a secured cluster and what they may do
    Users,
    /// Show who you are in a secured cluster, and what you may do
    Whoami,
    /// Show or change whether nodes accept unauthenticated clients
    Security(users::SecurityArgs),
    /// Print parts of a credentials file, for other programs
    #[command(subcommand)]
    Pass(users::PassCommand),
    /// Write everything in the cluster to one file, or check such a file
    Backup(backup::BackupArgs),
    /// Measure a running cluster
    #[command(subcommand)]
    Bench(bench::BenchCommand),
    /// Print a shell completion script, as in `source <(posthaste completions bash)`
    Completions(pages::CompletionsArgs),
    /// Print the manual page, as in `posthaste man | man -l -`
    Man(pages::ManArgs),
    /// Print the version
    Version,
}

type Outcome = Result<(), Failure>;

/// The command line's definition. An empty `POSTHASTE_NODES` counts as unset, as scripts and containers pass unset
/// variables that way.
fn definition() -> clap::Command {
    let is_empty = std::env::var_os("POSTHASTE_NODES").is_some_and(|nodes| nodes.is_empty());
    let definition = Cli::command();
    if is_empty { definition.mut_arg("nodes", |nodes| nodes.env(None)) } else { definition }
}

fn parse_arguments() -> Result<Cli, clap::Error> {
    let mut definition = definition();
    let mut cli = Cli::from_arg_matches(
        &definition.try_get_matches_from_mut(std::env::args_os()).map_err(with_worker_tip)?,
    )?;
    let nodes = &mut cli.shared.nodes;
    // An unset variable in `--nodes "$NODES"` must not lead to the default node.
    if !nodes.is_empty() && nodes.iter().all(String::is_empty) {
        let what = format!("--nodes is empty; give an address like {DEFAULT_NODE_ADDRESS}");
        return Err(definition.error(clap::error::ErrorKind::ValueValidation, what));
    }
    *nodes = node::cli::flatten_lists(nodes);
    Ok(cli)
}

/// Parses the arguments, runs the command and reports the outcome.
/// The command that runs Python tasks belongs to the Python package.
fn with_worker_tip(mut error: clap::Error) -> clap::Error {
    if error.get(ContextKind::InvalidSubcommand) == Some(&ContextValue::String("worker".into())) {
        let tip = "for Python tasks, run `python -m posthaste worker MODULE:APP`";
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    }
    error
}

pub(crate) fn main() -> ExitCode {
    let cli = match parse_arguments() {
        Ok(cli) => cli,
        Err(error) => return report_usage_error(&error),
    };
    let printer = Printer::new(cli.shared.json);
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return report(printer, &Failure::Io(error)),
    };
    let outcome = runtime.block_on(run(&cli.shared, cli.command, printer));
    // Do not wait for an abandoned name lookup, which may block for half a minute.
    runtime.shutdown_background();
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        // The reader closed the pipe, which is not a failure: commands with side effects finish their work without
        // printing.
        Err(Failure::Io(error)) if error.kind() == io::ErrorKind::BrokenPipe => ExitCode::SUCCESS,
        Err(failure) => report(printer, &failure),
    }
}

/// Reports a usage error, or prints the requested help or version.
fn report_usage_error(error: &clap::Error) -> ExitCode {
    let is_json = std::env::args_os().any(|argument| argument == "--json");
    if !is_json || !error.use_stderr() {
        error.exit();
    }
    let text = error.render().to_string();
    let text = text.trim_start_matches("error: ");
    let what = text.split("\n\nUsage:").next().unwrap_or(text).trim_end();
    report(Printer::new(true), &Failure::Usage(what.to_owned()))
}

fn report(printer: Printer, failure: &Failure) -> ExitCode {
    printer.print_error(&failure.to_json(), &failure.to_text());
    ExitCode::from(failure.exit_code())
}

/// Runs a command, and connects only when the command needs it.
async fn run(shared: &GlobalArgs, command: Command, printer: Printer) -> Outcome {
    match command {
        Command::Bench(command) => bench::run(shared, command, printer).await,
        Command::Backup(args) if args.verify => backup::verify(&args, printer),
        Command::Completions(args) => pages::completions(&args),
        Command::Man(args) => pages::man(&args, printer),
        Command::Version => pages::version(printer),
        Command::Pass(command) => users::run_pass_command(shared, &command, printer).await,
        Command::Send(args) => send(shared, args.into(), printer).await,
        Command::Publish(args) => send(shared, args.into(), printer).await,
        Command::Work(args) => work::work(shared, args, printer).await,
        Command::Shell(args) => shell::shell(shared, args, printer).await,
        Command::Apply(args) => definitions::apply(shared, args, printer).await,
        Command::Export(args) => definitions::export(shared, args, printer).await,
        command => {
            let client = shared.connect(Options::default()).await?;
            let outcome = run_with_client(&client, shared, command, printer).await;
            client.close(CLOSE_TIMEOUT).await;
            outcome
        }
    }
}

async fn send(shared: &GlobalArgs, sending: send::Sending, printer: Printer) -> Outcome {
    let load = sending.load()?;
    let client = shared.connect(Options::default()).await?;
    let printer = time::utc_printer(&client, printer).await;
    let outcome = send::send(&client, sending, load, printer).await;
    client.close(CLOSE_TIMEOUT).await;
    outcome
}

/// Timeout for closing the session.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(500);

async fn run_with_client(
    client: &Client,
    shared: &GlobalArgs,
    command: Command,
    printer: Printer,
) -> Outcome {
    let shows_stamps = matches!(
        command,
        Command::Receive(_)
            | Command::Get(_)
            | Command::Browse(_)
            | Command::List(_)
            | Command::Queue(_)
            | Command::Topic(_)
    );
    let printer = if shows_stamps { time::utc_printer(client, printer).await } else { printer };
    match command {
        Command::Receive(args) => receive::receive(client, args, printer).await,
        Command::Ack(args) => settle::ack(client, args, printer).await,
        Command::Nack(args) => settle::nack(client, args, printer).await,
        Command::Reject(args) => settle::reject(client, args, printer).await,
        Command::Schedule(command) => schedule::run(client, command, printer).await,
        Command::Extend(args) => settle::extend(client, args, printer).await,
        Command::Get(args) => inspect::get(client, args, printer).await,
        Command::Browse(args) => inspect::browse(client, args, printer).await,
        Command::List(args) => inspect::list(client, args, printer).await,
        Command::Dropped(command) => dropped::run(client, command, printer).await,
        Command::Job(command) => job::run(client, command, printer).await,
        Command::Tenant(command) => tenant::run(client, command, printer).await,
        Command::Queues => queues::queues(client, printer).await,
        Command::Queue(command) => queue::run(client, command, printer).await,
        Command::Subscribe(args) => subscribe::subscribe(client, args, printer).await,
        Command::Unsubscribe(args) => subscribe::unsubscribe(client, args, printer).await,
        Command::Seek(args) => subscribe::seek(client, args, printer).await,
        Command::Topics => topic::list(client, printer).await,
        Command::Topic(command) => topic::run(client, command, printer).await,
        Command::Delete(args) => inspect::delete(client, args, printer).await,
        Command::Purge(args) => inspect::purge(client, args, printer).await,
        Command::Map(command) => map::run(client, command, printer).await,
        Command::Nodes(args) => inspect::nodes(client, args, printer).await,
        Command::Status(args) => status::status(client, args, shared.timeout, printer).await,
        Command::Members(args) => members::members(client, args, shared.timeout, printer).await,
        Command::Settings(args) => settings::settings(client, args, printer).await,
        Command::Doctor(args) => doctor::doctor(client, shared, args, printer).await,
        Command::Top => top::top(client, shared.read_pass()?, printer).await,
        Command::Time(args) => time::time(client, args, printer).await,
        Command::Transfer(args) => members::transfer(client, args, printer).await,
        Command::Backup(args) => backup::backup(client, &args, printer).await,
        Command::User(command) => users::user(client, command, printer).await,
        Command::Users => users::users(client, printer).await,
        Command::Whoami => users::whoami(client, printer).await,
        Command::Security(args) => users::security(client, args, printer).await,
        Command::Apply(_)
        | Command::Bench(_)
        | Command::Completions(_)
        | Command::Export(_)
        | Command::Man(_)
        | Command::Pass(_)
        | Command::Publish(_)
        | Command::Send(_)
        | Command::Shell(_)
        | Command::Version
        | Command::Work(_) => unreachable!("`run` handles these commands"),
    }
}

impl GlobalArgs {
    async fn connect(&self, options: Options) -> Result<Client, Failure> {
        let timeout = self.timeout.unwrap_or(CALL_TIMEOUT);
        let connect_timeout = options.connect_timeout.min(timeout);
        let options = Options { timeout, connect_timeout, ..options };
        let pass = self.read_pass()?;
        let nodes = if self.nodes.is_empty() {
            vec![DEFAULT_NODE_ADDRESS.to_owned()]
        } else {
            self.nodes.clone()
        };
        let connect = async |options| match &pass {
            Some(pass) => Client::connect_to_running_as(pass.clone(), options).await,
            None => Client::connect_to_running(&nodes, options).await,
        };
        let Some(patience) = self.connect_timeout else {
            return Ok(connect(options).await?);
        };
        let until = Instant::now() + patience;
        loop {
            let connect_timeout = until.saturating_duration_since(Instant::now());
            let options = Options { connect_timeout, ..options.clone() };
            match connect(options).await {
                Ok(client) => return Ok(client),
                Err(error) if error.denied().is_some() => return Err(error.into()),
                Err(mut error) if Instant::now() + CONNECT_PAUSE >= until => {
                    error.waited = patience;
                    return Err(error.into());
                }
                Err(_) => tokio::time::sleep(CONNECT_PAUSE).await,
            }
        }
    }

    /// Reads the pass (credentials file), if one was given; `--nodes` replaces its addresses.
    fn read_pass(&self) -> Result<Option<Pass>, Failure> {
        let Some(file) = self.pass.as_ref().filter(|file| !file.as_os_str().is_empty()) else {
            return Ok(None);
        };
        let mut pass = users::read_pass(file)?;
        if !self.nodes.is_empty() {
            pass.nodes.clone_from(&self.nodes);
        }
        Ok(Some(pass))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory;

    #[test]
    fn the_command_line_is_well_formed() {
        Cli::command().debug_assert();
    }

    #[test]
    fn shared_options_may_follow_the_command() {
        let line =
            ["posthaste", "send", "q", "hi", "--json", "--timeout", "2s", "--nodes", "a:1,b:2"];
        let cli = Cli::try_parse_from(line).expect("a valid command line");
        assert!(cli.shared.json);
        assert_eq!(cli.shared.timeout, Some(Duration::from_secs(2)));
        assert_eq!(cli.shared.nodes, ["a:1", "b:2"]);
    }

    #[test]
    fn every_command_parses() {
        let id = "8590d130-3b5b-4025-9360-d9fcb5734fc5";
        let lines = [
            "send q hi --header a=b --from me --id ID",
            "send q -",
            "send q --file body.bin --id ID",
            "send q --connect-timeout 1m",
            "receive q --max 3 --lease 5s --wait 1s --ack",
            "receive q --take --follow",
            "receive q --follow --ack --prefetch 8 --raw",
            "ack q 1.2.3 4.5.6",
            "nack q 1.2.3 --delay 5s",
            "extend q 1.2.3 --lease 5m",
            "get q ID",
            "browse q --max 5",
            "browse q --stale",
            "get q ID --here",
            "list",
            "list --stale",
            "members",
            "members add n4:7400 --learner",
            "members remove 3 --timeout 1m",
            "members replace 3 n4:7400",
            "members replace 3 4",
            "members promote 4 --stay-joint",
            "members demote 4",
            "members leave",
            "members cancel",
            "settings",
            "settings set dedup_window=1h sessions_max=5",
            "time",
            "doctor",
            "doctor --fail-on soon",
            "shell --as ann --no-follow --no-history",
            "top",
            "pass update",
            "queue set chat --order sent-at --window 300ms",
            "transfer",
            "transfer 2",
            "user add shop --send orders.* --send log --receive replies --out shop.pass",
            "user set shop --browse * --manage * --observe",
            "user renew shop --at-once",
            "user remove shop",
            "users",
            "whoami",
            "security",
            "security require --anyway",
            "pass token",
            "delete q ID",
            "purge q",
            "nodes --follow",
            "status 1 2",
            "status --wide",
            "completions bash",
            "man",
            "version",
            "backup all.posthaste --from 2",
            "backup --verify all.posthaste",
            "bench send --messages 5 --payload 6 --connections 7 --window 8 --queues 9",
            "bench receive --messages 5 --prefix b",
        ];
        for line in lines {
            let line = format!("posthaste {}", line.replace("ID", id));
            let parsed = Cli::try_parse_from(line.split(' '));
            assert!(parsed.is_ok(), "{line}: {}", parsed.expect_err("checked"));
        }
    }
}
