//! The send queue of one connection: all bytes queued in one iteration of the event loop go out in one write.
//!
//! Shared between the driver, which appends and never waits, and the connection's task, which writes, perhaps on another
//! thread. The writer checks for bytes and goes to sleep under one lock, so no append can miss it.
//! Bounded: an append to a full queue fails, and the caller decides what to do. Next: `connection` for reading.

use crate::net::responses::ResponseMemory;
use crate::net::window::FlowControlWindow;
use bytes::{Bytes, BytesMut};
use engine::limits::bounds::network as bounds;
use std::future::poll_fn;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Poll, Waker};
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::sync::Notify;

/// A buffer that once grew beyond this is given back to the allocator after it has been written.
const KEPT_BUFFER_BYTES: usize = 1024 * 1024;

/// The same for a client's connection, of which there may be thousands.
const KEPT_CLIENT_BUFFER_BYTES: usize = 2 * 1024;
/// A client makes progress when it reads this much.
pub(crate) const PROGRESS_BYTES: usize = 128 * 1024;

/// The queue of bytes towards one connection.
#[derive(Debug)]
pub(crate) struct Outbound {
    pending: Mutex<Pending>,
    bytes_max: usize,
    /// Notified when the connection is to be dropped at once.
    cut: Notify,
    /// What a client's queued bytes are charged to.
    memory: Option<Arc<ResponseMemory>>,
}

#[derive(Debug)]
struct Pending {
    /// What precedes `bytes`: buffers that are shared with the log, and what was queued before each.
    shared: Vec<Bytes>,
    shared_bytes: usize,
    bytes: BytesMut,
    /// The bytes of the write in progress, which the socket has not accepted yet.
    writing: usize,
    state: State,
    /// Whether anything was appended since [`Outbound::take_has_appended_flag`] was last called.
    has_appended: bool,
    /// Whether the queue was empty, or was read from, since [`Outbound::is_stalled`] was last called.
    has_progressed: bool,
    /// The writer, while it waits for bytes or for the connection's end.
    writer: Option<IdleWriter>,
}

#[derive(Debug)]
struct IdleWriter {
    waker: Waker,
    /// Where to leave the waker, in place of calling it.
    wakes: Option<Arc<DeferredWakes>>,
}

/// The writers of one edge that have got bytes. Each is listed once for each time that it went to sleep.
#[derive(Debug, Default)]
pub(crate) struct DeferredWakes(Mutex<Vec<Waker>>);

