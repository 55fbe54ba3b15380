//! Name resolution, for clients and nodes.
//!
//! Owns the cached addresses of one `host:port`. The system's resolver may be slow: it waits 5 s for the first name
//! server before it asks the second (resolv.conf(5)). So lookups run concurrently and without a timeout, and the cached
//! result is used while the resolver is slow or failing. Next: `peers`, which dials the addresses.

use std::future::{Future, poll_fn};
use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long to wait for a lookup before falling back to the cached addresses.
const CACHE_FALLBACK_DELAY: Duration = Duration::from_millis(500);

type DnsLookupFuture = Pin<Box<dyn Future<Output = io::Result<Vec<String>>> + Send>>;

/// Resolves one name and caches its addresses.
pub struct Resolver {
    look_up: fn(String) -> DnsLookupFuture,
    name: String,
    /// The DNS lookup in progress. It keeps running after a fallback to the cache; the next attempt uses its result.
    under_way: Option<DnsLookupFuture>,
    /// The cached addresses; the one that worked last comes first.
    known: Vec<String>,
}

impl Resolver {
    /// Resolves `name`, a `host:port`, with the system's resolver.
    #[must_use]
    pub fn new(name: String) -> Self {
        Self::with_lookup_function(name, lookup_with_system_resolver)
    }

    fn with_lookup_function(name: String, look_up: fn(String) -> DnsLookupFuture) -> Self {
        Self { look_up, name, under_way: None, known: Vec::new() }
    }

    /// The addresses to dial, in order. `since` is when the caller began to wait.
    pub(crate) fn poll(
        &mut self,
        cx: &mut Context<'_>,
        now: Instant,
        since: Instant,
    ) -> Poll<io::Result<Vec<String>>> {
        let lookup = self.under_way.get_or_insert_with(|| (self.look_up)(self.name.clone()));
        let answer = match lookup.as_mut().poll(cx) {
            Poll::Ready(answer) => answer,
            Poll::Pending if self.known.is_empty() || now < since + CACHE_FALLBACK_DELAY => {
                return Poll::Pending;
            }
            Poll::Pending => return Poll::Ready(Ok(self.known.clone())),
        };
        self.under_way = None;
        match answer {
            Ok(addresses) => self.cache_addresses(addresses),
            Err(error) if self.known.is_empty() => return Poll::Ready(Err(error)),
            Err(error) => {
                tracing::debug!(name = self.name, %error, "DNS lookup failed; using the cached address")
            }
        }
        Poll::Ready(Ok(self.known.clone()))
    }

    /// The addresses to dial, in order; at least one.
    pub async fn addresses(&mut self) -> io::Result<Vec<String>> {
        let since = Instant::now();
        let mut delay = pin!(async { sleep(CACHE_FALLBACK_DELAY).await });
        tokio::select! {
            biased;
            found = poll_fn(|cx| self.poll(cx, since, since)) => return found,
            () = &mut delay => {}
        }
        if self.known.is_empty() {
            tracing::warn!(target: "node::resolver", "resolving {} is slow; are all name servers reachable?", self.name);
        }
        poll_fn(|cx| self.poll(cx, since + CACHE_FALLBACK_DELAY, since)).await
    }

    /// The `host:port` that is resolved.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// A resolver with cached addresses whose lookups never complete.
    #[cfg(all(test, not(feature = "sim")))]
    pub(crate) fn with_cached_addresses(known: Vec<String>) -> Self {
        let silent = |_| -> DnsLookupFuture { Box::pin(std::future::pending()) };
        Self { known, ..Self::with_lookup_function(String::new(), silent) }
    }

    fn cache_addresses(&mut self, addresses: Vec<String>) {
        let best = self.known.first().cloned();
        self.known = addresses;
        if let Some(best) = best {
            self.prefer(&best);
        }
    }

