//! `node secret`: generates the secret for a new cluster that `start` will create. Next: `secure` for a cluster that
//! exists.

use super::Failure;
use super::addresses::DialAddress;
use super::secure::SecretArgs;
use crate::security::Secret;
use server::addresses::List;
use std::process::ExitCode;

/// Print a new secret for a secured cluster.
///
/// Give it to each initial member at its first start, in POSTHASTE_SECRET or by --secret-file. Whoever has it may do
/// everything.
#[derive(Debug, clap::Args)]
pub(super) struct NewSecret {
    /// Instead, print the administrator's credentials file for the given secret, with these nodes in it.
    #[arg(long, value_name = "HOST:PORT")]
    admin_pass: Vec<List<DialAddress>>,
    #[command(flatten)]
    given: SecretArgs,
}

impl NewSecret {
    pub(super) fn run(self) -> Result<ExitCode, Failure> {
        if self.admin_pass.is_empty() {
            say!("{}", *Secret::mint()?.line());
        } else {
            let secret = self.given.read()?.ok_or("--admin-pass needs the cluster's secret; give --secret-file FILE, or set POSTHASTE_SECRET")?;
            say!(
                "{}",
                secret.administrator(DialAddress::all(self.admin_pass))?.to_text().trim_end()
            );
        }
        Ok(ExitCode::SUCCESS)
    }
}
