//! Refuses to run a node that would be open by accident: beyond loopback without a secret, or without the secret that
//! its directory had. Next: `server::exposure` and `server::disk::secured` for the rules.

use super::secure::{SECRET_ENV_VAR, SecretArgs};
use crate::settings::MergedSettings;
use server::disk::secured::{check_has_secret, was_secured};
use server::exposure::check_is_loopback;
use server::program::program;
use server::shell::quoted;
use std::path::{Path, PathBuf};

/// What a node's settings and directory say about who may reach it.
pub(super) struct Closure {
    data: Option<PathBuf>,
    is_secret_given: bool,
    /// Whether it has a secret, or `--insecure`.
    may_leave_loopback: bool,
    listen: Option<String>,
    other_listeners: Vec<String>,
}

impl Closure {
    pub(super) fn of(all: &MergedSettings, secret: &SecretArgs) -> Self {
        // An unusable secret is an error of its own.
        let is_secret_given = !matches!(secret.read(), Ok(None));
        let data = all.settings.data.clone();
        let is_secured = is_secret_given || data.as_deref().is_some_and(was_secured);
        Self {
            data,
            is_secret_given,
            may_leave_loopback: is_secured || all.security.insecure == Some(true),
            listen: all.settings.listen.clone(),
            other_listeners: all.http.sqs.iter().chain(&all.settings.metrics).cloned().collect(),
        }
    }

    /// `address` is the node's own, if that is known yet; it listens there by default.
    pub(super) fn check(&self, address: Option<&str>) -> Result<(), String> {
        if let Some(data) = self.data.as_deref().filter(|_| !self.is_secret_given) {
            check_secret_is_kept(data)?;
        }
        if self.may_leave_loopback {
            return Ok(());
        }
        let others = self.other_listeners.iter().map(String::as_str);
        let mut all = self.listen.as_deref().or(address).into_iter().chain(others);
        all.try_for_each(check_is_loopback).map_err(|exposed| {
            let data = self.data.as_deref().map_or("DIR".to_owned(), quoted);
            format!(
                "{exposed}. For a new cluster, give each node the output of `{program} secret` in {SECRET_ENV_VAR}; for \
                 an existing one, run `{program} secure --data {data}`. On a trusted network, give --insecure or \
                 POSTHASTE_INSECURE=true instead",
                program = program(),
            )
        })
    }
}

/// Fails if the directory was secured and has lost its secret.
pub(super) fn check_secret_is_kept(data: &Path) -> Result<(), String> {
    check_has_secret(data).map_err(|lost| {
        format!(
            "{lost}; give the secret by --secret-file FILE or {SECRET_ENV_VAR}. Every other member has that file; if \
             no copy is left, `{} secret` prints a new one, and all credentials must be renewed",
            program()
        )
    })
}
