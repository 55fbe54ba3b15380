//! Memory limits for all requests and responses, and the reading of request bodies within those limits.
//!
//! Small and large transfers have separate pools, so large ones never delay small ones. A stalled transfer keeps its
//! reservation only while no other request needs the memory. Next: `pool`, and `caller` for the memory of messages
//! fetched from the cluster.

use crate::exchange::Rejection;
use bytes::Bytes;
use engine::limits::memory_budget::MemoryBudget;
use hyper::StatusCode;
use hyper::body::{Body, Incoming};
use server::memory::pool::{MemoryReservation, Pool};
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::Poll;
use std::time::Duration;
use tokio::time::{Sleep, sleep, timeout};

const MIB: usize = 1 << 20;
/// The largest request body. It fits a message of 1 MiB however that is escaped.
pub(crate) const BODY_BYTES_MAX: usize = 8 * MIB;
/// The largest body that counts as small. A larger one is read only after the credentials in the request headers are
/// checked.
pub(crate) const SMALL_BODY_BYTES: usize = 64 << 10;
/// The minimum memory reservation for fetching messages; receives that are expected to be small reserve less.
pub(crate) const FETCH_BYTES_MIN: usize = MIB;
/// How long a request waits for memory before it is refused.
pub(crate) const CAPACITY_WAIT_TIMEOUT: Duration = Duration::from_secs(20);
/// A transfer has stalled if it takes this long to move [`SMALL_BODY_BYTES`].
pub(crate) const STALL_TIMEOUT: Duration = Duration::from_secs(1);
const BODY_TIMEOUT: Duration = Duration::from_secs(30);

/// The memory pools of a gateway. A request is copied about four times on its way into the log, and fetched messages
/// twice.
pub(crate) struct Budget {
    /// Memory for request bodies, held until the request is answered.
    pub(crate) requests: Pools,
    /// Memory for messages that are being fetched from the cluster.
    pub(crate) fetches: Pools,
    /// Memory for messages that are being fetched by receives that are expected to be small. Such a receive returns its
    /// messages to the queue if they do not fit.
    pub(crate) small_receives: Pool,
    /// The same for those that wait at the leader. A poll that finds no room here uses a watch.
    pub(crate) waiting_receives: Pool,
    /// Memory for responses, held until they are written to the socket.
    pub(crate) answers: Pools,
    /// Memory for pages of lists that are being fetched.
    pub(crate) listings: Pool,
    /// The limit for all parsed batches in flight, beyond twice their request bodies. One that does not fit waits unparsed.
    pub(crate) parsed_bytes_max: usize,
    /// The most bytes of one read from a socket. hyper doubles a connection's buffer whenever a read fills it.
    pub(crate) read_bytes_max: usize,
}

/// One pool for small reservations and one for large ones.
pub(crate) struct Pools {
    small_bytes: usize,
    small: Pool,
    large: Pool,
}

impl Pools {
    fn new(small_bytes: usize, small: usize, large: usize) -> Self {
        Self { small_bytes, small: Pool::new(small), large: Pool::new(large) }
    }

    pub(crate) fn pool_for_size(&self, bytes: usize) -> &Pool {
        if bytes <= self.small_bytes { &self.small } else { &self.large }
    }
}

impl Budget {
    /// Creates the pools. Below 1 GiB of process memory they shrink in proportion, down to an eighth of their size.
    pub(crate) fn new(memory_bytes: Option<u64>) -> Self {
        let unit = MemoryBudget::of(memory_bytes).http_unit_bytes();
        Self {
            requests: Pools::new(SMALL_BODY_BYTES, 16 * unit, 24 * unit),
            fetches: Pools::new(FETCH_BYTES_MIN, 20 * unit, 16 * unit),
            small_receives: Pool::new(8 * unit),
            waiting_receives: Pool::new(4 * unit),
            listings: Pool::new(8 * unit),
            parsed_bytes_max: 32 * unit,
            read_bytes_max: match memory_bytes.map(|bytes| bytes >> 30) {
                Some(0) => (8 << 10) - 1,
                Some(1..4) => (16 << 10) - 1,
                _ => usize::MAX,
            },
            answers: Pools::new(256 << 10, 16 * unit, 40 * unit),
        }
    }

