//! A second session with connections of its own, so that the renewal of a lease never waits behind its holder's calls.

use crate::api::Client;
use crate::entropy::Entropy;
use crate::options::Options;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::runtime::Handle;

/// It connects at its first use.
pub(crate) struct KeepaliveSession {
    addresses: Vec<String>,
    options: Options,
    /// That of the first session. A caller's own may end sooner.
    runtime: Handle,
    pub(crate) client: Option<Client>,
}

impl fmt::Debug for KeepaliveSession {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KeepaliveSession").finish_non_exhaustive()
    }
}

impl KeepaliveSession {
    pub(crate) fn new(addresses: &[String], options: Options) -> Mutex<Self> {
        Mutex::new(Self {
            addresses: addresses.to_vec(),
            options,
            runtime: Handle::current(),
            client: None,
        })
    }

    fn connect(&self, first: &Client, entropy: Arc<Entropy>) -> Client {
        let view = first.admin().nodes();
        let members = view.nodes.into_iter().map(|it| it.address);
        let addresses = Vec::from_iter(self.addresses.iter().cloned().chain(members));
        let (cluster, window) = (view.cluster.or(self.options.cluster), Options::default().window);
        let options = Options { cluster, window, ..self.options.clone() };
        let (pass, machine) = (first.credentials().cloned(), first.custom_machine().cloned());
        let (client, driver) = Client::with_driver(&addresses, options, pass, machine, entropy);
        drop(self.runtime.spawn(driver));
        client
    }
}

impl Client {
    /// A handle with this one's timeout, on the session for keepalives that all clones share.
    #[doc(hidden)]
    #[must_use]
    pub fn for_keepalives(&self) -> Self {
        let mut session = self.keepalive_session();
        let client = session
            .client
            .take()
            .unwrap_or_else(|| session.connect(self, self.shared.entropy.clone()));
        session.client.insert(client).with_timeout(self.timeout())
    }

    pub(crate) fn keepalive_session(&self) -> MutexGuard<'_, KeepaliveSession> {
        self.shared.keepalive.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
