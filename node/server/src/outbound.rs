//! The send queue of one connection: all bytes queued in one iteration of the event loop go out in one write.
//!
//! Shared between the driver, which appends and never waits, and the connection's task, which writes, perhaps on another
//! thread. The writer checks for bytes and goes to sleep under one lock, so no append can miss it.
//! Bounded: an append to a full queue fails, and the caller decides what to do. Next: `connection` for reading.

use crate::window::FlowControlWindow;
use bytes::BytesMut;
use engine::limits::bounds::network as bounds;
use std::future::poll_fn;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Poll, Waker};
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::sync::Notify;

/// A buffer that once grew beyond this is given back to the allocator after it has been written.
const KEPT_BUFFER_BYTES: usize = 1024 * 1024;

/// The queue of bytes towards one connection.
#[derive(Debug)]
pub(crate) struct Outbound {
    pending: Mutex<Pending>,
    bytes_max: usize,
    /// Notified when the connection is to be dropped at once.
    cut: Notify,
}

#[derive(Debug)]
struct Pending {
    bytes: BytesMut,
    /// The bytes of the write in progress, which the socket has not accepted yet.
    writing: usize,
    state: State,
    /// Whether anything was appended since [`Outbound::take_has_appended_flag`] was last called.
    has_appended: bool,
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
    fn new(state: State) -> Self {
        Self { bytes: BytesMut::new(), writing: 0, state, has_appended: false, writer: None }
    }
}

impl Outbound {
    /// A queue for an established connection.
    pub(crate) fn open(bytes_max: usize) -> Self {
        Self::new(bytes_max, State::Open)
    }

    /// A queue for a dialer, reopened for each connection that it makes.
    pub(crate) fn closed(bytes_max: usize) -> Self {
        Self::new(bytes_max, State::Closed)
    }

    fn new(bytes_max: usize, state: State) -> Self {
        let pending = Mutex::new(Pending::new(state));
        Self { pending, bytes_max, cut: Notify::new() }
    }

    fn lock(&self) -> MutexGuard<'_, Pending> {
        lock(&self.pending)
    }

    /// Appends what `write` writes, unless the queue is already full; so one frame may exceed the bound. Without a
    /// connection the bytes are dropped, like a lost message.
    pub(crate) fn append(&self, write: impl FnOnce(&mut BytesMut)) -> Result<(), SendQueueFull> {
        let mut pending = self.lock();
        if pending.state != State::Open {
            return Ok(());
        }
        let waiting = pending.bytes.len() + pending.writing;
        if bounds::CONNECTION_OUTBOUND_BYTES_MAX.note_if(waiting >= self.bytes_max) {
            return Err(SendQueueFull { waiting });
        }
        write(&mut pending.bytes);
        pending.has_appended = true;
        unlock_and_wake_writer(pending);
        Ok(())
    }

    /// If the queue is more than half full, returns the number of queued bytes and that threshold (half the limit).
    pub(crate) fn congestion(&self) -> Option<(usize, usize)> {
        let pending = self.lock();
        let (waiting, half) = (pending.bytes.len() + pending.writing, self.bytes_max / 2);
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
    ) -> Option<BytesMut> {
        poll_fn(|cx| {
            let mut pending = self.lock();
            pending.writing = pending.bytes.len();
            if !pending.bytes.is_empty() {
                let empty = core::mem::take(&mut written);
                return Poll::Ready(Some(core::mem::replace(&mut pending.bytes, empty)));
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
        while let Some(mut bytes) = self.take(written, wakes).await {
            window.write(&mut stream, &bytes).await?;
            // TLS may still buffer some of the bytes.
            stream.flush().await?;
            bytes.clear();
            written = if bytes.capacity() > KEPT_BUFFER_BYTES { BytesMut::new() } else { bytes };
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
        assert_eq!(bytes.as_deref(), Some(b"onetwo".as_slice()));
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
        assert_eq!(bytes.as_deref(), Some(b"kept".as_slice()));
        outbound.append(|bytes| bytes.extend_from_slice(b"late")).unwrap();
        outbound.abort();
        assert_eq!(runtime().block_on(outbound.take(BytesMut::new(), None)), None);
    }

    #[test]
    fn a_writer_hands_every_byte_over_in_order() {
        runtime().block_on(async {
            let (near, mut far) = tokio::io::duplex(3);
            let outbound = Outbound::open(1_000);
            outbound.append(|bytes| bytes.extend_from_slice(b"in pieces")).unwrap();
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
