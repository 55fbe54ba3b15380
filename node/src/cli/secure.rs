//! `node secure`, and how all other commands are given a cluster's secret.
//!
//! Next: `replace` for rotating the secret, `watch` for reloading it, `security` for what is derived from it.

mod check;
mod confirm;
mod replace;
mod watch;

use super::{BOLD_STYLE, Failure, data};
use crate::security::{Secret, Security};
use crate::settings::MergedSettings;
pub(super) use check::{check, open_with_a_secret, open_with_certificates};
use engine::storage::Identity;
use replace::RotationStep;
use server::bootstrap::{load_security, node_addresses};
use server::program::program;
use server::shell::{quoted, variable};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
pub(super) use watch::watch;
use zeroize::Zeroizing;

/// The environment variable that holds a secret.
pub(super) const SECRET_ENV_VAR: &str = "POSTHASTE_SECRET";

/// An existing secret, from a file or the environment.
#[derive(Clone, Debug, Default, clap::Args)]
pub(super) struct SecretArgs {
    /// File with the secret of a secured cluster; or set POSTHASTE_SECRET.
    #[arg(long, value_name = "FILE")]
    secret_file: Option<PathBuf>,
}

impl SecretArgs {
    /// Takes the settings file's `secret_file`, unless the flag or the environment gives a secret.
    pub(super) fn or_configured(&self, settings: &MergedSettings) -> Self {
        let configured =
            || settings.startup.secret_file.clone().filter(|_| variable(SECRET_ENV_VAR).is_none());
        Self { secret_file: self.secret_file.clone().or_else(configured) }
    }

    pub(super) fn read(&self) -> Result<Option<Secret>, Failure> {
        Ok(self.read_all()?.into_iter().next())
    }

    /// Stores the secret, if one is given, in a new directory.
    pub(super) fn store_secret(&self, data: &Path) -> Result<(), Failure> {
        Ok(self.read()?.map_or(Ok(()), |secret| secret.keep(data))?)
    }

    fn read_all(&self) -> Result<Vec<Secret>, Failure> {
        let Some(file) = &self.secret_file else {
            let Some(text) = variable(SECRET_ENV_VAR) else { return Ok(Vec::new()) };
            let secrets = Secret::all_in(text.as_bytes());
            return Ok(secrets.map_err(|error| format!("{SECRET_ENV_VAR}: {error}"))?);
        };
        let shown = file.display();
        let text = std::fs::read(file).map_err(|error| format!("cannot read {shown}: {error}"))?;
        let secrets = Secret::all_in(&Zeroizing::new(text));
        Ok(secrets.map_err(|error| format!("{shown}: {error}"))?)
    }
}

/// Enable TLS and authentication on an existing cluster.
///
/// All its nodes must be stopped. Run this once for each: first without a secret, then with the one that it prints.
/// After the restart, all traffic is encrypted and clients need a credentials file; the administrator's is admin.pass
/// in the data directory.
///
/// To avoid downtime, stop one node at a time, run this with --gradually, and start the node again. Once all nodes have
/// the secret and all clients have credentials, `posthaste security require` rejects unauthenticated callers.
///
/// With --replace the secret is rotated while the nodes run: do each step on all nodes before the next.
#[derive(Debug, clap::Args)]
pub(super) struct SecureArgs {
    /// The node's data directory.
    #[arg(long, value_name = "DIR")]
    data: PathBuf,
    /// Also admit nodes without the secret and clients without credentials, until this is run again without the flag.
    #[arg(long)]
    gradually: bool,
    /// Rotate the cluster's secret, step by step.
    #[arg(long, value_name = "STEP", conflicts_with = "gradually")]
    replace: Option<RotationStep>,
    #[command(flatten)]
    given: SecretArgs,
}

impl SecureArgs {
    pub(super) fn run(self) -> Result<ExitCode, Failure> {
        if let Some(step) = self.replace {
            return step.run_rotation_step(&self.data, self.given.read_all()?);
        }
        let (_locked, identity) = data::open(&self.data)?;
        let data = self.data.display();
        let known = self.given.read()?.or(Secret::of(&self.data)?);
        let secret = known.map_or_else(Secret::mint, Ok)?;
        // Store the `--gradually` flag before the secret: after a crash in between, the node must not lock out its
        // peers.
        Secret::set_gradual(&self.data, self.gradually)?;
        secret.keep(&self.data)?;
        set_up_security(&self.data, &identity)?;
        say!("Node {} in {data} is now secured.\n", identity.node);
        say!("Then the others, each on its machine:\n");
        let gradually = if self.gradually { " --gradually" } else { "" };
        say!("  {SECRET_ENV_VAR}={} {} secure --data DIR{gradually}\n", *secret.line(), program());
        print_credentials_file_hint(&self.data);
        Ok(ExitCode::SUCCESS)
    }
}

/// Derives a node's keys from the secrets in its directory, and writes the administrator's credentials file there.
pub(super) fn set_up_security(data: &Path, identity: &Identity) -> Result<Security, Failure> {
    load_security(data, identity)?.ok_or_else(|| format!("{} has no secret", data.display()).into())
}

/// Prints how to use the administrator's credentials file.
pub(super) fn print_credentials_file_hint(data: &Path) {
    let pass = quoted(data.join("admin.pass"));
    say!(
        "{BOLD_STYLE}The secret and this credentials file grant full access:{BOLD_STYLE:#}\n\n  export \
         POSTHASTE_PASS={pass}\n"
    );
}
