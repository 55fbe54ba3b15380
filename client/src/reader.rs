//! Read-only queries on queues, with a choice of consistency.
//!
//! A [`Reader`] reads linearizably from the leader or any node, or reads a node's possibly stale state. Never leases or
//! removes a message. Next: `api` for the calls that change state.

use crate::api::Client;
use crate::error::{CallError, invalid, unexpected};
use crate::freshness::{Read, ReadFrom};
use crate::handover::{IdempotentRequest, ReplyWithBodies};
use crate::message::{Stored, check_count, check_queue, decode};
use bytes::Bytes;
use engine::ids::{MessageId, Position};
use engine::limits;
use queues::{Browsed, Query, QueueInfo, Reply};

/// The maximum number of queues that one call lists: their names, 255 bytes each at most, must fit into one frame's
/// header.
const QUEUES_PER_PAGE: u32 = 1_024;
const _: () = assert!(QUEUES_PER_PAGE as usize * 512 <= limits::FRAME_HEAD_BYTES_MAX);

impl<T> Read<T> {
    fn map<U>(self, map: impl FnOnce(T) -> Result<U, CallError>) -> Result<Read<U>, CallError> {
        let Self { value, at, log_time, node } = self;
        Ok(Read { value: map(value)?, at, log_time, node })
    }
}

/// Reads pages until they have `max` messages, or one is empty.
pub(crate) async fn browse_pages<E, Page: Future<Output = Result<Vec<Stored>, E>>>(
    mut after: Option<Position>,
    max: usize,
    read: impl Fn(Option<Position>, usize) -> Page,
) -> Result<Vec<Stored>, E> {
    let mut all = Vec::new();
    loop {
        let page = read(after, (max - all.len()).min(limits::MESSAGES_PER_RECEIVE_MAX)).await?;
        after = page.last().map(|last| last.place);
        all.extend(page);
        if after.is_none() || all.len() >= max {
            return Ok(all);
        }
    }
}

/// Runs queries with one [`ReadFrom`] setting; see [`Client::reader`].
#[derive(Clone, Debug)]
pub struct Reader {
    client: Client,
    from: ReadFrom,
}

impl Client {
    /// A reader whose queries go to the nodes that `from` selects, and whose results report how fresh they are.
    #[must_use]
    pub fn reader(&self, from: ReadFrom) -> Reader {
        Reader { client: self.clone(), from }
    }

    /// All queues in the order of their names.
    ///
    /// # Errors
    /// See [`CallError`]. A read has no effect, so a timeout is a rejection, never an unknown outcome.
    pub async fn list(&self) -> Result<Vec<QueueInfo>, CallError> {
        Ok(self.reader(ReadFrom::Leader).list().await?.value)
    }
}

impl Reader {
    /// Looks a message up by id, if it is waiting or leased.
    ///
    /// # Errors
    /// See [`CallError`]. A read has no effect, so a timeout is a rejection, never an unknown outcome.
    pub async fn get(&self, queue: &str, id: MessageId) -> Result<Read<Option<Stored>>, CallError> {
        check_queue(queue).map_err(invalid)?;
        let read = self.query(Query::Get { queue: queue.to_owned(), id }).await?;
        read.map(|(reply, bodies)| match reply {
            Reply::Got(found) => found
                .zip(bodies.first())
                .map(|(found, body)| to_stored_message(*found, body))
                .transpose(),
            other => Err(unexpected(&other)),
        })
    }

    /// Returns a page of up to `max` (1 to 4,096) messages of a queue in order, waiting and leased, without receiving
    /// them. Starts after `after`, a [`Stored::place`]. A page of large messages is shorter; only an empty one is the last.
    ///
    /// # Errors
    /// As [`get`](Self::get).
    pub async fn browse(
        &self,
        queue: &str,
        after: Option<Position>,
        max: usize,
    ) -> Result<Read<Vec<Stored>>, CallError> {
        check_queue(queue).map_err(invalid)?;
        check_count(max, limits::MESSAGES_PER_RECEIVE_MAX).map_err(invalid)?;
        let max = u32::try_from(max).expect("checked above");
        let read = self.query(Query::Browse { queue: queue.to_owned(), after, max }).await?;
        read.map(|(reply, bodies)| match reply {
            Reply::Browsed(found) => found
                .into_iter()
                .zip(&bodies)
                .map(|(found, body)| to_stored_message(found, body))
                .collect(),
            other => Err(unexpected(&other)),
        })
    }

    /// All queues, ordered by name. If the list takes several pages, [`Read::at`] is that of the oldest page.
    ///
    /// # Errors
    /// As [`get`](Self::get).
    pub async fn list(&self) -> Result<Read<Vec<QueueInfo>>, CallError> {
        self.list_after(None).await
    }

    /// Lists the queues whose names sort after `first`.
    pub(crate) async fn list_after(
        &self,
        first: Option<String>,
    ) -> Result<Read<Vec<QueueInfo>>, CallError> {
        let mut all = self.list_page(first).await?;
        let mut page_len = all.value.len();
        while page_len >= QUEUES_PER_PAGE as usize {
            let page = self.list_page(all.value.last().map(|queue| queue.name.clone())).await?;
            page_len = page.value.len();
            all.value.extend(page.value);
            if page.at < all.at {
                (all.at, all.log_time, all.node) = (page.at, page.log_time, page.node);
            }
        }
        Ok(all)
    }

    /// The next 1,024 queues whose names sort after `after`, or all that are left.
    ///
    /// # Errors
    /// As [`get`](Self::get).
    pub async fn list_page(
        &self,
        after: Option<String>,
    ) -> Result<Read<Vec<QueueInfo>>, CallError> {
        let page = self.query(Query::List { after, max: QUEUES_PER_PAGE }).await?;
        page.map(|(reply, _)| match reply {
            Reply::Queues(page) => Ok(page),
            other => Err(unexpected(&other)),
        })
    }

    async fn query(&self, query: Query) -> Result<Read<ReplyWithBodies>, CallError> {
        self.client.check_has_queues()?;
        let query = query.encode().into();
        self.client
            .send_sessionless_request(|caller| IdempotentRequest::Query {
                query,
                from: self.from,
                caller,
            })
            .await
    }
}

pub(crate) fn to_stored_message(found: Browsed, body: &Bytes) -> Result<Stored, CallError> {
    let Browsed { receipt, len: _, attempts, unavailable_until, place } = found;
    Ok(Stored { receipt, message: decode(body)?, attempts, unavailable_until, place })
}
