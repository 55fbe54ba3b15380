//! TLS and authentication of clients and peers.
//!
//! A cluster is either open (unsecured), or all its nodes share a secret. From it each node derives the common
//! certificate authority and issues its own certificate, so operators never copy, sign or renew one. Owns both sides'
//! TLS configuration and the decision who is admitted. Next: `secret` for the file, `keys` for what is derived from it,
//! and `engine::wire::access` for denials.

mod access_keys;
mod authority;
mod certificate;
mod counts;
mod https;
mod keys;
mod own;
mod rate_limit;
mod resumption;
mod revocation;
mod secret;

use crate::log;
use authority::{Authority, CertificateSubject};
#[doc(hidden)]
pub use certificate::HttpCertificate;
use certificate::issued_certificate_names;
pub(crate) use certificate::{Certificate, accepted_certificate_names};
use client::Pass;
use client::tls::{TlsError, Wire, buffered};
#[doc(hidden)]
pub use counts::{SecurityCounters, SecurityCountsSnapshot};
use engine::access::{ADMINISTRATOR, TokenHash, User};
use engine::ids::{ClusterId, NodeId};
use engine::storage::Identity;
use engine::wire::access::{Credentials, Denial};
use engine::wire::client::Caller;
use keys::{ADMINISTRATOR_TOKEN_LABEL, Keys};
pub use own::{OperatorCertificates, OperatorTlsFileError, OwnFiles};
use rate_limit::RateLimit;
pub use revocation::Revocation;
use revocation::Revocations;
use ring::digest::{SHA256, digest};
use rustls::ServerConfig;
use rustls::client::verify_server_name;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::{Acceptor, ParsedCertificate};
use secret::write_private;
pub use secret::{Secret, SecretError};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, RwLock};
use std::{fmt, io};
use subtle::ConstantTimeEq;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::net::TcpStream;
use tokio_rustls::{LazyConfigAcceptor, StartHandshake, TlsStream};
use zeroize::Zeroizing;

/// The name of the administrator's credentials file in a data directory.
const ADMIN_CREDENTIALS_FILE: &str = "admin.pass";
/// The first bytes of TLS: the handshake record type and the major version. A plaintext Posthaste hello would have to
/// be 790 bytes long to begin this way.
const TLS_PREFIX: [u8; 2] = [22, 3];
/// The prefix of the server names that peers use; a caller that requests one must present a certificate.
const PEER_SERVER_NAME_PREFIX: &str = "node-";
/// The limit on client TLS handshakes per second; each takes up to a millisecond of the node's thread. Peers have their
/// own limit, so ten thousand clients connecting at once neither lock out a peer nor delay messages.
const CLIENT_HANDSHAKES_PER_SECOND: u32 = 500;
const PEER_HANDSHAKES_PER_SECOND: u32 = 50;
/// The limit on full TLS handshakes of HTTP clients. Resumed handshakes need no certificate and no signature, and have
/// a separate limit.
const HTTP_HANDSHAKES_PER_SECOND: u32 = 500;
const RESUMPTIONS_PER_SECOND: u32 = 5_000;
const LOCK_NOT_POISONED: &str = "nothing panics while it holds this lock";

/// The keys and admission policy of a node in a secured cluster.
#[derive(Clone)]
pub struct Security(Arc<Shared>);

struct Shared {
    identity: Identity,
    keys: RwLock<Arc<Keys>>,
    is_gradual: AtomicBool,
    /// The data directory that stores whether unauthenticated callers are admitted (`is_gradual`).
    data: OnceLock<PathBuf>,
    handshakes: HandshakeLimits,
    counts: SecurityCounters,
    key_revocations: Revocations,
    plaintext_revocations: Revocations,
}

struct HandshakeLimits {
    nodes: RateLimit,
    clients: RateLimit,
    http_callers: RateLimit,
    resumptions: RateLimit,
}

