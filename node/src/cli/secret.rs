//! `node secret`: generates the secret for a new cluster that `start` will create. Next: `secure` for a cluster that
//! exists.

use super::Failure;
use crate::security::Secret;
use std::process::ExitCode;

/// Print a new secret for a secured cluster.
///
/// Give it to each initial member at its first start, in POSTHASTE_SECRET or by --secret-file. Whoever has it may do
/// everything.
#[derive(Debug, clap::Args)]
pub(super) struct NewSecret {}

impl NewSecret {
    pub(super) fn run(self) -> Result<ExitCode, Failure> {
        say!("{}", *Secret::mint()?.line());
        Ok(ExitCode::SUCCESS)
    }
}