    /// Records that `address` works, so that it is tried first from now on.
    pub fn prefer(&mut self, address: &str) {
        if let Some(at) = self.known.iter().position(|known| known == address) {
            self.known[..=at].rotate_right(1);
        }
    }

    /// The latest time at which [`poll`](Self::poll) must be called again.
    pub(crate) fn next_deadline(&self, since: Instant) -> Option<Instant> {
        (!self.known.is_empty()).then(|| since + CACHE_FALLBACK_DELAY)
    }
}

/// Asks the system's resolver, in a thread of its own, unless the name is an address.
#[cfg(not(feature = "sim"))]
fn lookup_with_system_resolver(name: String) -> DnsLookupFuture {
    Box::pin(async move {
        if name.parse::<std::net::SocketAddr>().is_ok() {
            return Ok(vec![name]);
        }
        let found = tokio::net::lookup_host(name.as_str()).await?;
        let mut addresses: Vec<String> = Vec::new();
        for address in found.map(|address| address.to_string()) {
            if !addresses.contains(&address) {
                addresses.push(address);
            }
        }
        if addresses.is_empty() {
            return Err(io::Error::new(
                io::ErrorKind::NotFound,
                "the host name resolves to no address",
            ));
        }
        Ok(addresses)
    })
}

/// The simulated network has no DNS: every name is an address.
#[cfg(feature = "sim")]
fn lookup_with_system_resolver(name: String) -> DnsLookupFuture {
    Box::pin(std::future::ready(Ok(vec![name])))
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may fail")]
mod tests {
    use super::*;
    use std::task::Waker;

    fn both(_: String) -> DnsLookupFuture {
        Box::pin(std::future::ready(Ok(vec!["[::1]:1".to_owned(), "127.0.0.1:1".to_owned()])))
    }

    fn silent(_: String) -> DnsLookupFuture {
        Box::pin(std::future::pending())
    }

    fn broken(_: String) -> DnsLookupFuture {
        Box::pin(std::future::ready(Err(io::Error::other("no name server"))))
    }

    fn poll(resolver: &mut Resolver, waited: Duration) -> Poll<io::Result<Vec<String>>> {
        let now = Instant::now();
        resolver.poll(&mut Context::from_waker(Waker::noop()), now + waited, now)
    }

    #[test]
    fn the_resolver_has_all_the_time_it_takes_for_its_first_answer() {
        let mut resolver = Resolver::with_lookup_function("node-1:1".to_owned(), silent);
        assert!(poll(&mut resolver, Duration::from_secs(3_600)).is_pending());
        assert_eq!(resolver.next_deadline(Instant::now()), None);
    }

    #[test]
    fn the_last_answer_does_while_the_resolver_is_silent_or_broken() {
        let mut resolver = Resolver::with_lookup_function("node-1:1".to_owned(), both);
        let Poll::Ready(Ok(first)) = poll(&mut resolver, Duration::ZERO) else {
            panic!("no answer")
        };
        assert_eq!(first, ["[::1]:1", "127.0.0.1:1"]);
        resolver.look_up = broken;
        assert!(
            matches!(poll(&mut resolver, Duration::ZERO), Poll::Ready(Ok(again)) if again == first)
        );
        resolver.look_up = silent;
        assert!(poll(&mut resolver, Duration::ZERO).is_pending());
        let late = poll(&mut resolver, CACHE_FALLBACK_DELAY);
        assert!(matches!(late, Poll::Ready(Ok(again)) if again == first));
    }

    #[test]
    fn the_address_that_worked_last_is_tried_first() {
        let mut resolver = Resolver::with_lookup_function("node-1:1".to_owned(), both);
        assert!(poll(&mut resolver, Duration::ZERO).is_ready());
        resolver.prefer("127.0.0.1:1");
        let Poll::Ready(Ok(next)) = poll(&mut resolver, Duration::ZERO) else {
            panic!("no answer")
        };
        assert_eq!(next, ["127.0.0.1:1", "[::1]:1"]);
    }
}
