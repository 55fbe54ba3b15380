//! Shell completions, manual pages and the version.
//!
//! All are generated from the command line's definition, so they cannot be out of date. Packagers write them to a
//! folder with `posthaste man --folder DIR`.

use super::output::Printer;
use super::{Cli, Outcome};
use clap::{Args, CommandFactory};
use clap_complete::Shell;
use serde_json::json;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

const NAME: &str = "posthaste";
const VERSION: &str = env!("CARGO_PKG_VERSION");

#[derive(Args, Debug)]
pub(super) struct CompletionsArgs {
    /// Shell to generate completions for
    shell: Shell,
}

#[derive(Args, Debug)]
pub(super) struct ManArgs {
    /// Write the pages of all commands and the completions for all shells into this folder, for packages
    #[arg(long, value_name = "DIR")]
    folder: Option<PathBuf>,
}

pub(super) fn completions(args: &CompletionsArgs) -> Outcome {
    // Generated in memory: the generator panics on a write error.
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut Cli::command(), NAME, &mut script);
    Ok(io::stdout().lock().write_all(&script)?)
}

pub(super) fn man(args: &ManArgs, printer: Printer) -> Outcome {
    let Some(folder) = &args.folder else {
        let mut page = Vec::new();
        clap_mangen::Man::new(Cli::command()).render(&mut page)?;
        return Ok(io::stdout().lock().write_all(&page)?);
    };
    write_pages(folder)?;
    let shown = folder.display().to_string();
    Ok(printer.print_result(
        &json!({"folder": shown}),
        &format!("manual pages and completions are in {shown}"),
    )?)
}

/// Writes a manual page for each command and the completions for each shell, under the names that systems expect.
fn write_pages(folder: &Path) -> io::Result<()> {
    std::fs::create_dir_all(folder)?;
    clap_mangen::generate_to(Cli::command(), folder)?;
    for shell in [Shell::Bash, Shell::Elvish, Shell::Fish, Shell::PowerShell, Shell::Zsh] {
        clap_complete::generate_to(shell, &mut Cli::command(), NAME, folder)?;
    }
    Ok(())
}

pub(super) fn version(printer: Printer) -> Outcome {
    let value = json!({"name": NAME, "version": VERSION});
    Ok(printer.print_result(&value, &format!("{NAME} {VERSION}"))?)
}