impl fmt::Debug for Security {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let fingerprint = self.fingerprint();
        f.debug_struct("Security").field("fingerprint", &fingerprint).finish_non_exhaustive()
    }
}

impl PartialEq for Security {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for Security {}

/// The identity that a client presents, before users are checked against the replicated state.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum PresentedIdentity {
    /// The client has presented no credentials, and none are required.
    Nobody,
    /// The client has presented the administrator's token, which is derived from the cluster secret.
    Administrator,
    /// The client has presented a user name and token, which still have to be checked against the replicated state.
    User(Credentials),
    /// The client has presented a user name and a certificate, which still has to be checked for that user.
    Certified(String, Certificate),
}

/// What a caller presented in the TLS handshake.
#[derive(Debug)]
#[doc(hidden)]
pub enum PresentedTlsIdentity {
    /// The caller does not use TLS.
    Nobody,
    /// A certificate from a trusted authority.
    Certificate(CertificateDer<'static>),
    /// TLS without a certificate: the client sends its credentials in the hello.
    Nothing,
}

/// Wraps an error of the TLS or certificate library.
fn tls_error(error: impl fmt::Display) -> SecretError {
    SecretError::Unusable { reason: error.to_string() }
}

impl Security {
    /// Derives a node's keys from the cluster's secret. `is_gradual` also admits unauthenticated callers, while the
    /// secret is rolled out node by node.
    ///
    /// # Errors
    /// The system has no entropy for a key.
    pub fn new(
        secret: &Secret,
        identity: &Identity,
        is_gradual: bool,
    ) -> Result<Self, SecretError> {
        Self::of_all(std::slice::from_ref(secret), identity, is_gradual)
    }

    /// Like [`new`](Self::new), with several secrets during a rotation. The first is the active one.
    ///
    /// # Errors
    /// `secrets` is empty, or the system has no entropy for a key.
    pub fn of_all(
        secrets: &[Secret],
        identity: &Identity,
        is_gradual: bool,
    ) -> Result<Self, SecretError> {
        let keys = Keys::new(secrets, identity, OperatorCertificates::default(), Vec::new())?;
        Ok(Self(Arc::new(Shared {
            keys: RwLock::new(Arc::new(keys)),
            identity: identity.clone(),
            is_gradual: AtomicBool::new(is_gradual),
            data: OnceLock::new(),
            handshakes: HandshakeLimits {
                nodes: RateLimit::new(PEER_HANDSHAKES_PER_SECOND),
                clients: RateLimit::new(CLIENT_HANDSHAKES_PER_SECOND),
                http_callers: RateLimit::new(HTTP_HANDSHAKES_PER_SECOND),
                resumptions: RateLimit::new(RESUMPTIONS_PER_SECOND),
            },
            counts: SecurityCounters::default(),
            key_revocations: Revocations::default(),
            plaintext_revocations: Revocations::default(),
        })))
    }

    /// Switches to these secrets and operator-supplied certificates. If that drops a secret or an authority for
    /// clients, all open connections are closed, and have to authenticate again.
    ///
    /// # Errors
    /// As [`of_all`](Self::of_all), or a certificate does not match its key. The previous keys then stay in use.
    pub fn replace(
        &self,
        secrets: &[Secret],
        own: &OperatorCertificates,
    ) -> Result<(), SecretError> {
        self.rekey(|old| Keys::new(secrets, &self.0.identity, own.clone(), old.http_names.clone()))
    }

    /// Adds host names or IP addresses to the certificates that are presented to HTTP clients, also after a
    /// [`replace`](Self::replace).
    ///
    /// # Errors
    /// A host is not ASCII, or the system has no entropy for a key.
    pub fn with_http_names(self, hosts: Vec<String>) -> Result<Self, SecretError> {
        let names = |old: &Keys| [&old.http_names[..], &hosts].concat();
        self.rekey(|old| Keys::new(&old.secrets, &self.0.identity, old.own.clone(), names(old)))?;
        Ok(self)
    }