impl DeferredWakes {
    pub(crate) fn take(&self) -> Vec<Waker> {
        core::mem::take(&mut lock(&self.0))
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    #[cfg(all(test, not(feature = "sim")))]
    interleavings::may_switch_threads();
    mutex.lock().expect("nothing panics while it holds this lock")
}

fn unlock_and_wake_writer(mut pending: MutexGuard<'_, Pending>) {
    let Some(IdleWriter { waker, wakes }) = pending.writer.take() else { return };
    drop(pending);
    match wakes {
        Some(wakes) => lock(&wakes.0).push(waker),
        None => waker.wake(),
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum State {
    /// There is no connection; appended bytes are dropped.
    Closed,
    Open,
    /// The queued bytes are still written, then the connection ends.
    Finishing,
}

/// The send queue is full; nothing was appended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct SendQueueFull {
    /// Bytes already queued.
    pub(crate) waiting: usize,
}

impl Pending {
    fn waiting_bytes(&self) -> usize {
        self.writing + self.shared_bytes + self.bytes.len()
    }

    fn new(state: State) -> Self {
        Self {
            shared: Vec::new(),
            shared_bytes: 0,
            bytes: BytesMut::new(),
            writing: 0,
            state,
            has_appended: false,
            has_progressed: true,
            writer: None,
        }
    }
}

impl Outbound {
    /// A queue for an established connection.
    pub(crate) fn open(bytes_max: usize) -> Self {
        Self::new(bytes_max, State::Open)
    }

    pub(crate) fn of_client(bytes_max: usize, memory: Arc<ResponseMemory>) -> Self {
        Self { memory: Some(memory), ..Self::open(bytes_max) }
    }

    /// A queue for a dialer, reopened for each connection that it makes.
    pub(crate) fn closed(bytes_max: usize) -> Self {
        Self::new(bytes_max, State::Closed)
    }

    fn new(bytes_max: usize, state: State) -> Self {
        let pending = Mutex::new(Pending::new(state));
        Self { pending, bytes_max, cut: Notify::new(), memory: None }
    }

    fn lock(&self) -> MutexGuard<'_, Pending> {
        lock(&self.pending)
    }

    /// Appends what `write` writes, unless the queue is already full; so one frame may exceed the bound. Without a
    /// connection the bytes are dropped, like a lost message.
    pub(crate) fn append(&self, write: impl FnOnce(&mut BytesMut)) -> Result<(), SendQueueFull> {
        self.append_with_shared(|out| {
            write(out);
            Vec::new()
        })
    }

    /// Like [`append`](Self::append), and then queues the buffers that `write` returns without copying them.
    pub(crate) fn append_with_shared(
        &self,
        write: impl FnOnce(&mut BytesMut) -> Vec<Bytes>,
    ) -> Result<(), SendQueueFull> {
        let mut pending = self.lock();
        if pending.state != State::Open {
            return Ok(());
        }
        let waiting = pending.waiting_bytes();
        if bounds::CONNECTION_OUTBOUND_BYTES_MAX.note_if(waiting >= self.bytes_max) {
            return Err(SendQueueFull { waiting });
        }
        let shared = write(&mut pending.bytes);
        if !shared.is_empty() {
            for part in [pending.bytes.split().freeze()].into_iter().chain(shared) {
                pending.shared_bytes += part.len();
                pending.shared.push(part);
            }
        }
        self.memory.iter().for_each(|it| it.charge(pending.waiting_bytes() - waiting));
        pending.has_progressed |= waiting == 0;
        pending.has_appended = true;
        unlock_and_wake_writer(pending);
        Ok(())
    }

    pub(crate) fn waiting_bytes(&self) -> usize {
        self.lock().waiting_bytes()
    }

    /// Whether this client has unread responses although the node has no memory left even for small ones.
    pub(crate) fn must_pause_requests(&self) -> bool {
        self.memory.as_ref().is_some_and(|it| !it.budget().admits(0))
            && self.waiting_bytes() > KEPT_CLIENT_BUFFER_BYTES
    }

    /// Whether bytes have waited without progress since the last call.
    pub(crate) fn is_stalled(&self) -> bool {
        let mut pending = self.lock();
        !core::mem::take(&mut pending.has_progressed) && pending.writing > 0
    }

    /// If the queue is more than half full, returns the number of queued bytes and that threshold (half the limit).
    pub(crate) fn congestion(&self) -> Option<(usize, usize)> {
        let (waiting, half) = (self.waiting_bytes(), self.bytes_max / 2);
        (waiting > half).then_some((waiting, half))
    }

    /// Opens the queue, empty, for a new connection.
    pub(crate) fn reopen(&self) {
        let mut pending = self.lock();
        assert!(pending.state == State::Closed, "one connection at a time");
        *pending = Pending::new(State::Open);
    }

    /// Marks the connection as closed, and drops the queued bytes.
    pub(crate) fn close(&self) {
        let mut pending = self.lock();
        self.memory.iter().for_each(|it| it.release(pending.waiting_bytes()));
        *pending = Pending::new(State::Closed);
    }

    /// Whether anything was appended since the last call.
    pub(crate) fn take_has_appended_flag(&self) -> bool {
        core::mem::take(&mut self.lock().has_appended)
    }

    /// Whether there is a connection.
    #[cfg(test)]
    pub(crate) fn is_open(&self) -> bool {
        self.lock().state == State::Open
    }

    /// Ends the connection once everything so far is written.
    pub(crate) fn finish(&self) {
        let mut pending = self.lock();
        if pending.state == State::Open {
            pending.state = State::Finishing;
        }
        unlock_and_wake_writer(pending);
    }

    /// Ends the connection now; see [`wait_until_aborted`](Self::wait_until_aborted).
    pub(crate) fn abort(&self) {
        self.close();
        self.cut.notify_one();
    }

    /// Completes when the connection is to be dropped.
    pub(crate) async fn wait_until_aborted(&self) {
        self.cut.notified().await;
        // A wake-up may be left over from an earlier connection.
        while self.lock().state != State::Closed {
            self.cut.notified().await;
        }
    }

    /// Takes all queued bytes; `None` when the connection should end. `written` is an empty buffer to reuse.
    async fn take(
        &self,
        mut written: BytesMut,
        wakes: Option<&Arc<DeferredWakes>>,
    ) -> Option<(Vec<Bytes>, BytesMut)> {
        poll_fn(|cx| {
            let mut pending = self.lock();
            if let Some(memory) = self.memory.as_ref().filter(|_| pending.writing > 0) {
                memory.release(pending.writing);
            }
            pending.writing = core::mem::take(&mut pending.shared_bytes) + pending.bytes.len();
            if pending.writing > 0 {
                let empty = core::mem::take(&mut written);
                return Poll::Ready(Some((
                    core::mem::take(&mut pending.shared),
                    core::mem::replace(&mut pending.bytes, empty),
                )));
            }
            if pending.state != State::Open {
                return Poll::Ready(None);
            }
            if pending.writer.as_ref().is_none_or(|writer| !writer.waker.will_wake(cx.waker())) {
                pending.writer =
                    Some(IdleWriter { waker: cx.waker().clone(), wakes: wakes.cloned() });
            }
            Poll::Pending
        })
        .await
    }

    /// Writes queued bytes to the stream as they arrive, until the connection is to end. With `wakes`, bytes that arrive
    /// while the writer is idle wait until those are called.
    pub(crate) async fn write_to(
        &self,
        mut stream: impl AsyncWrite + Unpin,
        window: &FlowControlWindow,
        wakes: Option<&Arc<DeferredWakes>>,
    ) -> std::io::Result<()> {
        let mut written = BytesMut::new();
        let (piece_bytes, kept_bytes) = match self.memory {
            Some(_) => (PROGRESS_BYTES, KEPT_CLIENT_BUFFER_BYTES),
            None => (usize::MAX, KEPT_BUFFER_BYTES),
        };
        while let Some((shared, mut bytes)) = self.take(written, wakes).await {
            for part in shared {
                window.write(&mut stream, &part).await?;
            }
            for piece in bytes.chunks(piece_bytes) {
                window.write(&mut stream, piece).await?;
                self.lock().has_progressed = true;
            }
            // TLS may still buffer some of the bytes.
            stream.flush().await?;
            bytes.clear();
            written = if bytes.capacity() > kept_bytes { BytesMut::new() } else { bytes };
        }
        Ok(())
    }
}

#[cfg(all(test, not(feature = "sim")))]
mod interleavings;

#[cfg(all(test, not(feature = "sim")))]
#[allow(clippy::unwrap_used, reason = "a test may fail")]
mod tests {
    use super::*;

