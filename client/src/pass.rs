//! The pass: one file with a user's credentials for a secured cluster.
//!
//! Owns the file format and the TLS configuration derived from it. Next: `tls` for how the connection is encrypted.

use crate::connection::DialError;
use crate::tls::{self, Wire};
use engine::wire::access::Credentials;
use rustls::client::WantsClientCert;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, ConfigBuilder};
use serde::{Deserialize, Serialize};
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::path::Path;
use std::sync::Arc;
use std::{fmt, io};
use tokio::net::TcpStream;
use zeroize::Zeroizing;

/// A user's credentials, the certificate authority to trust, and the nodes' addresses. Anyone with the file can act as
/// that user.
#[derive(Clone)]
#[non_exhaustive]
pub struct Pass {
    /// Seed addresses, as `host:port`; one that answers is enough.
    pub nodes: Vec<String>,
    /// The user's name.
    pub user: String,
    token: Zeroizing<[u8; 32]>,
    /// A client certificate and its key, in PEM, if they replace the token.
    certificate: Option<(String, Zeroizing<String>)>,
    /// The CA certificate, in PEM.
    authority: String,
    config: Arc<ClientConfig>,
    name: ServerName<'static>,
}

// `ClientConfig` is not marked unwind-safe, but it is never modified here, so a panic cannot leave it inconsistent.
impl UnwindSafe for Pass {}
impl RefUnwindSafe for Pass {}

/// Why a pass (credentials file) could not be loaded.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum PassError {
    /// The file cannot be read.
    #[error("cannot read the credentials file {file}: {error}")]
    Io {
        /// The path of the file.
        file: String,
        /// The operating system's error.
        error: io::Error,
    },
    /// The file is not a valid credentials file.
    #[error("invalid credentials file {file}: {reason}; use an unmodified copy")]
    Form {
        /// The path of the file.
        file: String,
        /// The parse error.
        reason: String,
    },
}

/// The file's TOML format.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct PassFile {
    nodes: Vec<String>,
    user: String,
    #[serde(default, skip_serializing_if = "is_empty")]
    token: Zeroizing<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    certificate: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<Zeroizing<String>>,
    authority: String,
}

fn is_empty(text: &Zeroizing<String>) -> bool {
    text.is_empty()
}

/// A TLS configuration that lacks only the client's authentication.
type TlsConfigBuilder = ConfigBuilder<ClientConfig, WantsClientCert>;

/// Starts a TLS configuration that trusts only this CA certificate, in PEM. Also returns the server name that the
/// cluster's nodes present.
fn tls_config_for_authority(
    authority: &str,
) -> Result<(TlsConfigBuilder, ServerName<'static>), String> {
    let certificate = CertificateDer::from_pem_slice(authority.as_bytes())
        .map_err(|error| format!("`authority` is not a valid certificate: {error}"))?;
    let (roots, name) = tls::trust(certificate)
        .map_err(|error| format!("`authority` is not a CA certificate: {error}"))?;
    Ok((tls::calling().with_root_certificates(roots), name))
}

impl Pass {
    /// Creates credentials that authenticate with a token. `authority` is the CA certificate, in PEM.
    ///
    /// # Errors
    /// `authority` is not a valid CA certificate.
    pub fn new(
        nodes: Vec<String>,
        user: String,
        token: Zeroizing<[u8; 32]>,
        authority: String,
    ) -> Result<Self, String> {
        let (config, name) = tls_config_for_authority(&authority)?;
        let (config, certificate) = (tls::finished(config.with_no_client_auth()), None);
        Ok(Self { nodes, user, token, certificate, authority, config, name })
    }