    /// Replaces the keys. Builds them without holding the lock, which handshakes need, and retries if the keys changed
    /// meanwhile.
    fn rekey(&self, make: impl Fn(&Keys) -> Result<Keys, SecretError>) -> Result<(), SecretError> {
        loop {
            let old = self.keys();
            let new = Arc::new(make(&old)?);
            let mut current = self.0.keys.write().expect(LOCK_NOT_POISONED);
            if Arc::ptr_eq(&current, &old) {
                let is_revoking = !new.accepts_all_of(&old);
                *current = new;
                drop(current);
                if is_revoking {
                    self.0.key_revocations.revoke_all();
                }
                return Ok(());
            }
        }
    }

    fn keys(&self) -> Arc<Keys> {
        self.0.keys.read().expect(LOCK_NOT_POISONED).clone()
    }

    #[doc(hidden)]
    pub fn counters(&self) -> &SecurityCounters {
        &self.0.counts
    }

    /// Sets the data directory that stores whether unauthenticated callers are admitted
    /// ([`is_gradual`](Self::is_gradual)).
    #[must_use]
    pub fn kept_in(self, data: &Path) -> Self {
        // If a directory is set already, it is kept.
        let _ = self.0.data.set(data.to_owned());
        self
    }

    /// Identifies the active secret without revealing it.
    #[must_use]
    pub fn fingerprint(&self) -> String {
        self.keys().fingerprint.clone()
    }

    /// The certificate of the cluster's authority, in PEM.
    #[must_use]
    pub fn authority(&self) -> String {
        self.keys().authority.clone()
    }

    /// The answer to `AdminRequest::Authority`: the authority's certificate, and then the root certificate derived from
    /// each secret, for HTTP clients.
    pub(crate) fn ca_and_root_certificates(&self) -> String {
        let keys = self.keys();
        format!("{}{}", keys.authority, keys.https.roots)
    }

    /// When the operator-supplied certificate expires, in seconds since 1970.
    #[must_use]
    pub fn certificate_ends_at(&self) -> Option<u64> {
        self.keys().own.ends_at
    }

    /// Whether unauthenticated callers are admitted too.
    #[must_use]
    pub fn is_gradual(&self) -> bool {
        self.0.is_gradual.load(Ordering::Relaxed)
    }

    /// Applies and persists the cluster's decision whether to admit unauthenticated callers.
    pub(crate) fn set_allow_unauthenticated(&self, is_gradual: bool) {
        if self.0.is_gradual.swap(is_gradual, Ordering::Relaxed) == is_gradual {
            return;
        }
        if !is_gradual {
            self.0.plaintext_revocations.revoke_all();
        }
        let data = self.0.data.get();
        let kept = data.map_or(Ok(()), |data| Secret::set_gradual(data, is_gradual));
        if let Err(error) = kept {
            log::error!("cannot save the authentication mode: {error}");
        }
    }

    /// Performs the TLS handshake with a peer or a native client, if the caller starts one.
    #[doc(hidden)]
    pub async fn accept(&self, stream: TcpStream) -> io::Result<(Wire, PresentedTlsIdentity)> {
        let mut stream = buffered(stream);
        if !begins_tls(stream.fill_buf().await?) {
            return Ok((Wire::Looked(stream), PresentedTlsIdentity::Nobody));
        }
        let begun = LazyConfigAcceptor::new(Acceptor::default(), stream).await?;
        let (keys, limits) = (self.keys(), &self.0.handshakes);
        let config = keys.select_server_config(begun.client_hello().server_name());
        let is_node = Arc::ptr_eq(config, &keys.for_nodes);
        finish_handshake(begun, config, if is_node { &limits.nodes } else { &limits.clients }).await
    }

