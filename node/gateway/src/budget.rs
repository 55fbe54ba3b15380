//! The bound on the bytes of all requests and responses in memory, and the reading of a body within it.

use crate::exchange::Rejection;
use bytes::Bytes;
use hyper::StatusCode;
use hyper::body::{Body, Incoming};
use std::cell::Cell;
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::time::Duration;

/// Holds a message of 1 MiB however it is escaped.
const BODY_BYTES_MAX: usize = 8 << 20;
/// Above this, requests are refused until responses have been written.
const BUFFERED_BYTES_MAX: usize = 256 << 20;
const BODY_TIMEOUT: Duration = Duration::from_secs(30);

/// Counts the buffered bytes of all connections.
#[derive(Clone, Default)]
pub(crate) struct Budget(Rc<Cell<usize>>);

/// Bytes that count against the budget until this is dropped.
pub(crate) struct Charge {
    budget: Budget,
    bytes: usize,
}

impl Budget {
    pub(crate) fn charge(&self, bytes: usize) -> Charge {
        self.0.update(|used| used + bytes);
        Charge { budget: self.clone(), bytes }
    }

    /// Reads a whole body. Bytes count as they arrive, so a declared length reserves nothing.
    pub(crate) async fn read(&self, body: Incoming) -> Result<(Bytes, Charge), Rejection> {
        tokio::time::timeout(BODY_TIMEOUT, self.collect(body)).await.unwrap_or_else(|_| {
            let reason = format!("the body did not arrive within {BODY_TIMEOUT:?}; send it again");
            Err(Rejection::new(StatusCode::REQUEST_TIMEOUT, reason))
        })
    }

    async fn collect(&self, mut body: Incoming) -> Result<(Bytes, Charge), Rejection> {
        let (mut bytes, mut charge) = (Vec::new(), self.charge(0));
        loop {
            self.check(body.size_hint().lower().saturating_add(bytes.len() as u64))?;
            let Some(frame) = poll_fn(|cx| Pin::new(&mut body).poll_frame(cx)).await else {
                return Ok((bytes.into(), charge));
            };
            let frame = frame.map_err(|error| {
                Rejection::new(StatusCode::BAD_REQUEST, format!("cannot read the body: {error}"))
            })?;
            bytes.extend_from_slice(&frame.into_data().unwrap_or_default());
            charge = self.charge(bytes.len());
        }
    }

    fn check(&self, body_bytes: u64) -> Result<(), Rejection> {
        if body_bytes > BODY_BYTES_MAX as u64 {
            let reason = format!("the body has {body_bytes} bytes; send at most {BODY_BYTES_MAX}");
            return Err(Rejection::new(StatusCode::PAYLOAD_TOO_LARGE, reason));
        }
        if self.0.get() > BUFFERED_BYTES_MAX {
            let reason = format!("this node buffers over {BUFFERED_BYTES_MAX} bytes; try again");
            return Err(Rejection::new(StatusCode::SERVICE_UNAVAILABLE, reason));
        }
        Ok(())
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.budget.0.update(|used| used - self.bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_are_refused_while_the_budget_is_spent() {
        let budget = Budget::default();
        let status = || budget.check(1).map_err(|rejection| rejection.status);
        let _all = budget.charge(BUFFERED_BYTES_MAX);
        let more = budget.charge(1);
        assert_eq!(status(), Err(StatusCode::SERVICE_UNAVAILABLE));
        drop(more);
        assert_eq!(status(), Ok(()));
    }
}
