//! The command line: parsing, dispatch and error output.
//!
//! Owns the names of the commands and flags. Next: `start` for a node, `demo` for a demonstration.

#[macro_use]
mod print;

mod addresses;
mod allocator;
mod bench;
mod children;
mod closed;
mod cluster;
mod cluster_time;
mod data;
mod definitions_file;
mod demo;
mod discard_torn_write;
mod edited_settings;
mod founding;
mod init;
mod inspect;
mod join;
mod log;
mod new_cluster;
mod pages;
mod pass;
mod recover;
mod restore;
mod restore_at_start;
mod salvage;
mod secret;
mod secure;
mod signals;
mod single;
mod start;
mod verify;

use anstyle::{AnsiColor, Style};
use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use server::Failure;
use server::program::program;
use server::runtime::runtime;
use std::io::Write;
use std::process::ExitCode;

pub use addresses::{check_no_loopback_mix, parse_address};
#[doc(hidden)]
pub use allocator::AllocatorHooks;
#[doc(hidden)]
pub use bench::unoptimised_build_warning;
pub use cluster_time::{describe_span, describe_time};
#[doc(hidden)]
pub use gateway::{
    console::state as console, doctor, dropped_forms, error_json, job_forms, schedule_forms,
    search, setting_table, tenant_forms, topic_forms, warnings,
};
pub use pages::write_pages;
pub use server::addresses::{flatten_lists, parse_nodes};
#[doc(hidden)]
pub use server::escape;
#[doc(hidden)]
pub use server::platform;
pub use server::shell::quoted;
#[doc(hidden)]
pub use server::time_findings;

/// Posthaste's server: a replicated message system that stores each message once and delivers it at least once.
///
/// New here? The command `demo` shows it work and survive a crash, and `cluster` gives you three nodes to
/// play with.
#[derive(Debug, Parser)]
#[command(name = "node", version, max_term_width = 100)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

// A command's help is the doc of its arguments' struct; the first sentence appears in the list of commands.
#[derive(Debug, Subcommand)]
enum Command {
    Init(init::Init),
    Join(Box<join::Join>),
    Start(Box<start::StartArgs>),
    Single(Box<single::SingleNodeArgs>),
    Inspect(inspect::Inspect),
    DiscardTornWrite(discard_torn_write::DiscardTornWrite),
    RecoverFromLostQuorum(recover::Recover),
    Salvage(salvage::SalvageArgs),
    Restore(restore::Restore),
    Secret(secret::NewSecret),
    Secure(secure::SecureArgs),
    Pass(pass::IssueCertificateCredentials),
    Cluster(cluster::Cluster),
    /// Measure a node's use of memory, disk and time.
    #[command(subcommand)]
    Bench(bench::Bench),
    Demo(demo::Demo),
    Completions(pages::Completions),
    Man(pages::Man),
}

/// The command line's definition.
fn command() -> clap::Command {
    Cli::command().name(program())
}

/// Parses the command line and does what it says.
pub fn main() -> ExitCode {
    server::program::set_command_line();
    let parsed = Cli::from_arg_matches(&command().get_matches());
    let done = match parsed.unwrap_or_else(|error| error.exit()).command {
        Command::Init(init) => init.run(),
        Command::Join(join) => join.run(),
        Command::Start(start) => start.run(),
        Command::Single(single) => single.run(),
        Command::RecoverFromLostQuorum(recover) => recover.run(),
        Command::Salvage(salvage) => salvage.run(),
        Command::Inspect(inspect) => inspect.run(),
        Command::DiscardTornWrite(discard) => discard.run(),
        Command::Bench(bench) => bench.run(),
        Command::Restore(restore) => restore.run(),
        Command::Secret(secret) => secret.run(),
        Command::Secure(secure) => secure.run(),
        Command::Pass(pass) => pass.run(),
        Command::Cluster(cluster) => cluster.run(),
        Command::Demo(demo) => demo.run(),
        Command::Completions(completions) => completions.run(),
        Command::Man(man) => man.run(),
    };
    log::flush_log();
    match done.and_then(|code| print::check_stdout_writes().map(|()| code)) {
        Ok(code) => code,
        Err(failure) => {
            let red = AnsiColor::Red.on_default().bold();
            // If this write fails, the exit code still reports the failure.
            let _ = writeln!(anstream::stderr(), "{red}error:{red:#} {failure}");
            ExitCode::FAILURE
        }
    }
}

/// The style of emphasised output.
pub(crate) const BOLD_STYLE: Style = Style::new().bold();