    /// Performs the TLS handshake with an HTTP caller, if it starts one.
    #[doc(hidden)]
    pub async fn accept_http(&self, stream: TcpStream) -> io::Result<(Wire, PresentedTlsIdentity)> {
        let mut stream = buffered(stream);
        let first = stream.fill_buf().await?;
        if !begins_tls(first) {
            return Ok((Wire::Looked(stream), PresentedTlsIdentity::Nobody));
        }
        let (keys, limits) = (self.keys(), &self.0.handshakes);
        let is_resumed = keys.https.sessions.offers_known_session(first);
        let limit = if is_resumed { &limits.resumptions } else { &limits.http_callers };
        let begun = LazyConfigAcceptor::new(Acceptor::default(), stream).await?;
        let config = keys.https.select_server_config(&begun.client_hello());
        finish_handshake(begun, config, limit).await
    }

    /// Authenticates a caller. Users are checked later, against the replicated state.
    pub(crate) fn authenticate_caller(
        &self,
        caller: &Caller,
        shown: &PresentedTlsIdentity,
        credentials: Option<&Credentials>,
    ) -> Result<PresentedIdentity, Denial> {
        match (caller, shown, credentials) {
            (Caller::Peer { from, .. }, PresentedTlsIdentity::Certificate(certificate), _) => {
                let name = server_name(*from, self.0.identity.cluster);
                let is_theirs = ParsedCertificate::try_from(certificate)
                    .and_then(|certificate| verify_server_name(&certificate, &name));
                is_theirs.map(|()| PresentedIdentity::Nobody).map_err(|_| Denial::WrongCertificate)
            }
            (Caller::Client { .. }, PresentedTlsIdentity::Nothing, Some(credentials)) => {
                if credentials.user != ADMINISTRATOR {
                    return Ok(PresentedIdentity::User(credentials.clone()));
                }
                if self.is_administrator(&credentials.token) {
                    Ok(PresentedIdentity::Administrator)
                } else {
                    Err(Denial::WrongToken { user: credentials.user.clone() })
                }
            }
            (
                Caller::Client { .. },
                PresentedTlsIdentity::Certificate(certificate),
                Some(credentials),
            ) => {
                let certificate = self.classify_certificate(certificate.clone());
                Ok(PresentedIdentity::Certified(credentials.user.clone(), certificate))
            }
            (_, PresentedTlsIdentity::Nobody, _) if self.is_gradual() => {
                Ok(PresentedIdentity::Nobody)
            }
            _ => Err(Denial::Unknown),
        }
    }

    /// Whether `token` is the administrator's token derived from any of this node's cluster secrets.
    #[doc(hidden)]
    pub fn is_administrator(&self, token: &[u8; 32]) -> bool {
        matches_any_token_hash(&self.keys().tokens, token)
    }

    /// The administrator's token of the active secret.
    #[doc(hidden)]
    pub fn administrator_token(&self) -> Zeroizing<[u8; 32]> {
        self.keys().secrets[0].derive(ADMINISTRATOR_TOKEN_LABEL)
    }

