//! The caller of one request: the account under which the request runs, and the memory that it has reserved.
//!
//! Next: `account` for what the requests of a user share, `receive` and `fence` for calls that may be applied after
//! their caller has disconnected.

use crate::account::{CachedQueue, UserConnections};
use crate::budget::{
    Budget, CAPACITY_WAIT_TIMEOUT, FETCH_BYTES_MIN, SMALL_BODY_BYTES, STALL_TIMEOUT,
    wait_for_capacity,
};
use crate::chores::Chores;
use crate::exchange::Request;
use crate::lifecycle::Lifecycle;
use crate::traffic::QueueTraffic;
use client::{CallError, Client, QueueError, Rejected, Withdrawal};
use engine::hlc::Hlc;
use engine::timekeeping::Timeline;
use queues::Message;
use server::memory::pool::MemoryReservation;
use std::cell::Cell;
use std::ops::Deref;
use std::sync::Arc;
use tokio::sync::watch;
use tokio::time::sleep;

/// The response bytes per message, in addition to its body and headers.
const MESSAGE_OVERHEAD_BYTES: usize = 1 << 10;

/// The resources that all requests of a gateway share.
pub(crate) struct SharedResources {
    pub(crate) budget: Budget,
    pub(crate) lifecycle: Lifecycle,
    pub(crate) timeline: watch::Receiver<Timeline>,
    pub(crate) chores: Chores,
}

pub(crate) struct Caller {
    /// The client for this request. Its pending calls are cancelled if the request ends first.
    pub(crate) client: Client,
    pub(crate) account: Arc<UserConnections>,
    pub(crate) resources: Arc<SharedResources>,
    pub(crate) withdrawal: Withdrawal,
    pub(crate) edge: usize,
    request_bytes: usize,
    /// The memory reserved for the response, until the response is built.
    room: Cell<Option<MemoryReservation>>,
}

impl Drop for Caller {
    /// Another thread would take the memory before the response is charged for it.
    fn drop(&mut self) {
        self.room.take().into_iter().for_each(|room| self.withdrawal.hold(room));
    }
}

impl Deref for Caller {
    type Target = UserConnections;

    fn deref(&self) -> &UserConnections {
        &self.account
    }
}

impl Caller {
    pub(crate) async fn new(
        account: Arc<UserConnections>,
        resources: Arc<SharedResources>,
        request: &Request,
    ) -> Self {
        let withdrawal = request.withdrawal.clone();
        let (request_bytes, room) = (request.body().len(), Cell::default());
        let edge = request.arrival.edge;
        let client = account.client_for(edge, request_bytes).await.with_cancellation(&withdrawal);
        Self { client, account, resources, withdrawal, edge, request_bytes, room }
    }

    /// The account's client, whose calls are not cancelled with the request.
    pub(crate) fn main_client(&self) -> &Client {
        self.account.main_client_of(self.edge)
    }

    /// Converts a log timestamp or deadline to Unix time in milliseconds.
    pub(crate) fn utc_millis(&self, stamp: Hlc) -> u64 {
        self.resources.timeline.borrow().utc(stamp).millis()
    }

    /// Describes a queue linearizably, and caches the result.
    pub(crate) async fn describe(&self, queue: &str) -> Result<Arc<CachedQueue>, QueueError> {
        self.cache_description(queue, self.client.queue(queue).describe().await)
    }

