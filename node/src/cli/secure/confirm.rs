//! Asks the node that runs in a directory whether it has loaded its changed secrets.
//!
//! The node may be unable to read the file, and then goes on with the secrets that it had. Next: `watch` for the node's
//! side.

use crate::cli::{Failure, runtime};
use crate::disk::{Directory, DirectoryError};
use crate::security::Secret;
use client::Pass;
use client::tls::TlsError;
use std::path::Path;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};

/// Timeouts for the node to load changed secrets, and to answer one handshake.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(10);
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Whether the directory's node has loaded the changed secrets, as far as is known.
pub(super) enum Confirmation {
    Taken,
    NotRunning,
    /// The node runs, but cannot be queried, for this reason.
    Unknown(String),
}

/// Waits until the node uses the first of `kept`, accepts all of them, and accepts none of `dropped`.
///
/// # Errors
/// The node answers, but still uses other secrets.
pub(super) fn confirm(
    data: &Path,
    kept: &[Secret],
    dropped: &[Secret],
) -> Result<Confirmation, Failure> {
    if !matches!(Directory::open_to_look(data), Err(DirectoryError::Locked { .. })) {
        return Ok(Confirmation::NotRunning);
    }
    runtime()?.block_on(async {
        let until = Instant::now() + RELOAD_TIMEOUT;
        loop {
            match has_reloaded(data, kept, dropped).await {
                Ok(true) => return Ok(Confirmation::Taken),
                Ok(false) | Err(_) if Instant::now() < until => sleep(POLL_INTERVAL).await,
                Ok(false) => return Err(not_reloaded_error(data)),
                Err(why) => return Ok(Confirmation::Unknown(why.to_string())),
            }
        }
    })
}

async fn has_reloaded(data: &Path, kept: &[Secret], dropped: &[Secret]) -> Result<bool, Failure> {
    // The node writes this credentials file for its active secret, with its own address first.
    let written = Pass::read(&data.join("admin.pass"))?;
    let address = written.nodes.first().ok_or("admin.pass contains no node address")?;
    let mut is_so = kept[0].administrator(Vec::new())?.authority() == written.authority();
    for (secrets, is_wanted) in [(kept, true), (dropped, false)] {
        for secret in secrets {
            let accepted = node_accepts_secret(address, secret).await;
            is_so &= accepted.map_err(|error| format!("{address}: {error}"))? == is_wanted;
        }
    }
    Ok(is_so)
}

async fn node_accepts_secret(address: &str, secret: &Secret) -> Result<bool, Failure> {
    let pass = secret.administrator(Vec::new())?;
    let handshake = async { pass.encrypt(TcpStream::connect(address).await?).await };
    match timeout(HANDSHAKE_TIMEOUT, handshake).await? {
        Ok(_) => Ok(true),
        Err(error) if TlsError::of(&error) == TlsError::OtherAuthority => Ok(false),
        Err(error) => Err(error.into()),
    }
}

fn not_reloaded_error(data: &Path) -> Failure {
    format!(
        "{file} was changed, but the running node has not reloaded it after {seconds} s; see its log. Before you \
         continue, make the file readable for the node's user, and restart the node if necessary",
        file = data.join("secret").display(),
        seconds = RELOAD_TIMEOUT.as_secs(),
    )
    .into()
}