    /// Replaces the token with a client certificate and its key, both in PEM.
    ///
    /// # Errors
    /// The certificate or the key is invalid, or they do not match.
    pub fn with_certificate(
        self,
        certificate: String,
        key: Zeroizing<String>,
    ) -> Result<Self, String> {
        let chain: Result<Vec<_>, _> =
            CertificateDer::pem_slice_iter(certificate.as_bytes()).collect();
        let chain = chain.map_err(|error| format!("invalid `certificate`: {error}"))?;
        let parsed = PrivateKeyDer::from_pem_slice(key.as_bytes())
            .map_err(|error| format!("invalid `key`: {error}"))?;
        let (config, _) = tls_config_for_authority(&self.authority)?;
        let config = config
            .with_client_auth_cert(chain, parsed)
            .map_err(|error| format!("`certificate` and `key` do not match: {error}"))?;
        let (token, certificate) = (Zeroizing::default(), Some((certificate, key)));
        Ok(Self { token, certificate, config: tls::finished(config), ..self })
    }

    /// Loads a pass from a file.
    ///
    /// # Errors
    /// The file cannot be read, or is not a valid pass.
    pub fn read(file: &Path) -> Result<Self, PassError> {
        let name = || file.display().to_string();
        let bytes = std::fs::read(file).map_err(|error| PassError::Io { file: name(), error })?;
        let bytes = Zeroizing::new(bytes);
        Self::parse(&bytes).map_err(|reason| PassError::Form { file: name(), reason })
    }

    fn parse(bytes: &[u8]) -> Result<Self, String> {
        let text = std::str::from_utf8(bytes).map_err(|_| "the file is not UTF-8".to_owned())?;
        // Keep only the parse error's message: the full error quotes the offending line, which may contain the token.
        let written: PassFile =
            toml::from_str(text).map_err(|error| error.message().trim_end().to_owned())?;
        // Editors on Windows save CRLF line endings.
        let authority = written.authority.replace("\r\n", "\n");
        let PassFile { nodes, user, token: digits, certificate, key, .. } = written;
        let mut token = Zeroizing::new([0; 32]);
        match (certificate, key) {
            (Some(certificate), Some(key)) if digits.is_empty() => {
                let pass = Self::new(nodes, user, token, authority)?;
                return pass.with_certificate(certificate, key);
            }
            (None, None) => {}
            _ => return Err("the file needs either `token`, or `certificate` and `key`".to_owned()),
        }
        hex::decode_to_slice(digits.as_bytes(), &mut *token)
            .map_err(|_| "`token` must have 64 hexadecimal digits".to_owned())?;
        Self::new(nodes, user, token, authority)
    }

    /// Serialises the pass in its file format.
    ///
    /// # Panics
    /// Never: every field can be serialised.
    #[must_use]
    pub fn to_text(&self) -> Zeroizing<String> {
        let written = PassFile {
            nodes: self.nodes.clone(),
            user: self.user.clone(),
            token: self.token(),
            certificate: self.certificate.as_ref().map(|(certificate, _)| certificate.clone()),
            key: self.certificate.as_ref().map(|(_, key)| key.clone()),
            authority: self.authority.clone(),
        };
        let text =
            toml::to_string(&written).expect("strings and lists of strings serialise as TOML");
        Zeroizing::new(format!("# Whoever has this file is the user that it names.\n{text}"))
    }

    /// A copy of this pass with the same credentials, but new node addresses and a new CA certificate.
    ///
    /// # Errors
    /// `authority` is not a valid CA certificate.
    pub fn renewed(&self, nodes: Vec<String>, authority: String) -> Result<Self, String> {
        let pass = Self::new(nodes, self.user.clone(), self.token.clone(), authority)?;
        match self.certificate.clone() {
            Some((certificate, key)) => pass.with_certificate(certificate, key),
            None => Ok(pass),
        }
    }

    /// The user's token in hexadecimal, for other programs that authenticate with it. Empty if the pass has a
    /// certificate instead.
    #[must_use]
    pub fn token(&self) -> Zeroizing<String> {
        match self.certificate {
            Some(_) => Zeroizing::default(),
            None => Zeroizing::new(hex::encode(*self.token)),
        }
    }

