//! TLS session resumption for HTTP callers, and detection of a resumption before any work is spent on its handshake.
//!
//! Sessions end when the node's secrets or certificates change. Next: `https`, which uses them.

use rustls::ServerConfig;
use rustls::crypto::ring::Ticketer;
use rustls::server::{ProducesTickets, ServerSessionMemoryCache, StoresServerSessions};
use std::sync::Arc;

/// The most sessions cached for TLS 1.2 callers without tickets; a new one evicts the oldest.
const CACHED_SESSIONS_MAX: usize = 4096;
/// The offset of the session id in a ClientHello: after the record header, message header, version and random (RFC
/// 8446, sections 5.1 and 4.1.2).
const BYTES_BEFORE_SESSION_ID: usize = 5 + 4 + 2 + 32;
/// The types of the extensions `session_ticket` (RFC 5077) and `pre_shared_key` (RFC 8446).
const SESSION_TICKET_EXTENSION: [u8; 2] = [0, 35];
const PSK_EXTENSION_TYPE: [u8; 2] = [0, 41];

/// The sessions that callers can resume.
pub(super) struct Sessions {
    /// `None` in a simulation: tickets contain random bytes and the time, which are not deterministic.
    tickets: Option<Arc<dyn ProducesTickets>>,
    cache: Arc<ServerSessionMemoryCache>,
}

impl Sessions {
    pub(super) fn new() -> Result<Self, rustls::Error> {
        let tickets = (!cfg!(feature = "sim")).then(Ticketer::new).transpose()?;
        Ok(Self { tickets, cache: ServerSessionMemoryCache::new(CACHED_SESSIONS_MAX) })
    }

    pub(super) fn attach(&self, config: &mut ServerConfig) {
        match &self.tickets {
            Some(tickets) => {
                config.ticketer = tickets.clone();
                config.session_storage = self.cache.clone();
            }
            None => config.send_tls13_tickets = 0,
        }
    }

    /// Whether a connection's first bytes are a ClientHello that offers one of these sessions. `rustls` reports a
    /// resumption only after it has answered. A fragmented hello is rate-limited as a full handshake, but still resumes
    /// its session.
    pub(super) fn offers_known_session(&self, first: &[u8]) -> bool {
        let Some((id, ticket)) = offered_session_id_and_ticket(first) else { return false };
        let opens = |(ticket, keys): (_, &Arc<dyn ProducesTickets>)| keys.decrypt(ticket).is_some();
        self.cache.get(id).is_some() || ticket.zip(self.tickets.as_ref()).is_some_and(opens)
    }
}

/// The session id and the ticket of a ClientHello.
fn offered_session_id_and_ticket(record: &[u8]) -> Option<(&[u8], Option<&[u8]>)> {
    let mut rest = record.get(BYTES_BEFORE_SESSION_ID..)?;
    let id = take_length_prefixed(&mut rest, 1)?;
    let (_cipher_suites, _compressions) =
        (take_length_prefixed(&mut rest, 2)?, take_length_prefixed(&mut rest, 1)?);
    let mut extensions = take_length_prefixed(&mut rest, 2)?;
    let mut ticket = None;
    while let Some(kind) = extensions.split_off(..2) {
        let mut body = take_length_prefixed(&mut extensions, 2)?;
        if kind == SESSION_TICKET_EXTENSION {
            ticket = Some(body);
        } else if kind == PSK_EXTENSION_TYPE {
            let mut identities = take_length_prefixed(&mut body, 2)?;
            ticket = take_length_prefixed(&mut identities, 2);
        }
    }
    Some((id, ticket))
}

/// Takes a length-prefixed field off the front of `rest`.
fn take_length_prefixed<'a>(rest: &mut &'a [u8], length_bytes: usize) -> Option<&'a [u8]> {
    let length = rest.split_off(..length_bytes)?;
    rest.split_off(..length.iter().fold(0, |sum, byte| sum << 8 | usize::from(*byte)))
}

#[cfg(all(test, not(feature = "sim")))]
#[allow(clippy::unwrap_used, reason = "a test may fail")]
mod tests {
    use super::super::{OperatorCertificates, Secret, Security};
    use client::tls::{Wire, trust};
    use engine::ids::{ClusterId, GroupId, NodeId};
    use engine::storage::Identity;
    use rustls::pki_types::CertificateDer;
    use rustls::pki_types::pem::PemObject;
    use rustls::{ClientConfig, version};
    use std::sync::Arc;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::{TcpListener, TcpStream};

    /// Whether a TLS connection with this client configuration works, for a host name that the operator has added.
    async fn serves(security: &Security, caller: &Arc<ClientConfig>) -> bool {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let stream = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let serve = async {
            let (mut wire, _) = security.accept_http(listener.accept().await?.0).await?;
            wire.write_u8(1).await?;
            wire.flush().await
        };
        let name = "queues.example".try_into().unwrap();
        let call = async { Wire::connect(caller.clone(), name, stream).await?.read_u8().await };
        matches!(tokio::join!(serve, call), (Ok(()), Ok(1)))
    }

    #[tokio::test]
    async fn a_caller_that_resumes_is_served_while_full_handshakes_are_refused() {
        for version in [&version::TLS13, &version::TLS12] {
            let secrets = [Secret::mint().unwrap()];
            let members = vec![(NodeId(1), "10.0.0.1:7400".to_owned())];
            let identity = Identity::founder(ClusterId([7; 16]), GroupId(0), NodeId(1), members);
            let security = Security::new(&secrets[0], &identity, false).unwrap();
            let security = security.with_http_names(vec!["queues.example".to_owned()]).unwrap();
            security.replace(&secrets, &OperatorCertificates::default()).unwrap();
            let root = CertificateDer::from_pem_slice(security.keys().https.roots.as_bytes());
            let (roots, _) = trust(root.unwrap()).unwrap();
            let [known, new] = [(); 2].map(|()| {
                let config = ClientConfig::builder_with_provider(super::super::https::provider());
                let config = config.with_protocol_versions(&[version]).unwrap();
                Arc::new(config.with_root_certificates(roots.clone()).with_no_client_auth())
            });
            assert!(serves(&security, &known).await);
            security.0.handshakes.http_callers.block_for_an_hour();
            assert!(serves(&security, &known).await && !serves(&security, &new).await);
        }
    }
}
