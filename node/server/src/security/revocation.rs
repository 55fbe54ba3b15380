//! Ends open connections when what authenticated them is no longer accepted.
//!
//! Each connection has a channel of its own, so that waiting takes no lock that connections share.

use super::Security;
use crate::locked::Locked;
use client::tls::Wire;
use tokio::sync::oneshot;

/// The connections that one event ends.
#[derive(Default)]
pub(super) struct Revocations(Locked<Vec<oneshot::Sender<()>>>);

impl Revocations {
    fn subscribe(&self) -> Revocation {
        let (sender, receiver) = oneshot::channel();
        let mut senders = self.0.lock();
        if senders.len() == senders.capacity() {
            senders.retain(|it| !it.is_closed());
            let open = senders.len();
            senders.reserve(open);
        }
        senders.push(sender);
        Revocation(Some(receiver))
    }

    pub(super) fn revoke_all(&self) {
        let senders = std::mem::take(&mut *self.0.lock());
        drop(senders);
    }
}

/// Tells one connection when it has to close.
#[derive(Debug)]
pub struct Revocation(Option<oneshot::Receiver<()>>);

impl Revocation {
    /// Comes when the node drops a secret, or an authority for client certificates. Take it before the handshake.
    #[must_use]
    pub fn of_keys(security: Option<&Security>) -> Self {
        security.map_or(Self(None), |it| it.0.key_revocations.subscribe())
    }

    /// The revocation for a connection after its handshake. One without TLS lasts until authentication is required.
    pub(crate) fn for_wire(self, security: Option<&Security>, wire: &Wire) -> Self {
        let Some(security) = security.filter(|_| !matches!(wire, Wire::Encrypted(_))) else {
            return self;
        };
        let revocation = security.0.plaintext_revocations.subscribe();
        if !security.is_gradual() {
            security.0.plaintext_revocations.revoke_all();
        }
        revocation
    }

    /// Completes when the connection has to close; never in an unsecured cluster.
    pub async fn wait(self) {
        match self.0 {
            Some(receiver) => drop(receiver.await),
            None => std::future::pending().await,
        }
    }
}
