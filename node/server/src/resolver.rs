//! Resolves host names, and caches the last answer.
//!
//! A system's resolver may take many seconds: it waits five for a name server before it asks the next one
//! (resolv.conf(5)). So a lookup has no timeout but the resolver's own, it continues during connection attempts, and
//! the cached answer is used until a newer one arrives. Never connects. Next: `dialer`.

use crate::log;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::timeout;

/// How long to wait for a lookup before using the cached answer.
const LOOKUP_WAIT_MAX: Duration = Duration::from_secs(2);

type LookupResult = io::Result<Vec<SocketAddr>>;
type Lookup = Pin<Box<dyn Future<Output = LookupResult> + Send>>;

/// Resolves one `host:port` repeatedly, and caches the answer.
#[derive(Debug)]
pub(crate) struct Resolver {
    /// `host:port`.
    address: String,
    look_up: fn(String) -> Lookup,
    patience: Duration,
    underway: Option<JoinHandle<LookupResult>>,
    /// The cached answer, with the most recently reached address first.
    last: Vec<SocketAddr>,
    reached: Option<SocketAddr>,
}

impl Resolver {
    pub(crate) fn new(address: String) -> Self {
        Self::with_lookup(address, LOOKUP_WAIT_MAX, |address| {
            Box::pin(async move { Ok(tokio::net::lookup_host(address).await?.collect()) })
        })
    }

    fn with_lookup(address: String, patience: Duration, look_up: fn(String) -> Lookup) -> Self {
        Self { address, look_up, patience, underway: None, last: Vec::new(), reached: None }
    }

    /// The `host:port` that is resolved.
    pub(crate) fn address(&self) -> &str {
        &self.address
    }

    /// The socket addresses to try, one after another; at least one.
    pub(crate) async fn addresses(&mut self) -> LookupResult {
        if let Ok(address) = self.address.parse() {
            return Ok(vec![address]);
        }
        let start = || tokio::spawn((self.look_up)(self.address.clone()));
        let underway = self.underway.get_or_insert_with(start);
        let answer = match timeout(self.patience, &mut *underway).await {
            Ok(answer) => answer,
            Err(_) if !self.last.is_empty() => return Ok(self.last.clone()),
            Err(_) => {
                log::warn!(
                    "this machine takes long to find out where {} is; waiting for it. Are all of its name \
                     servers there?",
                    self.address
                );
                underway.await
            }
        };
        self.underway = None;
        match answer.map_err(io::Error::other).flatten() {
            Ok(addresses) if !addresses.is_empty() => self.last = addresses,
            _ if !self.last.is_empty() => {}
            Ok(_) => return Err(io::Error::other("its name has no address")),
            Err(error) => return Err(error),
        }
        // Try the last reached address first: one that does not answer would delay every connection attempt.
        self.last.sort_by_key(|address| Some(*address) != self.reached);
        Ok(self.last.clone())
    }

    /// Records an address that answered, so that it is tried first.
    pub(crate) fn on_reached(&mut self, address: SocketAddr) {
        self.reached = Some(address);
    }
}

#[cfg(all(test, not(feature = "sim")))]
#[allow(clippy::unwrap_used, reason = "a test may fail")]
mod tests {
    use super::*;

    fn addresses(list: &[&str]) -> Vec<SocketAddr> {
        list.iter().map(|address| address.parse().unwrap()).collect()
    }

    fn block_on<T>(future: impl Future<Output = T>) -> T {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        runtime.block_on(future)
    }

    #[test]
    fn a_slow_first_lookup_is_awaited_and_later_ones_fall_back_to_the_cache() {
        block_on(async {
            let mut resolver = Resolver::with_lookup("a:1".into(), Duration::ZERO, |_| {
                Box::pin(async {
                    tokio::task::yield_now().await;
                    Ok(addresses(&["1.1.1.1:1", "2.2.2.2:1"]))
                })
            });
            let both = addresses(&["1.1.1.1:1", "2.2.2.2:1"]);
            assert_eq!(resolver.addresses().await.unwrap(), both);
            for look_up in [
                |_| -> Lookup { Box::pin(std::future::pending()) },
                |_| -> Lookup { Box::pin(async { Err(io::Error::other("no server")) }) },
            ] {
                (resolver.look_up, resolver.underway) = (look_up, None);
                assert_eq!(resolver.addresses().await.unwrap(), both);
            }
        });
    }

    #[test]
    fn an_address_that_answered_is_tried_first_and_one_that_is_gone_is_not() {
        block_on(async {
            let mut resolver = Resolver::with_lookup("a:1".into(), LOOKUP_WAIT_MAX, |_| {
                Box::pin(async { Ok(addresses(&["1.1.1.1:1", "2.2.2.2:1"])) })
            });
            resolver.on_reached("2.2.2.2:1".parse().unwrap());
            let expected = addresses(&["2.2.2.2:1", "1.1.1.1:1"]);
            assert_eq!(resolver.addresses().await.unwrap(), expected);
            resolver.look_up = |_| Box::pin(async { Ok(addresses(&["3.3.3.3:1"])) });
            assert_eq!(resolver.addresses().await.unwrap(), addresses(&["3.3.3.3:1"]));
        });
    }

    #[test]
    fn a_name_that_nobody_knows_is_an_error() {
        block_on(async {
            for look_up in [
                |_| -> Lookup { Box::pin(async { Err(io::Error::other("unknown")) }) },
                |_| -> Lookup { Box::pin(async { Ok(Vec::new()) }) },
            ] {
                Resolver::with_lookup("a:1".into(), LOOKUP_WAIT_MAX, look_up)
                    .addresses()
                    .await
                    .unwrap_err();
            }
        });
    }
}
