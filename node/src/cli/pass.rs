//! `node pass`: issues a credentials file (pass) with a client certificate.
//!
//! Next: `posthaste user add` for passes with a token.

use super::{Failure, runtime};
use crate::security::Secret;
use client::{Client, Options, Pass};
use server::program::program;
use server::shell::quoted;
use std::fs::OpenOptions;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;
use std::process::ExitCode;

/// Create a credentials file with a client certificate instead of a token.
///
/// For programs and proxies that identify users by certificate. Run it on a node's machine while the cluster is up. The
/// certificate is revoked together with the user's current token, by `posthaste user renew`, and with the secret.
#[derive(Debug, clap::Args)]
pub(super) struct IssueCertificateCredentials {
    /// The node's data directory.
    #[arg(long, value_name = "DIR")]
    data: PathBuf,
    /// The user, as created by `posthaste user add`.
    #[arg(long, value_name = "NAME")]
    user: String,
    /// Credentials file to create; must not exist yet [default: NAME.pass].
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
}

impl IssueCertificateCredentials {
    pub(super) fn run(self) -> Result<ExitCode, Failure> {
        let (data, name) = (self.data.display(), &self.user);
        let secret = Secret::of(&self.data)?.ok_or_else(|| {
            format!(
                "the node in {data} belongs to an unsecured cluster, which has no users: see `{} secure --help`",
                program()
            )
        })?;
        let admin = Pass::read(&self.data.join("admin.pass"))?;
        let nodes = admin.nodes.clone();
        let users = runtime()?.block_on(async {
            let client = Client::connect_as(admin, Options::default()).await?;
            Ok::<_, Failure>(client.admin().users().await?)
        })?;
        let user = users.iter().find(|user| user.name == *name).ok_or_else(|| {
            format!("there is no user `{name}`; create it with `posthaste user add {name}`")
        })?;
        let text = secret.certify(user, nodes)?.to_text();
        let path = self.out.unwrap_or_else(|| format!("{name}.pass").into());
        let refused =
            |error| format!("cannot write the credentials to {}: {error}", path.display());
        let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&path);
        file.and_then(|mut file| {
            file.write_all(text.as_bytes())?;
            file.sync_all()
        })
        .map_err(refused)?;
        let file = quoted(&path);
        say!(
            "The credentials of `{name}` are in {file}; anyone with that file can act as this user."
        );
        Ok(ExitCode::SUCCESS)
    }
}