    /// Reserves memory for messages of `queue`, runs the call that fetches them, and then reserves memory for the
    /// response. Their size is not known beforehand, so it is estimated from the queue's recent fetches.
    pub(crate) async fn fetch_within_budget<T, E: From<CallError>>(
        &self,
        queue: &str,
        call: impl Future<Output = Result<T, E>>,
        messages: impl for<'a> FnOnce(&'a T) -> Vec<&'a Message>,
    ) -> Result<T, E> {
        let (traffic, budget) = (self.traffic(queue), &self.resources.budget);
        let guess = traffic.next_fetch_reserve_bytes();
        // Reserve from the queue's pool first, so that many requests for one queue do not delay those for other queues.
        let reserved = async {
            let share = traffic.fetches.reserve(guess).await;
            (share, budget.fetches.pool_for_size(guess).reserve(guess).await)
        };
        let _held = wait_for_capacity(reserved).await.ok_or_else(out_of_memory_error)?;
        let fetched = call.await?;
        let (bytes, written) = raw_and_encoded_bytes(&messages(&fetched));
        if written > 0 {
            traffic.record_fetch_size(bytes);
            self.reserve_response_memory(written).await?;
        }
        Ok(fetched)
    }

    /// Like [`fetch_within_budget`](Self::fetch_within_budget), for a small receive that is expected to return at most
    /// `guess` bytes. Many of these run at once, so one that returns more must not hold its messages while it waits for
    /// memory: unless its response can be reserved at once, its result is dropped and this returns `None`.
    pub(crate) async fn fetch_small_receive<T, E: From<CallError>>(
        &self,
        traffic: &QueueTraffic,
        guess: usize,
        call: impl Future<Output = Result<T, E>>,
        messages: impl for<'a> FnOnce(&'a T) -> Vec<&'a Message>,
    ) -> Result<Option<T>, E> {
        let budget = &self.resources.budget;
        let reserved = async {
            let share = traffic.small_receives.reserve(guess).await;
            (share, budget.small_receives.reserve(guess).await)
        };
        let _room = wait_for_capacity(reserved).await.ok_or_else(out_of_memory_error)?;
        Ok(self.admit_small_receive(traffic, guess, call.await?, messages).await?)
    }

    /// Reserves memory for the response to a small receive. `None` if it was larger than `guess`, and has no room.
    pub(crate) async fn admit_small_receive<T>(
        &self,
        traffic: &QueueTraffic,
        guess: usize,
        fetched: T,
        messages: impl for<'a> FnOnce(&'a T) -> Vec<&'a Message>,
    ) -> Result<Option<T>, CallError> {
        let budget = &self.resources.budget;
        let (bytes, written) = raw_and_encoded_bytes(&messages(&fetched));
        if written == 0 {
            return Ok(Some(fetched));
        }
        traffic.record_fetch_size(bytes);
        if bytes <= guess {
            self.reserve_response_memory(written).await?;
        } else if let Some(room) = budget.answers.pool_for_size(written).try_reserve(written) {
            self.room.set(Some(room));
        } else {
            return Ok(None);
        }
        Ok(Some(fetched))
    }

    /// Waits until there is memory to fetch a page of a list, and for its response.
    pub(crate) async fn admit_listing(&self) -> Result<MemoryReservation, CallError> {
        let fetch = wait_for_capacity(self.resources.budget.listings.reserve(FETCH_BYTES_MIN))
            .await
            .ok_or_else(out_of_memory_error)?;
        self.reserve_response_memory(FETCH_BYTES_MIN).await.map(|()| fetch)
    }

    async fn reserve_response_memory(&self, bytes: usize) -> Result<(), CallError> {
        let room = self.resources.budget.answers.pool_for_size(bytes).reserve(bytes);
        self.room.set(Some(wait_for_capacity(room).await.ok_or_else(out_of_memory_error)?));
        Ok(())
    }

    /// Completes if this request is large and other requests wait for the memory that it holds.
    pub(crate) async fn wait_until_memory_contended(&self) {
        if self.request_bytes <= SMALL_BODY_BYTES {
            return std::future::pending().await;
        }
        while !self.resources.budget.requests.pool_for_size(self.request_bytes).is_contended() {
            sleep(STALL_TIMEOUT).await;
        }
    }
}

/// Returns the raw size of these messages, and an upper bound on their encoded size in a response.
fn raw_and_encoded_bytes(messages: &[&Message]) -> (usize, usize) {
    let (mut bytes, mut written) = (0, 0);
    for message in messages {
        let headers = message.headers.iter().flat_map(|(name, value)| [name, value]);
        for part in headers.map(String::as_bytes).chain([&message.body[..]]) {
            bytes += part.len();
            written += escaped_bytes_max(part);
        }
        written += MESSAGE_OVERHEAD_BYTES;
    }
    (bytes, written)
}

/// An upper bound on the size of these bytes in JSON or XML, whether as escaped text or in base64.
fn escaped_bytes_max(bytes: &[u8]) -> usize {
    let is_escaped = |byte: u8| {
        (byte < b' ') | (byte == b'"') | (byte == b'\\') | (byte == b'&') | (byte | 2 == b'>')
    };
    // Counted in bytes and without branches, so that the loop is vectorised. `<` and `>` differ in one bit.
    let count = |chunk: &[u8]| chunk.iter().fold(0, |sum, byte| sum + u8::from(is_escaped(*byte)));
    let escaped: usize = bytes.chunks(128).map(|chunk| usize::from(count(chunk))).sum();
    bytes.len() + bytes.len() / 3 + 5 * escaped
}

fn out_of_memory_error() -> CallError {
    let trouble = "this node is out of buffer memory for responses".to_owned();
    Rejected::Deadline { timeout: CAPACITY_WAIT_TIMEOUT, trouble }.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exactly_the_bytes_that_json_or_xml_escapes_count_sixfold() {
        for byte in 0..=255 {
            let is_escaped = byte < b' ' || br#""\&<>"#.contains(&byte);
            assert_eq!(escaped_bytes_max(&[byte; 300]), 400 + 1_500 * usize::from(is_escaped));
        }
    }
}
