//! The TLS configurations for accepting and for dialling, derived from a node's secrets.
//!
//! During a rotation there are several secrets: the first is active, and all are trusted. So nodes with the same
//! secrets in a different order accept each other. Next: `authority` for certificates, `client::tls` for the
//! algorithms.

use super::authority::{Authority, CertificateSubject, generate_key_pair};
use super::https::Https;
use super::own::OperatorCertificates;
use super::secret::{Secret, SecretError};
use super::{hash_token, tls_error, tls_name_of_node};
use crate::config::host_of;
use client::tls;
use engine::access::TokenHash;
use engine::storage::Identity;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use rustls::{ClientConfig, RootCertStore, ServerConfig, version};
use std::sync::Arc;

/// The HKDF label with which the administrator's token is derived from the cluster secret.
pub(super) const ADMINISTRATOR_TOKEN_LABEL: &str = "token of admin";

/// Everything derived from a node's secrets.
pub(super) struct Keys {
    /// The cluster secrets; the active one comes first.
    pub(super) secrets: Vec<Secret>,
    /// The fingerprint of the active secret.
    pub(super) fingerprint: String,
    /// The certificate of the authority derived from the active secret, in PEM.
    pub(super) authority: String,
    /// The administrator's token hash for each secret.
    pub(super) tokens: Vec<TokenHash>,
    pub(super) for_nodes: Arc<ServerConfig>,
    /// The TLS configurations for clients, keyed by the fingerprint of the secret that a client requests. The active
    /// secret comes first.
    pub(super) for_clients: Vec<(String, Arc<ServerConfig>)>,
    pub(super) calling: Arc<ClientConfig>,
    /// The operator-supplied certificate, for server names outside `.posthaste`.
    for_others: Option<Arc<ServerConfig>>,
    pub(super) https: Https,
    /// The operator's certificates.
    pub(super) own: OperatorCertificates,
    /// Further hosts in the certificates for HTTP callers.
    pub(super) http_names: Vec<String>,
    /// Accepts only the cluster's authorities, not operator-supplied ones.
    own_verifier: Arc<dyn ClientCertVerifier>,
}

/// This node's certificate, issued by the authority of one cluster secret.
struct NodeCertificate {
    fingerprint: String,
    certificate: CertificateDer<'static>,
    key: PrivateKeyDer<'static>,
}

impl NodeCertificate {
    fn new(
        secret: &Secret,
        authority: &Authority,
        identity: &Identity,
    ) -> Result<Self, SecretError> {
        let fingerprint = authority.fingerprint();
        let names = [
            tls_name_of_node(identity.node, identity.cluster),
            format!("{fingerprint}.posthaste"),
            "localhost".to_owned(),
            without_ipv6_brackets(host_of(&identity.address)),
        ];
        let key =
            generate_key_pair(CertificateSubject::Node, secret, &names[0]).map_err(tls_error)?;
        let certificate = authority
            .issue(CertificateSubject::Node, names, &key)
            .map_err(tls_error)?
            .der()
            .clone();
        let key = PrivatePkcs8KeyDer::from(key.serialize_der()).into();
        Ok(Self { fingerprint, certificate, key })
    }

    fn chain_and_key(&self) -> (Vec<CertificateDer<'static>>, PrivateKeyDer<'static>) {
        (vec![self.certificate.clone()], self.key.clone_key())
    }

    fn client_facing_tls_config(
        &self,
        verifier: &Arc<dyn ClientCertVerifier>,
    ) -> Result<Arc<ServerConfig>, SecretError> {
        let (chain, key) = self.chain_and_key();
        let config = server_config_builder().with_client_cert_verifier(verifier.clone());
        let config = config.with_single_cert(chain, key);
        Ok(without_session_tickets(config.map_err(tls_error)?))
    }
}

/// A host as certificates name it: an IPv6 address has no brackets.
fn without_ipv6_brackets(host: &str) -> String {
    host.trim_matches(['[', ']']).to_owned()
}

fn server_config_builder() -> rustls::ConfigBuilder<ServerConfig, rustls::WantsVerifier> {
    let builder = ServerConfig::builder_with_provider(tls::provider());
    builder.with_protocol_versions(&[&version::TLS13]).expect("the provider supports TLS 1.3")
}

fn without_session_tickets(mut config: ServerConfig) -> Arc<ServerConfig> {
    // Connections are long-lived, so session resumption gains little.
    config.send_tls13_tickets = 0;
    Arc::new(config)
}