    /// Reads a whole body of at most `bytes_max`. Its memory is reserved first, so two partial uploads cannot deadlock.
    pub(crate) async fn read(
        &self,
        body: &mut Incoming,
        bytes_max: usize,
    ) -> Result<(Bytes, Option<MemoryReservation>), Rejection> {
        if body.is_end_stream() {
            return Ok((Bytes::new(), None));
        }
        let declared = body.size_hint().exact();
        check_length(declared.unwrap_or(0), bytes_max)?;
        // A body without a declared length counts as small until it exceeds that size.
        let mut room = declared.map_or(SMALL_BODY_BYTES.min(bytes_max), |bytes| bytes as usize);
        let mut charge = self.reserve(room).await?;
        let mut bytes = Vec::with_capacity(room);
        let mut timers = None;
        loop {
            let next = poll_fn(|cx| Pin::new(&mut *body).poll_frame(cx));
            let expired =
                async { timers.get_or_insert_with(BodyTimers::start).expire(&charge).await };
            let frame = tokio::select! {
                biased;
                frame = next => frame,
                rejection = expired => return Err(rejection),
            };
            let Some(frame) = frame else { return Ok((bytes.into(), Some(charge))) };
            let frame = frame.map_err(|error| {
                Rejection::new(StatusCode::BAD_REQUEST, format!("cannot read the body: {error}"))
            })?;
            let data = frame.into_data().unwrap_or_default();
            let length = bytes.len() + data.len();
            check_length(length as u64, bytes_max)?;
            if length > room {
                (room, charge) = (bytes_max, self.reserve(bytes_max).await?);
            }
            if let Some(BodyTimers { stall, .. }) = &mut timers
                && length / SMALL_BODY_BYTES > bytes.len() / SMALL_BODY_BYTES
            {
                stall.set(sleep(STALL_TIMEOUT));
            }
            bytes.extend_from_slice(&data);
        }
    }

    async fn reserve(&self, bytes: usize) -> Result<MemoryReservation, Rejection> {
        wait_for_capacity(self.requests.pool_for_size(bytes).reserve(bytes)).await.ok_or_else(|| {
            let reason = format!(
                "this node had no buffer memory for a body of {bytes} bytes within {CAPACITY_WAIT_TIMEOUT:?}; retry, \
                 or use another node"
            );
            Rejection::new(StatusCode::SERVICE_UNAVAILABLE, reason)
        })
    }
}

/// Waits for `room`; `None` after [`CAPACITY_WAIT_TIMEOUT`]. Nearly always there is room, and then no timer is made.
pub(crate) async fn wait_for_capacity<T>(room: impl Future<Output = T>) -> Option<T> {
    let mut room = pin!(room);
    match poll_fn(|cx| Poll::Ready(room.as_mut().poll(cx))).await {
        Poll::Ready(room) => Some(room),
        Poll::Pending => Box::pin(timeout(CAPACITY_WAIT_TIMEOUT, room)).await.ok(),
    }
}

/// The timers of a body that did not come with its head.
struct BodyTimers {
    deadline: Pin<Box<Sleep>>,
    stall: Pin<Box<Sleep>>,
}

impl BodyTimers {
    fn start() -> Self {
        Self { deadline: Box::pin(sleep(BODY_TIMEOUT)), stall: Box::pin(sleep(STALL_TIMEOUT)) }
    }

    /// Completes when the body is too late, or stalls while others wait for its memory.
    async fn expire(&mut self, charge: &MemoryReservation) -> Rejection {
        loop {
            tokio::select! {
                biased;
                () = &mut self.deadline => return body_timeout_rejection(format!("within {BODY_TIMEOUT:?}")),
                () = &mut self.stall => {}
            }
            if charge.is_contended() {
                return body_timeout_rejection(
                    "while other requests wait for buffer memory".to_owned(),
                );
            }
            self.stall.set(sleep(STALL_TIMEOUT / 4));
        }
    }
}

fn check_length(bytes: u64, bytes_max: usize) -> Result<(), Rejection> {
    if bytes <= bytes_max as u64 {
        return Ok(());
    }
    let reason = format!("the body has {bytes} bytes; send at most {bytes_max}");
    Err(Rejection::new(StatusCode::PAYLOAD_TOO_LARGE, reason))
}

fn body_timeout_rejection(when: String) -> Rejection {
    let reason = format!("the body did not arrive {when}; send it again");
    Rejection::new(StatusCode::REQUEST_TIMEOUT, reason)
}
