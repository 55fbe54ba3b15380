//! Watches: long polls for a change in the reply to a query.

use crate::codec::{self, KnownReply};
use crate::error::Error;
use crate::handle::Handle;
use crate::host::reply::is_same_reply;
use crate::replicable::Replicable;
use crate::resumable::Resumable;
use bytes::Bytes;
use client::{Client, ReadFrom};
use std::fmt;
use std::time::Duration;

/// How long the leader holds a watch before it is renewed.
pub(crate) const WATCH_SPAN: Duration = Duration::from_secs(30);

/// Slows a watch that keeps waking without a change, as when the leader has other types.
const SPURIOUS_WAKE_UP_PAUSE: Duration = Duration::from_millis(100);

/// The changing reply to a query, as a `T`.
pub struct Watch<M: Replicable, T = <M as Replicable>::Reply> {
    client: Client,
    query: Result<Bytes, Error>,
    call: Resumable<Result<Bytes, Error>>,
    /// The wake-ups in a row that brought no change.
    spurious: u32,
    /// The encoded reply that was returned last.
    known: Option<Bytes>,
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
        let (client, query) = (self.client().clone(), codec::encode_query(query).map(Bytes::from));
        Watch { client, query, call: Resumable::IDLE, spurious: 0, known: None, convert }
    }
}

impl<M: Replicable, T> Watch<M, T> {
    /// At first the current reply, and then the next that differs from the last. Replies that hold only briefly may be
    /// skipped. It follows the leader, and is safe to cancel.
    ///
    /// # Errors
    /// As [`Handle::query`]; the watch can be used again. After [`Error::UndecodableEntry`] it waits for the next change.
    pub async fn next(&mut self) -> Result<T, Error> {
        let query = self.query.clone()?;
        loop {
            let Self { client, call, spurious, known, convert, .. } = self;
            let reply = call
                .resume_or(|| {
                    // The known reply is named by its bytes, or by its value if that has just failed.
                    let name = if *spurious % 2 == 1 {
                        KnownReply::of_value::<M::Reply>
                    } else {
                        KnownReply::of_bytes
                    };
                    let watch =
                        known.as_ref().map(|it| codec::encode_watch(&query, name(it)).into());
                    Box::pin(wait_and_query(client.clone(), watch, query.clone(), *spurious))
                })
                .await?;
            if known.as_ref().is_some_and(|it| is_same_reply::<M::Reply>(it, &reply)) {
                (*spurious, *known) = (spurious.wrapping_add(1), Some(reply));
                continue;
            }
            let value = Handle::<M>::reply_to_query(&query, &reply).and_then(*convert);
            if matches!(value, Ok(_) | Err(Error::UndecodableEntry { .. })) {
                (*spurious, *known) = (0, Some(reply));
            }
            return value;
        }
    }

    /// Skips the first query, for a caller that knows its reply.
    pub(crate) fn after(self, reply: &M::Reply) -> Self {
        Self { known: Some(codec::encode_reply(reply, usize::MAX).into()), ..self }
    }
}

async fn wait_and_query(
    client: Client,
    watch: Option<Bytes>,
    query: Bytes,
    spurious: u32,
) -> Result<Bytes, Error> {
    if let Some(watch) = watch {
        while !client.typed_watch(watch.clone(), WATCH_SPAN).await? {}
    }
    if spurious > 2 {
        tokio::time::sleep(SPURIOUS_WAKE_UP_PAUSE).await;
    }
    client.typed_query(query, ReadFrom::Leader).await?.ok_or(Error::ReplyTooLarge)
}
