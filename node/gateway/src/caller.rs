//! Whoever sent one request: the account under which it runs, and what the request holds.
//!
//! Next: `account` for what the requests of a user share, `receive` and `fence` for calls that need more care.

use crate::account::{Account, Known};
use crate::budget::{Budget, ROOM_TIMEOUT, SMALL_BODY_BYTES, STALL};
use crate::exchange::Request;
use crate::lifecycle::Lifecycle;
use crate::pool::Charge;
use crate::traffic::Traffic;
use client::{CallError, Client, QueueError, Rejected, Withdrawal};
use engine::agreement::LEVEL_CALLS;
use engine::hlc::Hlc;
use engine::queue::Message;
use engine::timekeeping::Timeline;
use std::cell::Cell;
use std::ops::Deref;
use std::rc::Rc;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

/// An answer's bytes for one message, beside its body and headers.
const MESSAGE_OVERHEAD_BYTES: usize = 1 << 10;

/// What all requests of a gateway share.
pub(crate) struct Resources {
    pub(crate) budget: Budget,
    pub(crate) lifecycle: Lifecycle,
    /// The cluster's level, as far as the node has applied it.
    pub(crate) level: watch::Receiver<u16>,
    pub(crate) timeline: watch::Receiver<Timeline>,
    /// Work that outlives its request holds a receiver, and a stop waits until none is left.
    pub(crate) background: watch::Sender<()>,
}

pub(crate) struct Caller {
    /// Its calls are withdrawn when the request ends without their answers.
    pub(crate) client: Client,
    pub(crate) account: Rc<Account>,
    pub(crate) resources: Rc<Resources>,
    pub(crate) withdrawal: Withdrawal,
    request_bytes: usize,
    /// Room for the answer, until that is made.
    room: Cell<Option<Charge>>,
}

impl Deref for Caller {
    type Target = Account;

    fn deref(&self) -> &Account {
        &self.account
    }
}

impl Caller {
    pub(crate) async fn new(
        account: Rc<Account>,
        resources: Rc<Resources>,
        request: &Request,
    ) -> Self {
        let withdrawal: Withdrawal = request.extensions().get().cloned().unwrap_or_default();
        let (request_bytes, room) = (request.body().len(), Cell::default());
        let client = account.client_for(request_bytes).await.with_withdrawal(&withdrawal);
        Self { client, account, resources, withdrawal, request_bytes, room }
    }

    /// Whether the cluster can tell late and repeated calls. Until all members are upgraded, calls go without that.
    pub(crate) fn has_calls(&self) -> bool {
        *self.resources.level.borrow() >= LEVEL_CALLS
    }

    /// A stamp or deadline in milliseconds since 1970, UTC.
    pub(crate) fn utc_millis(&self, stamp: Hlc) -> u64 {
        self.resources.timeline.borrow().utc(stamp).millis()
    }

    /// Describes a queue linearizably, and caches the result.
    pub(crate) async fn describe(&self, queue: &str) -> Result<Rc<Known>, QueueError> {
        self.remember(queue, self.client.queue(queue).describe().await)
    }

    /// Runs a call that brings messages of `queue` once there is room for them, and returns once there is room for an
    /// answer that shows them. Their size is not known beforehand, so it is guessed from the queue's last ones.
    pub(crate) async fn fetch<T, E: From<CallError>>(
        &self,
        queue: &str,
        call: impl Future<Output = Result<T, E>>,
        messages: impl for<'a> FnOnce(&'a T) -> Vec<&'a Message>,
    ) -> Result<T, E> {
        let (traffic, budget) = (self.traffic(queue), &self.resources.budget);
        let guess = traffic.fetch_bytes();
        // The queue's share comes first, so that a crowd at one queue does not stand before the others.
        let reserved = async {
            let share = traffic.fetches.reserve(guess).await;
            (share, budget.fetches.of(guess).reserve(guess).await)
        };
        let _held = timeout(ROOM_TIMEOUT, reserved).await.map_err(|_| no_room())?;
        let fetched = call.await?;
        let (bytes, written) = measure(&messages(&fetched));
        if written > 0 {
            traffic.note_fetched(bytes);
            self.reserve_answer(written).await?;
        }
        Ok(fetched)
    }

    /// Like [`fetch`](Self::fetch), for a receive that is expected to bring at most `guess` bytes, which is little. Many
    /// of those run at once, so one that brings more must not wait with it: unless its answer has room at once, its
    /// result is dropped, and this returns `None`.
    pub(crate) async fn fetch_small<T, E: From<CallError>>(
        &self,
        traffic: &Traffic,
        guess: usize,
        call: impl Future<Output = Result<T, E>>,
        messages: impl for<'a> FnOnce(&'a T) -> Vec<&'a Message>,
    ) -> Result<Option<T>, E> {
        let budget = &self.resources.budget;
        let reserved = async {
            let share = traffic.small_receives.reserve(guess).await;
            (share, budget.small_receives.reserve(guess).await)
        };
        let _room = timeout(ROOM_TIMEOUT, reserved).await.map_err(|_| no_room())?;
        let fetched = call.await?;
        let (bytes, written) = measure(&messages(&fetched));
        if written == 0 {
            return Ok(Some(fetched));
        }
        traffic.note_fetched(bytes);
        if bytes <= guess {
            self.reserve_answer(written).await?;
        } else if let Some(room) = budget.answers.of(written).try_reserve(written) {
            self.room.set(Some(room));
        } else {
            return Ok(None);
        }
        Ok(Some(fetched))
    }

    async fn reserve_answer(&self, bytes: usize) -> Result<(), CallError> {
        let room = self.resources.budget.answers.of(bytes).reserve(bytes);
        self.room.set(Some(timeout(ROOM_TIMEOUT, room).await.map_err(|_| no_room())?));
        Ok(())
    }

    /// Completes if this request is large and others wait for its room.
    pub(crate) async fn in_the_way(&self) {
        if self.request_bytes <= SMALL_BODY_BYTES {
            return std::future::pending().await;
        }
        while !self.resources.budget.requests.of(self.request_bytes).is_contended() {
            sleep(STALL).await;
        }
    }
}

/// The bytes of these messages, and the most that they take in an answer.
fn measure(messages: &[&Message]) -> (usize, usize) {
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

/// What these bytes take at most in JSON or XML, as text or in base64.
fn escaped_bytes_max(bytes: &[u8]) -> usize {
    let is_escaped = |byte: &&u8| matches!(byte, ..b' ' | b'"' | b'\\' | b'&' | b'<' | b'>');
    bytes.len() + bytes.len() / 3 + 5 * bytes.iter().filter(is_escaped).count()
}

fn no_room() -> CallError {
    let trouble = "this node has no room for more messages in answers".to_owned();
    Rejected::Deadline { timeout: ROOM_TIMEOUT, trouble }.into()
}
