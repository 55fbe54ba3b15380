//! Reloads changed secrets and renewed certificates while the node runs.
//!
//! If a file is invalid, the node logs an error and keeps its previous keys.

use super::node_addresses;
use crate::cli::Failure;
use crate::security::{OperatorCertificates, OwnFiles, Secret, Security};
use engine::storage::Identity;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// How often the files are polled.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const DAY_SECONDS: u64 = 86_400;
/// A warning is logged daily from this many days before a certificate expires; closer to expiry it becomes an error.
const EXPIRY_WARNING_DAYS: u64 = 30;
const EXPIRY_ERROR_DAYS: u64 = 7;

struct Watcher {
    data: PathBuf,
    nodes: Vec<String>,
    files: OwnFiles,
    security: Security,
    secrets: Vec<Secret>,
    own: OperatorCertificates,
    /// The last seen contents of the secret file and of the operator's TLS certificate and key files.
    seen: (Option<Vec<u8>>, [Option<Vec<u8>>; 3]),
    /// The day of the last expiry warning, counted from 1970.
    told_on: u64,
}

/// The contents of the operator's TLS certificate and key files, for detecting changes.
fn contents(files: &OwnFiles) -> [Option<Vec<u8>>; 3] {
    [&files.certificate, &files.key, &files.clients_authority]
        .map(|file| std::fs::read(file.as_ref()?).ok())
}

/// Loads these files, and starts a thread that reloads them and the directory's secrets on change.
pub(in crate::cli) fn watch(
    data: &Path,
    identity: &Identity,
    security: &Security,
    files: OwnFiles,
) -> Result<(), Failure> {
    let seen = (std::fs::read(data.join("secret")).ok(), contents(&files));
    let (own, secrets) = (files.read_and_validate()?, Secret::all_of(data)?);
    if files != OwnFiles::default() {
        security.replace(&secrets, &own)?;
    }
    let (data, nodes, security) = (data.to_owned(), node_addresses(identity), security.clone());
    let mut watcher = Watcher { data, nodes, files, security, secrets, own, seen, told_on: 0 };
    let look = move || loop {
        watcher.reload_if_changed();
        thread::sleep(POLL_INTERVAL);
    };
    // The thread ends with the process. If it cannot start, changes take effect at the next start.
    let _ = thread::Builder::new().name("secrets".to_owned()).spawn(look);
    Ok(())
}

impl Watcher {
    fn reload_if_changed(&mut self) {
        let now = (std::fs::read(self.data.join("secret")).ok(), contents(&self.files));
        let before = std::mem::replace(&mut self.seen, now);
        if before.0 != self.seen.0 {
            match self.reload_secrets() {
                Ok(()) => tracing::info!(
                    target: "audit",
                    "the secrets of this node have changed; the active one has the fingerprint {}",
                    self.security.fingerprint()
                ),
                Err(error) => {
                    tracing::error!(
                        "cannot reload the secrets, so the previous ones stay in use: {error}"
                    )
                }
            }
        }
        if before.1 != self.seen.1 {
            match self.reload_certificates() {
                Ok(()) => {
                    tracing::info!(target: "audit", "reloaded the TLS certificates")
                }
                Err(error) => {
                    tracing::error!(
                        "cannot reload the TLS certificates, so the previous ones stay in use: {error}"
                    )
                }
            }
        }
        self.warn_of_expiry();
    }

    fn reload_secrets(&mut self) -> Result<(), Failure> {
        let secrets = Secret::all_of(&self.data)?;
        self.security.replace(&secrets, &self.own)?;
        self.secrets = secrets;
        let first = self.secrets.first();
        Ok(first.map_or(Ok(()), |first| first.keep_pass(&self.data, self.nodes.clone()))?)
    }

    fn reload_certificates(&mut self) -> Result<(), Failure> {
        let own = self.files.read_and_validate()?;
        self.security.replace(&self.secrets, &own)?;
        self.own = own;
        self.told_on = 0;
        Ok(())
    }

    /// Warns once a day if the certificate expires soon.
    fn warn_of_expiry(&mut self) {
        let Some(end) = self.security.certificate_ends_at() else { return };
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        let days = end.saturating_sub(now) / DAY_SECONDS;
        if days >= EXPIRY_WARNING_DAYS || self.told_on == now / DAY_SECONDS {
            return;
        }
        self.told_on = now / DAY_SECONDS;
        let remedy = "install a new certificate at the paths in tls_certificate and tls_key";
        let when =
            if end <= now { "has expired".to_owned() } else { format!("expires in {days} days") };
        let told = format!("the HTTPS certificate {when}: {remedy}");
        if days < EXPIRY_ERROR_DAYS { tracing::error!("{told}") } else { tracing::warn!("{told}") }
    }
}
