//! `sim report`: writes an HTML page about one run.

use super::{OneRun, print_line};
use crate::report::{self, page::Caption};
use clap::Args;
use std::path::PathBuf;

/// The arguments of `sim report`.
#[derive(Args, Debug)]
pub struct Arguments {
    #[command(flatten)]
    one: OneRun,
    /// Where to write the page.
    #[arg(short, long, visible_alias = "out", value_name = "FILE", default_value = "report.html")]
    output: PathBuf,
}

/// Runs the scenario and writes the page, whether or not every rule held.
///
/// # Errors
/// The selected `--world` is not in this build, or the file cannot be read or written.
pub fn run(arguments: &Arguments) -> Result<bool, String> {
    let Arguments { one: one @ OneRun { subject, world, .. }, output } = arguments;
    let (traced, scenario) = (world.traced()?, one.scenario()?);
    let caption = Caption {
        name: subject.to_string(),
        replay: world.replay_command(&one.workloads.arguments(&subject.argument())),
        healed_us: scenario.healed_us(),
    };
    let (outcome, page) = report::report(&scenario, &caption, traced);
    let file = output.display();
    std::fs::write(output, &page).map_err(|error| format!("cannot write {file}: {error}"))?;
    print_line(&format!("{subject}: {}", outcome.verdict));
    print_line(&format!("{file}: {} KiB, for any browser", page.len() >> 10));
    Ok(true)
}
