//! Reads a client's requests, no faster than there is memory for them.
//!
//! Owns the backpressure on the socket, and the keepalives that stand in while it is not read.

use super::Shared;
use super::admitted::{KEEPALIVE_INTERVAL, Throttle};
use crate::memory::own_resident_bytes;
use crate::memory::pool::MemoryReservation;
use crate::net::connection::{ConnectionError, ConnectionId, DecodedFrame, FrameReader, Inbound};
use crate::net::outbound::{Outbound, PROGRESS_BYTES};
use engine::limits::bounds::network::UPLOAD_BYTES_MAX;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncRead;
use tokio::sync::mpsc::Sender;
use tokio::time::{Instant, sleep, sleep_until};

/// An upload has stalled if it takes this long for [`PROGRESS_BYTES`].
const STALL_TIMEOUT: Duration = Duration::from_secs(2);
const HEADROOM_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Capacity for more frames than this is freed after each read.
const FRAMES_KEPT_MAX: usize = 16;
/// Uploads of this size or more wait in order of arrival, so that the largest do not starve.
const LARGE_UPLOAD_BYTES: usize = 64 << 10;

/// A long frame whose memory is reserved in full, so that partial ones cannot deadlock.
struct Upload {
    memory: MemoryReservation,
    bytes: usize,
    received: usize,
    stalls_at: Instant,
}

impl Upload {
    /// Performs one read, unless the upload stalls while others wait for its memory.
    async fn watch(
        &mut self,
        read: impl Future<Output = Result<Option<usize>, ConnectionError>>,
    ) -> Result<Option<usize>, ConnectionError> {
        let stalled = async {
            sleep_until(self.stalls_at).await;
            while !self.memory.has_waiters() {
                sleep(KEEPALIVE_INTERVAL).await;
            }
        };
        let count = tokio::select! {
            biased;
            count = read => count?,
            () = stalled => return Err(ConnectionError::StalledUpload { bytes: self.bytes }),
        };
        self.received += count.unwrap_or(0);
        if self.received >= PROGRESS_BYTES {
            (self.received, self.stalls_at) = (0, Instant::now() + STALL_TIMEOUT);
        }
        Ok(count)
    }
}

/// A client's pings are not read while it is held back, so both ends need other keepalives.
struct Keepalive<'a> {
    inbox: &'a Sender<Inbound>,
    connection: ConnectionId,
    sent_at: Instant,
}

impl Keepalive<'_> {
    async fn during<T>(&mut self, wait: impl Future<Output = T>) -> T {
        let mut wait = pin!(wait);
        loop {
            tokio::select! {
                biased;
                result = &mut wait => return result,
                () = sleep_until(self.sent_at + KEEPALIVE_INTERVAL) => self.sent_at = Instant::now(),
            }
            // If the node is stopping, the connection ends anyway.
            let _ = self.inbox.send(Inbound::HeldBack { connection: self.connection }).await;
        }
    }
}

impl Shared {
    async fn reserve_upload(&self, bytes: usize) -> MemoryReservation {
        let is_affordable = || {
            self.memory
                .resident_bytes_max_for(bytes)
                .is_none_or(|max| own_resident_bytes() <= Some(max))
        };
        loop {
            while !is_affordable() {
                sleep(HEADROOM_CHECK_INTERVAL).await;
            }
            let memory = self.uploads.reserve_with_rank(bytes, bytes.min(LARGE_UPLOAD_BYTES)).await;
            if is_affordable() {
                return memory;
            }
        }
    }

    pub(super) async fn read_calls(
        &self,
        inbox: &Sender<Inbound>,
        connection: ConnectionId,
        reader: &mut FrameReader<impl AsyncRead + Unpin>,
        outbound: &Outbound,
    ) -> Result<(), ConnectionError> {
        let (mut frames, mut upload) = (Vec::new(), None::<Upload>);
        let mut uploading = Throttle::new(KEEPALIVE_INTERVAL);
        let mut keepalive = Keepalive { inbox, connection, sent_at: Instant::now() };
        loop {
            while upload.is_none() && outbound.must_pause_requests() {
                sleep(KEEPALIVE_INTERVAL / 10).await;
            }
            // Each client holds one reference.
            let buffer_bytes = self.memory.buffer_bytes() / Arc::strong_count(&self.responses);
            if let Some(bytes) = reader.long_frame_bytes(buffer_bytes).filter(|_| upload.is_none())
            {
                let memory = keepalive.during(self.reserve_upload(bytes)).await;
                UPLOAD_BYTES_MAX.note_if(memory.is_contended());
                upload = Some(Upload {
                    memory,
                    bytes,
                    received: 0,
                    stalls_at: Instant::now() + STALL_TIMEOUT,
                });
            }
            let read = reader.read_within(buffer_bytes, &mut frames);
            let count = match &mut upload {
                Some(upload) => upload.watch(read).await?,
                None => read.await?,
            };
            if count.is_none() {
                return Ok(());
            }
            if reader.is_within_long_frame() && uploading.admit() {
                // If the node is stopping, the connection ends anyway.
                let _ = inbox.send(Inbound::Uploading { connection }).await;
            }
            if frames.is_empty() {
                continue;
            }
            let bytes = frames.iter().map(|frame| frame.tail.len()).sum();
            let mut share = match self.proposal_room.try_take(bytes) {
                Some(share) => share,
                None => keepalive.during(self.proposal_room.reserve(bytes)).await,
            };
            let room = self.client_room.acquire(&frames).await;
            let mut calls = Vec::with_capacity(frames.len());
            for frame in frames.drain(..) {
                calls.push(DecodedFrame::read(frame)?);
            }
            frames.shrink_to(FRAMES_KEPT_MAX);
            let mut upload = upload.take().map(|it| it.memory);
            if self.proposal_room.undercounts(bytes) {
                share.upload = upload.take();
            }
            if inbox.send(Inbound::Calls { connection, calls, room, share, upload }).await.is_err()
            {
                return Ok(());
            }
        }
    }
}
