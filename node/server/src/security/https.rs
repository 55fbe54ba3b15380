//! TLS for HTTP clients, which unlike nodes and native clients are third-party software.
//!
//! Owns their versions and algorithms, and which certificate each client gets. Next: `authority` for the chains,
//! `resumption` for sessions.

use super::authority::{Authority, CertificateSubject, Root, generate_key_pair};
use super::own::OperatorCertificates;
use super::resumption::Sessions;
use super::secret::{Secret, SecretError};
use super::tls_error;
use crate::log;
use ring::digest::{SHA256, digest};
use rustls::crypto::CryptoProvider;
use rustls::crypto::ring::{ALL_CIPHER_SUITES, kx_group};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{ClientHello, WebPkiClientVerifier};
use rustls::{ServerConfig, SignatureScheme};
use std::sync::{Arc, Once};

/// The configurations of a node's HTTP listeners.
pub(super) struct Https {
    /// The TLS configurations for each cluster secret; the active secret comes first.
    issued: Vec<SecretTlsConfigs>,
    /// The configuration with the operator-supplied certificate.
    own: Option<Arc<ServerConfig>>,
    /// The root certificate derived from each cluster secret, in PEM.
    pub(super) roots: String,
    pub(super) sessions: Sessions,
    logged: Once,
}

struct SecretTlsConfigs {
    /// The server name (SNI) that a client requests if it uses a credentials file.
    name: String,
    /// The configuration whose chain is valid both for callers that trust the root and for those that trust only the
    /// authority in their credentials file.
    by_authority: Arc<ServerConfig>,
    /// The configuration whose whole chain is P-256, for callers without Ed25519.
    by_root: Arc<ServerConfig>,
    /// The SHA-256 of the certificate in `by_root`, as browsers show it.
    by_root_digest: String,
}

/// The crypto provider for HTTPS: the algorithms of `client::tls`, plus those that proxies and older runtimes need. A
/// simulation keeps its fake algorithms.
pub(super) fn provider() -> Arc<CryptoProvider> {
    let native = client::tls::provider();
    if cfg!(feature = "sim") {
        return native;
    }
    Arc::new(CryptoProvider {
        cipher_suites: ALL_CIPHER_SUITES.to_vec(),
        kx_groups: vec![kx_group::X25519, kx_group::SECP256R1, kx_group::SECP384R1],
        ..CryptoProvider::clone(&native)
    })
}

impl Https {
    /// Issues certificates for `hosts`. `clients` verifies client certificates.
    pub(super) fn new<'a>(
        authorities: impl Iterator<Item = (&'a Secret, &'a Authority)>,
        hosts: &[String],
        own: &OperatorCertificates,
        clients: &Arc<dyn ClientCertVerifier>,
    ) -> Result<Self, SecretError> {
        let sessions = Sessions::new().map_err(tls_error)?;
        let serve = |clients: &Arc<dyn ClientCertVerifier>,
                     chain: Vec<CertificateDer<'static>>,
                     key: &PrivateKeyDer<'static>| {
            let mut config = ServerConfig::builder_with_provider(provider())
                .with_safe_default_protocol_versions()
                .map_err(tls_error)?
                .with_client_cert_verifier(clients.clone())
                .with_single_cert(chain, key.clone_key())
                .map_err(tls_error)?;
            sessions.attach(&mut config);
            Ok::<_, SecretError>(Arc::new(config))
        };
        // Request no client certificate: a client without Ed25519 cannot use one that the cluster issued, and some
        // browsers prompt the user when asked for one.
        let nobody = WebPkiClientVerifier::no_client_auth();
        let operators = if own.clients.is_empty() { &nobody } else { clients };
        let (mut issued, mut roots) = (Vec::new(), String::new());
        for (secret, authority) in authorities {
            let root = Root::for_authority(authority, secret).map_err(tls_error)?;
            let name = format!("{}.posthaste", authority.fingerprint());
            let (holder, names) =
                (CertificateSubject::HttpListener, [hosts, std::slice::from_ref(&name)].concat());
            let key = generate_key_pair(holder, secret, "key for HTTP").map_err(tls_error)?;
            let chain = vec![
                authority.issue(holder, names.clone(), &key).map_err(tls_error)?.into(),
                root.cross_sign(authority).map_err(tls_error)?.into(),
            ];
            let direct = root.issue(holder, names, &key).map_err(tls_error)?;
            let key = PrivatePkcs8KeyDer::from(key.serialize_der()).into();
            issued.push(SecretTlsConfigs {
                name,
                by_root_digest: hex::encode(digest(&SHA256, direct.der())),
                by_authority: serve(clients, chain, &key)?,
                by_root: serve(operators, vec![direct.into()], &key)?,
            });
            roots.push_str(&root.to_pem());
        }
        let own = own.shown.as_ref().map(|(chain, key)| serve(clients, chain.clone(), key));
        Ok(Self { issued, own: own.transpose()?, roots, sessions, logged: Once::new() })
    }

    /// Selects the server certificate. A client with a credentials file gets one from the authority named there. Other
    /// clients get the operator-supplied certificate, or else one derived from the active secret.
    pub(super) fn select_server_config(&self, hello: &ClientHello<'_>) -> &Arc<ServerConfig> {
        let asked = self.issued.iter().find(|it| Some(it.name.as_str()) == hello.server_name());
        let issued = match (asked, &self.own) {
            (Some(issued), _) => issued,
            (None, Some(own)) => return own,
            (None, None) => &self.issued[0],
        };
        if hello.signature_schemes().contains(&SignatureScheme::ED25519) {
            return &issued.by_authority;
        }
        self.logged.call_once(|| {
            log::info!(
                "the HTTPS certificate has the SHA-256 fingerprint {}; make clients trust the CA that `posthaste \
                 pass authority` prints, or set tls_certificate and tls_key",
                issued.by_root_digest
            );
        });
        &issued.by_root
    }
}