    /// Encrypts a connection that this node has made to another one.
    pub(crate) async fn connect(
        &self,
        to: NodeId,
        stream: TcpStream,
    ) -> Result<Wire, TlsHandshakeError> {
        let (name, keys) = (server_name(to, self.0.identity.cluster), self.keys());
        let connected = Wire::connect(keys.calling.clone(), name, stream).await;
        connected.map_err(|error| {
            let here = keys.fingerprint.clone();
            if let Some(names) = mismatched_names(&error) {
                return TlsHandshakeError::OtherNode(
                    names.iter().find_map(|it| cluster_in_name(it)),
                );
            }
            match TlsError::of(&error) {
                TlsError::OtherAuthority => TlsHandshakeError::OtherSecret { here },
                TlsError::NoTls => TlsHandshakeError::NoTls { here },
                TlsError::Other => TlsHandshakeError::Io(error),
            }
        })
    }
}

/// The names in a certificate that lacks the wanted one. They are checked only once its authority is trusted.
fn mismatched_names(error: &io::Error) -> Option<&[String]> {
    use rustls::CertificateError::{NotValidForName, NotValidForNameContext};
    match error.get_ref()?.downcast_ref()? {
        rustls::Error::InvalidCertificate(NotValidForName) => Some(&[]),
        rustls::Error::InvalidCertificate(NotValidForNameContext { presented, .. }) => {
            Some(presented)
        }
        _ => None,
    }
}

/// The cluster in a text that has a node's TLS name.
fn cluster_in_name(text: &str) -> Option<ClusterId> {
    let (_, name) = text.split_once(PEER_SERVER_NAME_PREFIX)?;
    Some(ClusterId(hex::FromHex::from_hex(name.split('.').nth(1)?).ok()?))
}

fn begins_tls(first: &[u8]) -> bool {
    let compared = first.len().min(TLS_PREFIX.len());
    compared > 0 && first[..compared] == TLS_PREFIX[..compared]
}

async fn finish_handshake(
    begun: StartHandshake<BufReader<TcpStream>>,
    config: &Arc<ServerConfig>,
    limit: &RateLimit,
) -> io::Result<(Wire, PresentedTlsIdentity)> {
    limit.wait().await?;
    let stream = begun.into_stream(config.clone()).await?;
    let shown = match stream.get_ref().1.peer_certificates() {
        Some([certificate, ..]) => {
            PresentedTlsIdentity::Certificate(certificate.clone().into_owned())
        }
        Some([]) | None => PresentedTlsIdentity::Nothing,
    };
    Ok((Wire::encrypted(TlsStream::Server(stream)), shown))
}

/// Why the TLS handshake with a peer failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TlsHandshakeError {
    #[error(
        "the peer has a different cluster secret; use the same file `secret` on both nodes. This node's secret has \
         the fingerprint {here}"
    )]
    OtherSecret { here: String },
    #[error("the node at that address has the same secret, but another node id or cluster id")]
    OtherNode(Option<ClusterId>),
    #[error("the peer does not use TLS; give it the cluster secret with the fingerprint {here}")]
    NoTls { here: String },
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl Secret {
    /// The administrator's credentials, with `nodes` as the client's seed addresses.
    ///
    /// # Errors
    /// Key generation fails.
    pub fn administrator(&self, nodes: Vec<String>) -> Result<Pass, SecretError> {
        let (token, authority) =
            (self.derive(ADMINISTRATOR_TOKEN_LABEL), Authority::new(self).map_err(tls_error)?);
        Pass::new(nodes, ADMINISTRATOR.to_owned(), token, authority.to_pem()).map_err(tls_error)
    }

    /// Issues credentials with a client certificate instead of a token. They are valid for as long as the user's
    /// newest token is, and this secret is in use.
    ///
    /// # Errors
    /// Key generation fails.
    pub fn certify(&self, user: &User, nodes: Vec<String>) -> Result<Pass, SecretError> {
        let (authority, names) =
            (Authority::new(self).map_err(tls_error)?, issued_certificate_names(user));
        let key = authority::generate_key_pair(CertificateSubject::User, self, &names[0])
            .map_err(tls_error)?;
        let certificate =
            authority.issue(CertificateSubject::User, names, &key).map_err(tls_error)?.pem();
        let pass = Pass::new(nodes, user.name.clone(), Zeroizing::default(), authority.to_pem());
        let key = Zeroizing::new(key.serialize_pem());
        pass.and_then(|pass| pass.with_certificate(certificate, key)).map_err(tls_error)
    }

    /// Writes the administrator's credentials file to a data directory, unless it is up to date.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn keep_pass(&self, data: &Path, nodes: Vec<String>) -> Result<(), SecretError> {
        let text = self.administrator(nodes)?.to_text();
        if std::fs::read(data.join(ADMIN_CREDENTIALS_FILE))
            .is_ok_and(|kept| kept == text.as_bytes())
        {
            return Ok(());
        }
        write_private(data, ADMIN_CREDENTIALS_FILE, &text)
    }
}