    fn runtime() -> tokio::runtime::Runtime {
        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap()
    }

    #[test]
    fn what_is_appended_before_the_writer_runs_goes_out_in_one_write() {
        let outbound = Outbound::open(1_000);
        outbound.append(|bytes| bytes.extend_from_slice(b"one")).unwrap();
        outbound.append(|bytes| bytes.extend_from_slice(b"two")).unwrap();
        outbound.finish();
        let bytes = runtime().block_on(outbound.take(BytesMut::new(), None));
        assert_eq!(bytes.map(|it| it.1).as_deref(), Some(b"onetwo".as_slice()));
        assert_eq!(runtime().block_on(outbound.take(BytesMut::new(), None)), None);
    }

    #[test]
    fn bytes_being_written_count_towards_the_bound() {
        let outbound = Outbound::open(4);
        outbound.append(|bytes| bytes.extend_from_slice(b"abcd")).unwrap();
        let taken = runtime().block_on(outbound.take(BytesMut::new(), None));
        assert!(taken.is_some());
        assert_eq!(outbound.append(|_| ()), Err(SendQueueFull { waiting: 4 }));
    }

    #[test]
    fn nothing_is_queued_without_a_connection_or_after_an_abort() {
        let outbound = Outbound::closed(1_000);
        outbound.append(|bytes| bytes.extend_from_slice(b"lost")).unwrap();
        outbound.reopen();
        outbound.append(|bytes| bytes.extend_from_slice(b"kept")).unwrap();
        let bytes = runtime().block_on(outbound.take(BytesMut::new(), None));
        assert_eq!(bytes.map(|it| it.1).as_deref(), Some(b"kept".as_slice()));
        outbound.append(|bytes| bytes.extend_from_slice(b"late")).unwrap();
        outbound.abort();
        assert_eq!(runtime().block_on(outbound.take(BytesMut::new(), None)), None);
    }

    #[test]
    fn a_writer_hands_every_byte_over_in_order() {
        runtime().block_on(async {
            let (near, mut far) = tokio::io::duplex(3);
            let outbound = Outbound::open(1_000);
            outbound.append(|bytes| bytes.extend_from_slice(b"in ")).unwrap();
            outbound.append_with_shared(|_| vec!["pi".into(), "ec".into()]).unwrap();
            outbound.append(|bytes| bytes.extend_from_slice(b"es")).unwrap();
            assert_eq!(outbound.waiting_bytes(), 9);
            outbound.finish();
            let window = FlowControlWindow::new(None, ([127, 0, 0, 1], 1).into());
            let mut read = Vec::new();
            let reading = tokio::io::AsyncReadExt::read_to_end(&mut far, &mut read);
            let (written, _) = tokio::join!(outbound.write_to(near, &window, None), reading);
            written.unwrap();
            assert_eq!(read, b"in pieces");
        });
    }

    #[test]
    fn a_stale_abort_does_not_end_the_next_connection() {
        let outbound = Outbound::closed(1_000);
        let mut cx = std::task::Context::from_waker(Waker::noop());
        outbound.abort();
        outbound.reopen();
        let mut wait_until_aborted = std::pin::pin!(outbound.wait_until_aborted());
        assert!(wait_until_aborted.as_mut().poll(&mut cx).is_pending());
        outbound.abort();
        assert!(wait_until_aborted.poll(&mut cx).is_ready());
    }
}
