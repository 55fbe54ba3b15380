//! Accepts connections, up to a limit; idle connections never keep new ones out.
//!
//! At the limit, the connection that has been idle longest is evicted. If none is idle, a few spare slots remain, on
//! which health probes are answered and other requests wait for a regular slot. Next: `connection` and `metrics`, which
//! serve what is accepted.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

const SPARE_SLOTS: usize = 8;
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
    open: Cell<usize>,
    /// How many of the open connections use spare slots.
    spare: Cell<usize>,
    /// For each idle connection, oldest first: when it became idle, and the signal that evicts it.
    idle: RefCell<BTreeMap<u64, (Instant, Rc<Notify>)>>,
    idle_last: Cell<u64>,
    left: Notify,
}

/// The slot of one connection, which starts out idle.
pub(crate) struct ConnectionSlot {
    places: Rc<ConnectionSlots>,
    idle_as: Cell<Option<u64>>,
    eviction: Rc<Notify>,
    is_spare: Cell<bool>,
}

impl ConnectionSlots {
    pub(crate) fn new(max: usize) -> Rc<Self> {
        Rc::new(Self { max, ..Self::default() })
    }

    /// Spawns `serve` for each connection until `close` completes, and then closes the socket.
    pub(crate) async fn accept_all<F: Future + 'static>(
        self: &Rc<Self>,
        socket: TcpListener,
        close: impl Future<Output = ()>,
        serve: impl Fn(TcpStream, ConnectionSlot) -> F,
    ) {
        let admit = |stream| {
            let served = serve(stream, ConnectionSlot::new(self.clone()));
            tokio::task::spawn_local(async { drop(served.await) });
        };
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
            if self.open.get() >= self.max + SPARE_SLOTS {
                self.evict();
                let _in_time = timeout(ACCEPT_PAUSE, self.left.notified()).await;
            } else if let Ok((stream, _)) = socket.accept().await {
                return stream;
            } else {
                sleep(ACCEPT_PAUSE).await;
            }
        }
    }

    fn evict(&self) {
        let mut idle = self.idle.borrow_mut();
        let oldest = idle
            .first_entry()
            .filter(|oldest| oldest.get().0.elapsed() >= IDLE_TIME_BEFORE_EVICTION);
        oldest.into_iter().for_each(|oldest| oldest.remove().1.notify_one());
    }

    /// Whether this listener has ever accepted a connection.
    pub(crate) fn was_ever_used(&self) -> bool {
        self.idle_last.get() > 0
    }

    /// Completes when no connection is open.
    pub(crate) async fn wait_until_empty(&self) {
        while self.open.get() > 0 {
            self.left.notified().await;
        }
    }
}

impl ConnectionSlot {
    fn new(places: Rc<ConnectionSlots>) -> Self {
        let is_spare = Cell::new(places.open.get() >= places.max);
        if is_spare.get() {
            places.evict();
            places.spare.update(|spare| spare + 1);
        }
        places.open.update(|open| open + 1);
        let place = Self { places, idle_as: Cell::new(None), eviction: Rc::default(), is_spare };
        place.set_idle();
        place
    }

    /// Marks the connection as waiting for a request, so that it can be evicted without loss.
    pub(crate) fn set_idle(&self) {
        if !self.is_idle() {
            let number = self.places.idle_last.get() + 1;
            self.places.idle_last.set(number);
            self.places.idle.borrow_mut().insert(number, (Instant::now(), self.eviction.clone()));
            self.idle_as.set(Some(number));
        }
    }

    pub(crate) fn set_busy(&self) {
        if let Some(number) = self.idle_as.take() {
            self.places.idle.borrow_mut().remove(&number);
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
        let places = &self.places;
        while self.is_spare.get() {
            if places.open.get() - places.spare.get() < places.max {
                self.is_spare.set(false);
                places.spare.update(|spare| spare - 1);
            } else if timeout(IDLE_TIME_BEFORE_EVICTION, places.left.notified()).await.is_err() {
                places.evict();
            }
        }
    }

    /// Whether more connections are open than the limit, in which case each should close after its response.
    pub(crate) fn is_contended(&self) -> bool {
        self.places.open.get() > self.places.max
    }

    /// The connection limit, for error messages.
    pub(crate) fn max(&self) -> usize {
        self.places.max
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        self.set_busy();
        self.places.open.update(|open| open - 1);
        self.places.spare.update(|spare| spare - usize::from(self.is_spare.get()));
        self.places.left.notify_waiters();
    }
}
