//! Shares the memory for responses among clients: puts large responses off, and disconnects stalled readers.

use super::{Client, Clients};
use crate::log;
use bytes::BytesMut;
use engine::api::Token;
use engine::engine::ResponseBudget;
use engine::time::Micros;

/// A client has stalled if it makes no progress for this long.
const STALL_TIMEOUT: Micros = Micros::from_secs(1);
/// A response of this size is never put off: its substitute would save little.
const TINY_RESPONSE_BYTES: usize = 1024;
/// With this much unread, a client counts as one that holds memory.
const BACKLOG_BYTES: usize = 16 * 1024;

impl Clients {
    pub(crate) fn response_budget(&self) -> ResponseBudget {
        self.responses.budget()
    }

    /// Notes that the engine has put a response off.
    pub(crate) fn note_put_off(&mut self, token: Token) {
        self.is_starving |= self.client_of(token).is_some_and(Client::keeps_up);
    }

    /// Disconnects stalled readers, if a client that keeps up has lacked their memory.
    pub(super) fn disconnect_stalled_readers(&mut self, now: Micros) {
        let ResponseBudget { used, max } = self.response_budget();
        if used < max / 2 || now < self.stall_check_at || !std::mem::take(&mut self.is_starving) {
            return;
        }
        self.stall_check_at = now + STALL_TIMEOUT;
        for client in self.connections.values().filter(|it| it.outbound.is_stalled()) {
            if let Some(suppressed) = self.log_limit.try_admit_line(now) {
                let (address, waiting) = (client.address, client.outbound.waiting_bytes());
                log::warn!(
                    suppressed,
                    "disconnected the slow client at {address} to free memory: {waiting} bytes of responses are unread"
                );
            }
            client.outbound.abort();
        }
    }
}

impl Client {
    pub(super) fn keeps_up(&self) -> bool {
        self.outbound.waiting_bytes() < BACKLOG_BYTES
    }

    /// Appends a response, unless it is large and either the node or this client has too many unread ones.
    pub(super) fn try_append(
        &self,
        budget: ResponseBudget,
        write: impl FnOnce(&mut BytesMut),
    ) -> bool {
        let has_its_share =
            budget.used >= budget.max / 2 && self.outbound.waiting_bytes() as u64 >= budget.max / 2;
        if !has_its_share && budget.admits(u64::MAX) {
            self.append(write);
            return true;
        }
        let mut frame = BytesMut::new();
        write(&mut frame);
        let is_admitted = frame.len() <= TINY_RESPONSE_BYTES
            || !has_its_share && budget.admits(frame.len() as u64);
        if is_admitted {
            self.append(|out| out.extend_from_slice(&frame));
        }
        is_admitted
    }
}