/// The hash of a token, as stored in the log.
#[doc(hidden)]
pub fn hash_token(token: &[u8; 32]) -> TokenHash {
    TokenHash(digest(&SHA256, token).as_ref().try_into().expect("SHA-256 has 32 bytes"))
}

/// Whether the token matches one of these hashes. Each comparison takes constant time.
#[doc(hidden)]
pub fn matches_any_token_hash(known: &[TokenHash], token: &[u8; 32]) -> bool {
    let shown = hash_token(token);
    known.iter().any(|known| bool::from(known.0.ct_eq(&shown.0)))
}

/// A node's TLS server name. Unlike its address, it never changes.
fn tls_name_of_node(node: NodeId, cluster: ClusterId) -> String {
    format!("{PEER_SERVER_NAME_PREFIX}{node}.{}.posthaste", hex::encode(cluster.0))
}

fn server_name(node: NodeId, cluster: ClusterId) -> ServerName<'static> {
    ServerName::try_from(tls_name_of_node(node, cluster)).expect("letters, digits and a hyphen")
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may fail")]
mod tests {
    use super::*;
    use engine::ids::GroupId;

    const CLUSTER: ClusterId = ClusterId([7; 16]);

    fn security_of(secret: &Secret, node: u64) -> Security {
        let members = (1..=3).map(|node| (NodeId(node), format!("10.0.0.{node}:7400"))).collect();
        let identity = Identity::founder(CLUSTER, GroupId(0), NodeId(node), members);
        Security::new(secret, &identity, false).unwrap()
    }

    fn peer(from: u64) -> Caller {
        let (cluster, group, to) = (CLUSTER, GroupId(0), NodeId(1));
        Caller::Peer { cluster, group, from: NodeId(from), to, address: String::new() }
    }

    #[test]
    fn every_node_derives_the_same_authority_and_credentials() {
        let secret = Secret::mint().unwrap();
        let copied: Secret = secret.line().parse().unwrap();
        let text = |secret: &Secret| secret.administrator(vec!["a:1".into()]).unwrap().to_text();
        assert_eq!(text(&secret), text(&copied));
        assert_eq!(security_of(&secret, 1).fingerprint(), security_of(&copied, 2).fingerprint());
        let other = Secret::mint().unwrap();
        assert_ne!(security_of(&secret, 1).fingerprint(), security_of(&other, 1).fingerprint());
    }

    #[test]
    fn the_certificate_of_one_node_is_not_valid_for_another() {
        let secret = Secret::mint().unwrap();
        let security = security_of(&secret, 1);
        let names = vec![tls_name_of_node(NodeId(2), CLUSTER)];
        let key = authority::generate_key_pair(CertificateSubject::Node, &secret, "node").unwrap();
        let certificate =
            Authority::new(&secret).unwrap().issue(CertificateSubject::Node, names, &key).unwrap();
        let shown = PresentedTlsIdentity::Certificate(certificate.der().clone());
        assert_eq!(
            security.authenticate_caller(&peer(2), &shown, None),
            Ok(PresentedIdentity::Nobody)
        );
        assert_eq!(
            security.authenticate_caller(&peer(3), &shown, None),
            Err(Denial::WrongCertificate)
        );
        // A node's certificate does not authenticate a client, and a caller without a node certificate is not admitted
        // as a peer.
        let client = Caller::Client { cluster: None };
        assert_eq!(security.authenticate_caller(&client, &shown, None), Err(Denial::Unknown));
        assert_eq!(
            security.authenticate_caller(&peer(2), &PresentedTlsIdentity::Nothing, None),
            Err(Denial::Unknown)
        );
        assert_eq!(
            security.authenticate_caller(&peer(2), &PresentedTlsIdentity::Nobody, None),
            Err(Denial::Unknown)
        );
    }
}
