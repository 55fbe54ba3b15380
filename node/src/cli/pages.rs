//! Shell completions and manual pages, generated from the command line's definition.

use super::{Failure, command};
use clap_complete::Shell;
use server::program::program;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// Print a shell completion script, as in `source <(posthasted completions bash)`.
#[derive(Debug, clap::Args)]
pub(super) struct Completions {
    /// The shell to generate the script for.
    shell: Shell,
}

/// Print the manual page, as in `posthasted man | man -l -`.
#[derive(Debug, clap::Args)]
pub(super) struct Man {
    /// Write the pages of all commands and the completions for all shells into this folder, for packages.
    #[arg(long, value_name = "DIR")]
    folder: Option<PathBuf>,
}

impl Completions {
    pub(super) fn run(self) -> Result<ExitCode, Failure> {
        // Generate into memory: the generator panics on a write error.
        let mut script = Vec::new();
        clap_complete::generate(self.shell, &mut command(), program(), &mut script);
        io::stdout().lock().write_all(&script)?;
        Ok(ExitCode::SUCCESS)
    }
}

impl Man {
    pub(super) fn run(self) -> Result<ExitCode, Failure> {
        if let Some(folder) = self.folder {
            write_pages(&folder)
                .map_err(|error| format!("cannot write to {}: {error}", folder.display()))?;
            say!("manual pages and completions are in {}", folder.display());
            return Ok(ExitCode::SUCCESS);
        }
        let mut page = Vec::new();
        clap_mangen::Man::new(command()).render(&mut page)?;
        io::stdout().lock().write_all(&page)?;
        Ok(ExitCode::SUCCESS)
    }
}

/// Writes a manual page for each command and the completions for each shell into a folder, which is made if need be,
/// under the names that systems expect.
///
/// # Errors
/// The folder or a file cannot be written.
pub fn write_pages(folder: &Path) -> io::Result<()> {
    std::fs::create_dir_all(folder)?;
    clap_mangen::generate_to(command(), folder)?;
    for shell in [Shell::Bash, Shell::Elvish, Shell::Fish, Shell::PowerShell, Shell::Zsh] {
        clap_complete::generate_to(shell, &mut command(), program(), folder)?;
    }
    Ok(())
}
