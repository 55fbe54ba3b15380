//! The part of `start --check` that concerns the secret and the operator's certificates. It writes nothing.

use super::SecretArgs;
use crate::cli::Failure;
use crate::security::{OwnFiles, Secret, SecretError};
use server::program::program;
use server::shell::quoted;
use std::path::Path;
use std::time::UNIX_EPOCH;

/// All errors that would keep a node from starting with these files and this secret.
pub(in crate::cli) fn check(
    data: Option<&Path>,
    given: &SecretArgs,
    files: &OwnFiles,
) -> Vec<String> {
    let checked = [check_certificates(files), check_secret(data, given, files)];
    checked.into_iter().filter_map(|it| Some(it.err()?.to_string())).collect()
}

fn check_certificates(files: &OwnFiles) -> Result<(), Failure> {
    let now = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
    // A node starts even with an expired certificate, so that expiry cannot take down a majority.
    if files.read_and_validate()?.expires_at().is_some_and(|end| end <= now) {
        say!(
            "warning: the certificate in tls_certificate has expired, and HTTPS clients will refuse it"
        );
    }
    Ok(())
}

fn check_secret(data: Option<&Path>, args: &SecretArgs, files: &OwnFiles) -> Result<(), Failure> {
    let given = args.read()?;
    let Some(data) = data.filter(|data| data.join("identity").exists()) else { return Ok(()) };
    let kept = match Secret::all_of(data) {
        // The check may run as a different user from the node's, without permission to read the secret.
        Err(SecretError::Io { .. }) => return Ok(()),
        kept => kept?,
    };
    match given {
        Some(_) if kept.is_empty() => Err(open_with_a_secret(data)),
        Some(_) => args.check_is_stored(data),
        None if kept.is_empty() && *files != OwnFiles::default() => {
            Err(open_with_certificates(data))
        }
        None => Ok(()),
    }
}

pub(in crate::cli) fn open_with_a_secret(data: &Path) -> Failure {
    format!(
        "a secret was given, but the node in {data} belongs to an unsecured cluster; omit the secret, or stop all \
         nodes and run `{program} secure --data {quoted}` for each",
        data = data.display(),
        program = program(),
        quoted = quoted(data),
    )
    .into()
}

pub(in crate::cli) fn open_with_certificates(data: &Path) -> Failure {
    format!(
        "certificates were given, but the node in {data} belongs to an unsecured cluster, which does not use TLS; \
         omit them, or see `{program} secure --help`",
        data = data.display(),
        program = program(),
    )
    .into()
}
