//! Read-only queries on queues, with a choice of consistency.
//!
//! A [`Reader`] reads linearizably from the leader or any node, or reads a node's possibly stale state. Never takes a
//! message. Next: `api` for the calls that change state.

use crate::api::{Client, decode, invalid, unexpected};
use crate::error::CallError;
use crate::handover::{Answered, Ask, Caller};
use crate::message::{Stored, check_count, check_queue};
use bytes::Bytes;
use engine::hlc::Hlc;
use engine::ids::{LogIndex, MessageId, NodeId, Position};
use engine::limits;
use engine::queue::{Browsed, Query, QueueInfo, Reply};

/// Queues that one call lists: their names, 255 bytes each at most, must fit into one frame's head.
const LIST_PAGE: u32 = 1_024;
const _: () = assert!(LIST_PAGE as usize * 512 <= limits::FRAME_HEAD_BYTES_MAX);

/// Which node answers a read, and how fresh the answer is.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Default, Debug)]
pub enum ReadFrom {
    /// The leader. The read sees everything acknowledged before it began.
    #[default]
    Leader,
    /// Any node, after it gets a read index from the leader. Equally fresh, with less load on the leader.
    Anywhere,
    /// Any node, at once, from its applied state, however old. Works without a leader.
    Stale,
}

/// An answer, and when it was true.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Read<T> {
    /// The result of the query.
    pub value: T,
    /// The index of the last entry that the result reflects.
    pub at: LogIndex,
    /// For a stale read, that entry's stamp. On a busy cluster it shows the age of the result.
    pub log_time: Option<Hlc>,
    /// The node that answered.
    pub node: NodeId,
}

impl<T> Read<T> {
    fn map<U>(self, map: impl FnOnce(T) -> Result<U, CallError>) -> Result<Read<U>, CallError> {
        let Self { value, at, log_time, node } = self;
        Ok(Read { value: map(value)?, at, log_time, node })
    }
}

/// Runs queries with one [`ReadFrom`] setting; see [`Client::reader`].
#[derive(Clone, Debug)]
pub struct Reader {
    client: Client,
    from: ReadFrom,
}

impl Reader {
    pub(crate) fn new(client: Client, from: ReadFrom) -> Self {
        Self { client, from }
    }

    /// Looks a message up by id, if it is waiting or leased.
    ///
    /// # Errors
    /// See [`CallError`]. A read has no effect, so a timeout is a rejection, never an unknown outcome.
    pub async fn get(&self, queue: &str, id: MessageId) -> Result<Read<Option<Stored>>, CallError> {
        check_queue(queue).map_err(invalid)?;
        let read = self.query(Query::Get { queue: queue.to_owned(), id }).await?;
        read.map(|(reply, bodies)| match reply {
            Reply::Got(found) => {
                found.zip(bodies.first()).map(|(found, body)| stored(*found, body)).transpose()
            }
            other => Err(unexpected(&other)),
        })
    }

    /// Returns up to `max` (1 to 4,096) messages of a queue in order, waiting and leased, without receiving them.
    /// Starts after `after`, a [`Stored::place`].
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
            Reply::Browsed(found) => {
                found.into_iter().zip(&bodies).map(|(found, body)| stored(found, body)).collect()
            }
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
        let mut all: Option<Read<Vec<QueueInfo>>> = None;
        loop {
            let last = all.as_ref().and_then(|all| all.value.last());
            let after = last.map(|queue| queue.name.clone()).or_else(|| first.clone());
            let page = self.query(Query::List { after, max: LIST_PAGE }).await?;
            let page = page.map(|(reply, _)| match reply {
                Reply::Queues(page) => Ok(page),
                other => Err(unexpected(&other)),
            })?;
            let is_last = page.value.len() < LIST_PAGE as usize;
            all = Some(match all {
                None => page,
                Some(before) => join(before, page),
            });
            if let Some(all) = all.take_if(|_| is_last) {
                return Ok(all);
            }
        }
    }

    async fn query(&self, query: Query) -> Result<Read<Answered>, CallError> {
        let (caller, answer) = Caller::new(self.client.timeout());
        self.client.ask(Ask::Query { query, from: self.from, caller }, answer).await
    }
}

fn join(mut before: Read<Vec<QueueInfo>>, page: Read<Vec<QueueInfo>>) -> Read<Vec<QueueInfo>> {
    before.value.extend(page.value);
    if page.at < before.at {
        (before.at, before.log_time, before.node) = (page.at, page.log_time, page.node);
    }
    before
}

fn stored(found: Browsed, body: &Bytes) -> Result<Stored, CallError> {
    let Browsed { receipt, len: _, attempts, unavailable_until, place } = found;
    Ok(Stored { receipt, message: decode(body)?, attempts, unavailable_until, place })
}
