//! Accepts connections, up to a limit; idle connections never keep new ones out.
//!
//! At the limit, the connection that has been idle longest is evicted. If none is idle, a few spare slots remain, on
//! which health probes are answered and other requests wait for a regular slot. The limit is for all edges together.
//! Next: `edge` and `metrics`, which serve what is accepted.

use server::locked::Locked;
use std::cell::Cell;
use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

pub(crate) const SPARE_SLOTS: usize = 8;
/// A connection that has been idle for less than this may have a request in transit, so it is not evicted.
const IDLE_TIME_BEFORE_EVICTION: Duration = Duration::from_millis(100);
/// Pause while no slot is free, or after a connection could not be accepted.
const ACCEPT_PAUSE: Duration = Duration::from_millis(20);
/// At shutdown, the listener closes once no connection has come for this long, or after [`BACKLOG_DRAIN_ACCEPTS_MAX`]
/// more.
const BACKLOG_DRAIN_TIMEOUT: Duration = Duration::from_millis(1);
const BACKLOG_DRAIN_ACCEPTS_MAX: usize = 4_096;

/// Tracks the open connections of one listener, and enforces its connection limit.
#[derive(Default)]
pub(crate) struct ConnectionSlots {
    max: usize,
    census: Locked<Census>,
    left: Notify,
}

#[derive(Default)]
struct Census {
    open: usize,
    /// How many of the open connections use spare slots.
    spare: usize,
    /// For each idle connection, oldest first: when it became idle, and the signal that evicts it.
    idle: BTreeMap<u64, (Instant, Arc<Notify>)>,
    idle_last: u64,
}

/// The slot of one connection, which starts out idle.
pub(crate) struct ConnectionSlot {
    places: Arc<ConnectionSlots>,
    idle_as: Cell<Option<u64>>,
    eviction: Arc<Notify>,
    is_spare: Cell<bool>,
}

impl ConnectionSlots {
    pub(crate) fn new(max: usize) -> Arc<Self> {
        Arc::new(Self { max, ..Self::default() })
    }

    /// Passes each connection to `serve` until `close` completes, and then closes the socket.
    pub(crate) async fn accept_all(
        self: &Arc<Self>,
        socket: TcpListener,
        close: impl Future<Output = ()>,
        mut serve: impl FnMut(TcpStream, ConnectionSlot),
    ) {
        let mut admit = |stream| serve(stream, ConnectionSlot::new(self.clone()));
        let mut close = pin!(close);
        loop {
            tokio::select! {
                biased;
                () = &mut close => break,
                stream = self.accept(&socket) => admit(stream),
            }
        }
        // Drain the backlog: closing would reset its connections, and proxies do not retry sent requests.
        for _ in 0..BACKLOG_DRAIN_ACCEPTS_MAX {
            let Ok(stream) = timeout(BACKLOG_DRAIN_TIMEOUT, self.accept(&socket)).await else {
                break;
            };
            admit(stream);
        }
    }

    async fn accept(&self, socket: &TcpListener) -> TcpStream {
        loop {
            let left = self.left.notified();
            if self.open() >= self.max + SPARE_SLOTS {
                self.evict();
                let _in_time = timeout(ACCEPT_PAUSE, left).await;
            } else if let Ok((stream, _)) = socket.accept().await {
                return stream;
            } else {
                sleep(ACCEPT_PAUSE).await;
            }
        }
    }

    fn open(&self) -> usize {
        self.census.lock().open
    }

    fn evict(&self) {
        let mut census = self.census.lock();
        let oldest = census.idle.first_entry();
        let oldest = oldest.filter(|it| it.get().0.elapsed() >= IDLE_TIME_BEFORE_EVICTION);
        oldest.into_iter().for_each(|oldest| oldest.remove().1.notify_one());
    }

    /// Whether this listener has ever accepted a connection.
    pub(crate) fn was_ever_used(&self) -> bool {
        self.census.lock().idle_last > 0
    }

    /// Completes when no connection is open.
    pub(crate) async fn wait_until_empty(&self) {
        loop {
            // Made before the check, so that a connection that ends on another edge is not missed.
            let left = self.left.notified();
            if self.open() == 0 {
                return;
            }
            left.await;
        }
    }
}

impl ConnectionSlot {
    fn new(places: Arc<ConnectionSlots>) -> Self {
        let mut census = places.census.lock();
        let is_spare = Cell::new(census.open >= places.max);
        census.spare += usize::from(is_spare.get());
        census.open += 1;
        drop(census);
        if is_spare.get() {
            places.evict();
        }
        let place = Self { places, idle_as: Cell::new(None), eviction: Arc::default(), is_spare };
        place.set_idle();
        place
    }

    /// Marks the connection as waiting for a request, so that it can be evicted without loss.
    pub(crate) fn set_idle(&self) {
        if !self.is_idle() {
            let mut census = self.places.census.lock();
            census.idle_last += 1;
            let number = census.idle_last;
            census.idle.insert(number, (Instant::now(), self.eviction.clone()));
            self.idle_as.set(Some(number));
        }
    }

    pub(crate) fn set_busy(&self) {
        if let Some(number) = self.idle_as.take() {
            self.places.census.lock().idle.remove(&number);
        }
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.idle_as.get().is_some()
    }

    /// Completes when the connection is idle and is evicted for a new one.
    pub(crate) async fn evicted(&self) {
        self.eviction.notified().await;
        // A request may have come since the connection was chosen for eviction.
        while !self.is_idle() {
            self.eviction.notified().await;
        }
    }

    /// Completes when the connection has a regular slot, not a spare one.
    pub(crate) async fn wait_for_regular_slot(&self) {
        while self.is_spare.get() {
            let left = self.places.left.notified();
            if !self.take_regular_slot() && timeout(IDLE_TIME_BEFORE_EVICTION, left).await.is_err()
            {
                self.places.evict();
            }
        }
    }

    fn take_regular_slot(&self) -> bool {
        let mut census = self.places.census.lock();
        let is_free = census.open - census.spare < self.places.max;
        census.spare -= usize::from(is_free);
        self.is_spare.set(!is_free);
        is_free
    }

    /// Whether more connections are open than the limit, in which case each should close after its response.
    pub(crate) fn is_contended(&self) -> bool {
        self.places.open() > self.places.max
    }

    /// The connection limit, for error messages.
    pub(crate) fn max(&self) -> usize {
        self.places.max
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        self.set_busy();
        let mut census = self.places.census.lock();
        census.open -= 1;
        census.spare -= usize::from(self.is_spare.get());
        drop(census);
        self.places.left.notify_waiters();
    }
}
