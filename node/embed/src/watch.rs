//! Watches: long polls for a change in the reply to a query.

use crate::codec;
use crate::handle::{Error, Handle, own_reply};
use crate::replicable::Replicable;
use bytes::Bytes;
use client::ReadFrom;
use std::fmt;
use std::time::Duration;

/// How long the leader holds a watch before it is renewed, and so after it was dropped.
const WATCH_SPAN: Duration = Duration::from_secs(30);

/// The changing reply to a query, as a `T`.
pub struct Watch<M: Replicable, T = <M as Replicable>::Reply> {
    handle: Handle<M>,
    query: Bytes,
    /// The encoded reply that was returned last.
    known: Option<Vec<u8>>,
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
            (self.reading_from(ReadFrom::Leader), codec::encode_query(query).into());
        Watch { handle, query, known: None, convert }
    }
}

impl<M: Replicable, T> Watch<M, T> {
    /// At first the current reply, and then the next that differs from the last. Replies that hold only briefly may be
    /// skipped. It follows the leader, and is safe to cancel.
    ///
    /// # Errors
    /// As [`Handle::query`]; the watch can be used again.
    pub async fn next(&mut self) -> Result<T, Error> {
        loop {
            if let Some(known) = &self.known {
                let watch = codec::encode_watch(&self.query, known).into();
                if !self.handle.client().typed_watch(watch, WATCH_SPAN).await? {
                    continue;
                }
            }
            let reply = self.handle.encoded_query(self.query.clone()).await?;
            if self.known.as_deref() != Some(reply.bytes()) {
                let value = own_reply(&reply).and_then(self.convert)?;
                self.known = Some(reply.bytes().to_vec());
                return Ok(value);
            }
        }
    }
}
