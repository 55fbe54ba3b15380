//! TCP flow control: limits the unread bytes on a connection, so that a slow or stalled reader blocks the writer.
//!
//! madsim's network buffers without limit. So a node waits here for space in the send window before it writes, and the
//! fault-injecting proxy (relay) at the other end reports what it has read. Next: `tcp_faults` for the relay and its
//! stalls.

use super::world::{MachineHandle, SharedWorld};
use madsim_tokio::sync::Notify;
use madsim_tokio::time::sleep;
use node::{FlowControlPort, WriteCreditFuture};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// The bandwidth of a connection: 4 Gbit/s.
const BYTES_PER_MILLISECOND: usize = 500_000;

/// For each connection, keyed by the dialer's address: the bytes that a node has written and the proxy has not read.
#[derive(Debug, Default)]
pub(super) struct SendWindows {
    unread: BTreeMap<SocketAddr, usize>,
    read: Arc<Notify>,
}

/// The proxy's reading end of a connection. Flow control applies until this is dropped.
#[derive(Debug)]
pub(super) struct WindowReader {
    shared: SharedWorld,
    caller: SocketAddr,
}

impl WindowReader {
    /// Registers the connection from `caller`.
    pub(super) fn new(shared: &SharedWorld, caller: SocketAddr) -> Self {
        shared.lock().windows.unread.insert(caller, 0);
        Self { shared: shared.clone(), caller }
    }

    /// Reports that the proxy has read this many bytes.
    pub(super) fn report_read(&self, bytes: usize) {
        let windows = &mut self.shared.lock().windows;
        if let Some(unread) = windows.unread.get_mut(&self.caller) {
            // Saturate: bytes that were written before the connection was registered were never counted as unread.
            *unread = unread.saturating_sub(bytes);
            windows.read.notify_waiters();
        }
    }
}

impl Drop for WindowReader {
    fn drop(&mut self) {
        // A panic ends the run, so there is no writer to wake.
        if std::thread::panicking() {
            return;
        }
        let windows = &mut self.shared.lock().windows;
        windows.unread.remove(&self.caller);
        windows.read.notify_waiters();
    }
}

/// Makes a node wait for space in a connection's send window before it writes.
impl FlowControlPort for MachineHandle {
    fn room(&self, caller: SocketAddr, wanted: usize) -> WriteCreditFuture {
        Box::pin(wait_for_send_window(self.clone(), caller, wanted))
    }
}

/// Limits how fast a node writes, so that large answers queue up even without a flow-controlling proxy.
#[derive(Debug)]
pub(super) struct BandwidthLimit;

impl FlowControlPort for BandwidthLimit {
    fn room(&self, _: SocketAddr, wanted: usize) -> WriteCreditFuture {
        Box::pin(async move {
            if wanted > BYTES_PER_MILLISECOND {
                sleep(Duration::from_millis(1)).await;
            }
            wanted.min(BYTES_PER_MILLISECOND)
        })
    }
}

async fn wait_for_send_window(port: MachineHandle, caller: SocketAddr, wanted: usize) -> usize {
    let mut is_held = false;
    loop {
        let read = {
            let world = &mut *port.shared.lock();
            if world.is_healed {
                return wanted;
            }
            let window_bytes = world.scenario.streams.window_bytes;
            let Some(unread) = world.windows.unread.get_mut(&caller) else { return wanted };
            let room = window_bytes.saturating_sub(*unread).min(wanted);
            if room > 0 {
                *unread += room;
                return room;
            }
            world.windows.read.clone()
        };
        // No wake-up is missed after the unlock, because there is only one thread.
        let read = read.notified();
        if !std::mem::replace(&mut is_held, true) {
            port.trace_connection("blocks: its TCP window is full");
        }
        read.await;
    }
}