    /// The cluster's CA certificate, in PEM.
    #[must_use]
    pub fn authority(&self) -> &str {
        &self.authority
    }

    /// Performs the TLS handshake on a connection to any port of a node in this pass's cluster.
    #[doc(hidden)]
    pub async fn encrypt(&self, stream: TcpStream) -> io::Result<Wire> {
        Wire::connect(self.config.clone(), self.name.clone(), stream).await
    }

    pub(crate) fn credentials(&self) -> Credentials {
        Credentials { user: self.user.clone(), token: *self.token }
    }

    /// Performs the TLS handshake with a node of the cluster that these credentials are for.
    pub(crate) async fn tls_handshake(
        &self,
        address: &str,
        stream: TcpStream,
    ) -> Result<Wire, DialError> {
        self.encrypt(stream).await.map_err(|error| match tls::TlsError::of(&error) {
            tls::TlsError::NoTls => DialError::permanent(format!(
                "{address} does not use TLS, which credentials require; check the address, or omit the credentials \
                 if that cluster is unsecured"
            )).caused_by(tls::HandshakeFailure::NoTls),
            tls::TlsError::OtherAuthority => DialError::denial(format!(
                "the credentials do not match the cluster at {address}, or its secret was rotated; check the \
                 address, or get a new credentials file"
            )).caused_by(tls::HandshakeFailure::OtherSecret),
            tls::TlsError::Other => format!("TLS handshake failed: {error}").into(),
        })
    }
}

impl fmt::Debug for Pass {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pass")
            .field("nodes", &self.nodes)
            .field("user", &self.user)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may fail")]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// An example credentials file, generated by a node.
    const PASS: &str = include_str!("pass_example.toml");

    #[test]
    fn a_pass_is_what_it_was_however_it_was_saved() {
        let pass = Pass::parse(PASS.as_bytes()).unwrap();
        assert_eq!((pass.user.as_str(), pass.nodes.len()), ("shop", 3));
        for text in [
            pass.to_text().to_string(),
            format!("\u{feff}{PASS}"),
            PASS.replace('\n', "\r\n"),
            format!("\n\n{}\n\n", PASS.trim()),
        ] {
            assert_eq!(*Pass::parse(text.as_bytes()).unwrap().to_text(), *pass.to_text());
        }
        assert!(!format!("{pass:?}").contains(&*pass.token()));
    }

    #[test]
    fn a_client_may_be_used_after_a_panic_that_was_caught() {
        fn may_be_used<T: UnwindSafe + RefUnwindSafe + Send + Sync>() {}
        may_be_used::<crate::Client>();
        may_be_used::<crate::Reader>();
    }

    #[test]
    fn what_is_wrong_with_a_pass_is_said_without_its_token() {
        let token = Pass::parse(PASS.as_bytes()).unwrap().token();
        for (from, to, what) in [
            (&token[..], &token[2..], "`token` must have 64 hexadecimal digits"),
            ("token = ", "tokne = ", "unknown field `tokne`"),
            ("BEGIN CERTIFICATE", "BEGIN KEY", "`authority` is not a valid certificate"),
            ("\"shop\"", "shop", ""),
        ] {
            let error = Pass::parse(PASS.replace(from, to).as_bytes()).unwrap_err();
            assert!(error.contains(what) && !error.contains(&token[2..]), "{error}");
        }
    }

    proptest! {
        #[test]
        fn any_bytes_are_a_pass_or_none(at in 0..PASS.len(), len in 0_usize..40, bytes: Vec<u8>) {
            let end = (at + len).min(PASS.len());
            let text = [&PASS.as_bytes()[..at], &bytes, &PASS.as_bytes()[end..]].concat();
            if let Ok(pass) = Pass::parse(&text) {
                prop_assert!(Pass::parse(pass.to_text().as_bytes()).is_ok());
            }
        }
    }
}
