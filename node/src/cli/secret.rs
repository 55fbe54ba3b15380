//! `node secret`: generates the secret for a new cluster that `start` will create. Next: `secure` for a cluster that
//! exists.

use super::Failure;
use super::addresses::parse_dial_address;
use super::secure::SecretArgs;
use crate::security::Secret;
use std::process::ExitCode;

/// Print a new secret for a secured cluster.
///
/// Give it to each initial member at its first start, in POSTHASTE_SECRET or by --secret-file. Whoever has it may do
/// everything.
#[derive(Debug, clap::Args)]
pub(super) struct NewSecret {
    /// Instead, print the administrator's credentials file for the given secret, with these nodes in it.
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',', value_parser = parse_dial_address)]
    admin_pass: Vec<String>,
    #[command(flatten)]
    given: SecretArgs,
}

impl NewSecret {
    pub(super) fn run(self) -> Result<ExitCode, Failure> {
        if self.admin_pass.is_empty() {
            say!("{}", *Secret::mint()?.line());
        } else {
            let secret = self.given.read()?.ok_or("--admin-pass needs the cluster's secret; give --secret-file FILE, or set POSTHASTE_SECRET")?;
            say!("{}", secret.administrator(self.admin_pass)?.to_text().trim_end());
        }
        Ok(ExitCode::SUCCESS)
    }
}