impl Keys {
    /// Derives all keys and TLS configurations from `secrets`, which must not be empty.
    pub(super) fn new(
        secrets: &[Secret],
        identity: &Identity,
        own: OperatorCertificates,
        http_names: Vec<String>,
    ) -> Result<Self, SecretError> {
        let authorities = secrets.iter().map(|secret| Authority::new(secret).map_err(tls_error));
        let authorities = authorities.collect::<Result<Vec<_>, _>>()?;
        let first = authorities.first().ok_or(SecretError::Form)?;
        let mut roots = RootCertStore::empty();
        for authority in &authorities {
            roots.add(authority.certificate().clone()).map_err(tls_error)?;
        }
        let roots = Arc::new(roots);
        let verify = |roots| WebPkiClientVerifier::builder_with_provider(roots, tls::provider());
        let verifier = verify(roots.clone()).build().map_err(tls_error)?;
        // Client certificates are optional: most clients send a token.
        let mut believed = RootCertStore::clone(&roots);
        for authority in &own.clients {
            believed.add(authority.clone()).map_err(tls_error)?;
        }
        let believed = verify(Arc::new(believed)).allow_unauthenticated().build();
        let believed = believed.map_err(tls_error)?;
        let pairs = secrets.iter().zip(&authorities);
        let issued =
            pairs.map(|(secret, authority)| NodeCertificate::new(secret, authority, identity));
        let issued = issued.collect::<Result<Vec<_>, _>>()?;
        let (chain, key) = issued[0].chain_and_key();
        let for_nodes = server_config_builder().with_client_cert_verifier(verifier.clone());
        let for_nodes = for_nodes.with_single_cert(chain, key);
        let (chain, key) = issued[0].chain_and_key();
        let calling = tls::calling().with_root_certificates(roots);
        let for_clients = issued
            .iter()
            .map(|it| Ok((it.fingerprint.clone(), it.client_facing_tls_config(&believed)?)));
        let for_others = own.shown.as_ref().map(|(chain, key)| {
            let config = server_config_builder().with_client_cert_verifier(believed.clone());
            config
                .with_single_cert(chain.clone(), key.clone_key())
                .map(without_session_tickets)
                .map_err(tls_error)
        });
        let for_others = for_others.transpose()?;
        let hosts = ["localhost", host_of(&identity.address)].into_iter();
        let hosts: Vec<_> =
            hosts.chain(http_names.iter().map(String::as_str)).map(without_ipv6_brackets).collect();
        let https = Https::new(secrets.iter().zip(&authorities), &hosts, &own, &believed)?;
        Ok(Self {
            secrets: secrets.to_vec(),
            fingerprint: issued[0].fingerprint.clone(),
            authority: first.to_pem(),
            tokens: secrets
                .iter()
                .map(|it| hash_token(&it.derive(ADMINISTRATOR_TOKEN_LABEL)))
                .collect(),
            for_nodes: without_session_tickets(for_nodes.map_err(tls_error)?),
            for_clients: for_clients.collect::<Result<_, SecretError>>()?,
            calling: tls::finished(calling.with_client_auth_cert(chain, key).map_err(tls_error)?),
            for_others,
            https,
            own,
            http_names,
            own_verifier: verifier,
        })
    }

    /// Selects the configuration by server name: a peer must present a certificate, and a client gets one from the
    /// authority that it trusts.
    pub(super) fn select_server_config(&self, name: Option<&str>) -> &Arc<ServerConfig> {
        let asked = name.and_then(|name| name.strip_suffix(".posthaste"));
        let of_client = |asked| self.for_clients.iter().find(|(known, _)| known == asked);
        match asked {
            Some(asked) if asked.starts_with(super::PEER_SERVER_NAME_PREFIX) => &self.for_nodes,
            Some(asked) => &of_client(asked).unwrap_or(&self.for_clients[0]).1,
            None => self.for_others.as_ref().unwrap_or(&self.for_clients[0].1),
        }
    }

    /// Whether these keys accept every secret and every authority for clients that `old` accepts.
    pub(super) fn accepts_all_of(&self, old: &Self) -> bool {
        old.tokens.iter().all(|it| self.tokens.contains(it))
            && old.own.clients.iter().all(|it| self.own.clients.contains(it))
    }

    /// Whether the cluster's authority issued this certificate, rather than an operator-supplied one.
    pub(super) fn has_issued(&self, certificate: &CertificateDer<'_>) -> bool {
        self.own_verifier.verify_client_cert(certificate, &[], UnixTime::now()).is_ok()
    }
}
