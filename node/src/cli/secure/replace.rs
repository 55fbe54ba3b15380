//! `node secure --replace`: rotates a cluster's secret while its nodes run.
//!
//! Every node trusts every other throughout: first all learn the new secret, then all use it, then all forget the old
//! one. Owns the steps. Next: `watch` for how a running node notices them, `confirm` for how that is checked.

use super::confirm::{Confirmation, confirm};
use crate::cli::{BOLD_STYLE, Failure};
use crate::security::Secret;
use server::program::program;
use std::path::Path;
use std::process::ExitCode;

/// Comments that mark the inactive secret in the file.
pub(super) const NEW_SECRET_COMMENT: &str = "is used after `--replace switch`";
pub(super) const OLD_SECRET_COMMENT: &str = "is accepted until `--replace end`";

/// A step of the rotation.
#[derive(Clone, Copy, Debug, clap::ValueEnum)]
pub(super) enum RotationStep {
    /// Trust a new secret besides the active one.
    Begin,
    /// Use the new secret, and still trust the old one.
    Switch,
    /// Delete the old secret. Credentials issued with it no longer work, and open connections are closed.
    End,
}

impl RotationStep {
    pub(super) fn run_rotation_step(
        self,
        data: &Path,
        given: Vec<Secret>,
    ) -> Result<ExitCode, Failure> {
        let mut secrets = Secret::all_of(data)?;
        let is_switched = secrets.len() > 1 && Secret::has_note(OLD_SECRET_COMMENT, data);
        let missing = match self {
            _ if secrets.is_empty() => {
                Some("the node has no secret yet, so run this without --replace")
            }
            Self::Switch | Self::End if secrets.len() == 1 => Some("run `--replace begin` first"),
            Self::End if !is_switched => Some("run `--replace switch` first"),
            Self::Begin | Self::Switch | Self::End => None,
        };
        if let Some(missing) = missing {
            return Err(format!(
                "the node in {} is not ready for this step: {missing}",
                data.display()
            )
            .into());
        }
        let mut dropped = Vec::new();
        // Repeating `begin` or `switch` changes nothing.
        match self {
            Self::Begin if secrets.len() == 1 => {
                // In a file copied from another node, the new secret is the last.
                let new = given.into_iter().next_back().map_or_else(Secret::mint, Ok)?;
                if secrets[0].is(&new) {
                    return Err(
                        "this is the secret that the node has already; give the new one".into()
                    );
                }
                secrets.push(new);
                Secret::keep_all(&secrets, NEW_SECRET_COMMENT, data)?;
            }
            Self::Switch if !is_switched => {
                secrets.swap(0, 1);
                Secret::keep_all(&secrets, OLD_SECRET_COMMENT, data)?;
            }
            Self::End => {
                dropped = secrets.split_off(1);
                Secret::keep_all(&secrets, "", data)?;
            }
            Self::Begin | Self::Switch => {}
        }
        self.print_outcome(&secrets, &confirm(data, &secrets, &dropped)?);
        Ok(ExitCode::SUCCESS)
    }

    fn print_outcome(self, secrets: &[Secret], confirmation: &Confirmation) {
        let program = program();
        let say_done = |done: &str| match confirmation {
            Confirmation::Taken => say!("{done}"),
            Confirmation::NotRunning => {
                say!("{done} The node is not running; this takes effect at its next start.")
            }
            Confirmation::Unknown(why) => say!(
                "{BOLD_STYLE}The file is changed, but the running node has not confirmed that{BOLD_STYLE:#} ({why}). Before you go \
                 on, look in its log for \"the secrets of this node have changed\"."
            ),
        };
        let next = match self {
            Self::Begin => {
                let line = secrets[secrets.len() - 1].line();
                say_done("The node knows the new secret.");
                say!("Add it on each of the other nodes:\n");
                say!("  POSTHASTE_SECRET={} {program} secure --replace begin --data DIR\n", *line);
                say!(
                    "Once all know it, give HTTPS clients what `posthaste pass authority` prints then.\n"
                );
                "switch"
            }
            Self::Switch => {
                say_done("The node uses the new secret.");
                say!("Do the same on the others.\n");
                say!(
                    "Then update each existing credentials file: `posthaste --pass FILE pass update`, and restart the \
                     programs that use it.\n"
                );
                "end"
            }
            Self::End => {
                say_done("This node no longer accepts the old secret.");
                return;
            }
        };
        say!("Then, on each:\n");
        say!("  {program} secure --replace {next} --data DIR");
    }
}
