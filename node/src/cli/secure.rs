//! `node secure`, and how all other commands are given a cluster's secret.
//!
//! Next: `replace` for rotating the secret, `watch` for reloading it, `security` for what is derived from it.

mod check;
mod confirm;
mod replace;
mod watch;

use super::{BOLD_STYLE, Failure, data};
use crate::security::{Secret, SecretError, Security};
use crate::settings::MergedSettings;
pub(super) use check::{check, open_with_a_secret, open_with_certificates};
use engine::storage::Identity;
use replace::{NEW_SECRET_COMMENT, OLD_SECRET_COMMENT, RotationStep};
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

    /// Stores the given secrets in a directory that holds no node yet. A second one is part of a rotation in progress.
    pub(super) fn store_secret(&self, data: &Path) -> Result<(), Failure> {
        let Some((secrets, note)) = self.read_with_note()? else { return Ok(()) };
        Ok(Secret::keep_all(&secrets, note, data)?)
    }

    /// Fails if the directory's `admin.pass` is from none of the given secrets, which would cut the node off.
    pub(super) fn check_is_the_lost_one(&self, data: &Path) -> Result<(), Failure> {
        let file = data.join("admin.pass");
        let Ok(written) = client::Pass::read(&file) else { return Ok(()) };
        for given in self.read_all()? {
            if given.administrator(written.nodes.clone())?.token() == written.token() {
                return Ok(());
            }
        }
        let file = quoted(file);
        Err(format!(
            "the given secret is not the one that this node had; if no copy of that is left, remove {file} to use a new one"
        )
        .into())
    }

    /// Fails if secrets are given, and the directory has none of them.
    pub(super) fn check_is_stored(&self, data: &Path) -> Result<(), Failure> {
        let (given, stored) = (self.read_all()?, Secret::all_of(data)?);
        if given.is_empty() || given.iter().any(|given| stored.iter().any(|it| it.is(given))) {
            return Ok(());
        }
        Err(SecretError::Other { file: data.join("secret").display().to_string() }.into())
    }

    fn read_all(&self) -> Result<Vec<Secret>, Failure> {
        Ok(self.read_with_note()?.map(|(secrets, _)| secrets).unwrap_or_default())
    }

    /// The given secrets, and the comment that says how far their rotation is.
    fn read_with_note(&self) -> Result<Option<(Vec<Secret>, &'static str)>, Failure> {
        let (source, text) = match (&self.secret_file, variable(SECRET_ENV_VAR)) {
            (Some(file), _) => {
                let shown = file.display().to_string();
                let text =
                    std::fs::read(file).map_err(|error| format!("cannot read {shown}: {error}"))?;
                (shown, Zeroizing::new(text))
            }
            (None, Some(text)) => (SECRET_ENV_VAR.to_owned(), Zeroizing::new(text.into_bytes())),
            (None, None) if std::env::var_os(SECRET_ENV_VAR).is_some() => {
                return Err(format!(
                    "{SECRET_ENV_VAR} is set, but empty; give it the cluster's secret, or unset it"
                )
                .into());
            }
            (None, None) => return Ok(None),
        };
        let secrets = Secret::all_in(&text).map_err(|error| format!("{source}: {error}"))?;
        let is_switched = String::from_utf8_lossy(&text).contains(OLD_SECRET_COMMENT);
        Ok(Some((secrets, if is_switched { OLD_SECRET_COMMENT } else { NEW_SECRET_COMMENT })))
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
            let mut given = self.given.read_all()?;
            // In a container, the environment has the secret with which the node was started.
            if self.given.secret_file.is_none()
                && let Some(active) = Secret::of(&self.data)?
            {
                given.retain(|it| !it.is(&active));
            }
            return step.run_rotation_step(&self.data, given);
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
