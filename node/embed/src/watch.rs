//! Watches: long polls for a change in the reply to a query.

use crate::codec::{self, KnownReply};
use crate::error::Error;
use crate::handle::{Handle, own_reply};
use crate::host::reply::DeferredReply;
use crate::replicable::Replicable;
use bytes::Bytes;
use client::{CallError, Client, ReadFrom};
use std::fmt;
use std::pin::Pin;
use std::sync::Mutex;
use std::time::Duration;

/// How long the leader holds a watch before it is renewed.
const WATCH_SPAN: Duration = Duration::from_secs(30);

/// Slows a watch that keeps waking without a change, as when the leader has other types.
const SPURIOUS_WAKE_UP_PAUSE: Duration = Duration::from_millis(100);

type Request = Pin<Box<dyn Future<Output = Result<bool, CallError>> + Send>>;

/// A request that outlasts a cancelled wait, and is withdrawn when this is dropped.
// The mutex is never locked; it makes this `Sync`.
#[derive(Default)]
pub(crate) struct LongPoll(Option<Mutex<Request>>);

impl fmt::Debug for LongPoll {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("LongPoll").finish_non_exhaustive()
    }
}

impl LongPoll {
    pub(crate) fn start(&mut self, client: &Client, watch: Vec<u8>) {
        let client = client.clone();
        self.0 = Some(Mutex::new(Box::pin(async move {
            client.typed_watch(watch.into(), WATCH_SPAN).await
        })));
    }

    /// Waits for the request, if there is one. Returns false if it has timed out.
    pub(crate) async fn wait(&mut self) -> Result<bool, CallError> {
        let Some(request) = self.0.as_mut().and_then(|it| it.get_mut().ok()) else {
            return Ok(true);
        };
        let is_ready = request.await;
        self.0 = None;
        is_ready
    }
}

/// The changing reply to a query, as a `T`.
pub struct Watch<M: Replicable, T = <M as Replicable>::Reply> {
    handle: Handle<M>,
    query: Result<Bytes, Error>,
    poll: LongPoll,
    /// The wake-ups in a row that brought no change.
    spurious: u32,
    /// The encoded reply that was returned last.
    known: Option<DeferredReply>,
    convert: fn(M::Reply) -> Result<T, Error>,
}

impl<M: Replicable, T> fmt::Debug for Watch<M, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Watch").finish_non_exhaustive()
    }
}

impl<M: Replicable> Handle<M> {
    /// Watches the reply to a query. The leader runs the query again when the state may have changed, so it should be
    /// cheap.
    #[must_use]
    pub fn watch(&self, query: M::Query) -> Watch<M> {
        self.watch_as(&query, Ok)
    }

    pub(crate) fn watch_as<T>(
        &self,
        query: &M::Query,
        convert: fn(M::Reply) -> Result<T, Error>,
    ) -> Watch<M, T> {
        let (handle, query) =
            (self.reading_from(ReadFrom::Leader), codec::encode_query(query).map(Bytes::from));
        Watch { handle, query, poll: LongPoll::default(), spurious: 0, known: None, convert }
    }
}

impl<M: Replicable, T> Watch<M, T> {
    /// At first the current reply, and then the next that differs from the last. Replies that hold only briefly may be
    /// skipped. It follows the leader, and is safe to cancel.
    ///
    /// # Errors
    /// As [`Handle::query`]; the watch can be used again.
    pub async fn next(&mut self) -> Result<T, Error> {
        let query = self.query.clone()?;
        loop {
            if !self.poll.wait().await? {
                self.start_poll(&query);
                continue;
            }
            if self.spurious > 2 {
                tokio::time::sleep(SPURIOUS_WAKE_UP_PAUSE).await;
            }
            let reply = self.handle.encoded_query(query.clone()).await?;
            let changed = self
                .known
                .as_ref()
                .is_none_or(|known| !known.is_same::<M::Reply>(&reply))
                .then(|| own_reply(&reply).and_then(self.convert))
                .transpose()?;
            self.spurious = if changed.is_some() { 0 } else { self.spurious.wrapping_add(1) };
            self.known = Some(reply);
            self.start_poll(&query);
            if let Some(value) = changed {
                return Ok(value);
            }
        }
    }

    /// Names the known reply by its bytes, or by its value if that has just failed.
    fn start_poll(&mut self, query: &[u8]) {
        let name = if self.spurious % 2 == 1 {
            KnownReply::of_value::<M::Reply>
        } else {
            KnownReply::of_bytes
        };
        let known = self.known.as_ref().expect("a poll follows a reply").with_bytes(name);
        self.poll.start(self.handle.client(), codec::encode_watch(query, known));
    }
}
