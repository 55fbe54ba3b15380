//! A reply that the worker computes after the engine has it, and the bound on those that sessions cache.

use crate::codec::{self, REPLY_BYTES_MAX, TypedReply};
use crate::machine::Data;
use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

/// Replies of up to this size are bounded by their number alone.
const SMALL_REPLY_BYTES: usize = 1_024;
/// Room for two of the largest replies.
const CACHE_BYTES_MIN: u64 = 32 << 20;

/// The place for an encoded reply.
#[derive(Default, Debug)]
pub(crate) struct Slot(Mutex<Option<Vec<u8>>>);

impl Slot {
    fn lock(&self) -> MutexGuard<'_, Option<Vec<u8>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The first reply counts.
    pub(super) fn fill(&self, reply: Vec<u8>) {
        self.lock().get_or_insert(reply);
    }
}

/// An encoded reply, now or later.
#[derive(Clone, Debug)]
pub(crate) struct DeferredReply(pub(super) Arc<Slot>);

impl DeferredReply {
    pub(crate) fn pending() -> Self {
        Self(Arc::default())
    }

    pub(crate) fn ready(bytes: Vec<u8>) -> Self {
        Self(Arc::new(Slot(Mutex::new(Some(bytes)))))
    }

    pub(super) fn is_pending(&self) -> bool {
        self.0.lock().is_none()
    }

    pub(crate) fn with_bytes<T>(&self, read: impl FnOnce(&[u8]) -> T) -> T {
        read(
            self.0
                .lock()
                .as_ref()
                .expect("the engine sends and saves only replies that are computed"),
        )
    }

    /// Whether two computed replies are the same `R`.
    #[cfg(feature = "simulator")]
    pub(crate) fn is_same<R: Data>(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
            || self.with_bytes(|own| other.with_bytes(|other| is_same_reply::<R>(own, other)))
    }
}

/// Compares the bytes; [`is_same_reply`] compares the values.
impl PartialEq for DeferredReply {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0) || *self.0.lock() == *other.0.lock()
    }
}

/// Equal replies may differ in their bytes, as hash maps do.
pub(crate) fn is_same_reply<R: Data>(one: &[u8], other: &[u8]) -> bool {
    one == other
        || codec::decode_reply::<R>(one).is_ok_and(|it| Ok(it) == codec::decode_reply(other))
}

/// An encoded reply in words.
#[cfg(any(test, feature = "simulator"))]
pub(crate) fn describe_reply<R: Data>(bytes: &[u8]) -> String {
    match codec::decode_reply::<R>(bytes) {
        Ok(TypedReply::Done(reply)) => format!("{reply:?}"),
        Ok(TypedReply::Refused(refusal)) => format!("{refusal:?}"),
        Ok(error) => format!("{error:?}"),
        Err(why) => format!("undecodable ({why})"),
    }
}

/// The large replies to commands. They may take as much memory as the state, so all that is taken out of it fits.
/// Beyond that the oldest become errors, which only a retry would still see.
#[derive(Default)]
pub(super) struct LargeReplies {
    slots: VecDeque<(Weak<Slot>, u64)>,
    bytes: u64,
    /// At this size the replies that sessions have released are subtracted.
    recount_at: u64,
    entry_bytes: u64,
    bytes_max: u64,
}

impl LargeReplies {
    pub(super) fn begin_entry(&mut self, state_bytes_max: u64) {
        (self.entry_bytes, self.bytes_max) = (0, state_bytes_max.max(CACHE_BYTES_MIN));
    }

    /// Keeps one entry from displacing its own replies before they are sent.
    pub(super) fn next_bytes_max(&self) -> usize {
        self.bytes_max
            .saturating_sub(self.entry_bytes)
            .clamp(SMALL_REPLY_BYTES as u64, REPLY_BYTES_MAX as u64) as usize
    }

    pub(super) fn add(&mut self, slot: &Arc<Slot>, reply_bytes: usize) {
        if reply_bytes <= SMALL_REPLY_BYTES {
            return;
        }
        self.slots.push_back((Arc::downgrade(slot), reply_bytes as u64));
        self.bytes += reply_bytes as u64;
        self.entry_bytes += reply_bytes as u64;
        if self.bytes < self.recount_at {
            return;
        }
        self.slots.retain(|(slot, _)| slot.strong_count() > 0);
        self.bytes = self.slots.iter().map(|(_, bytes)| bytes).sum();
        while self.bytes > self.bytes_max
            && let Some((slot, bytes)) = self.slots.pop_front()
        {
            self.bytes -= bytes;
            if let Some(slot) = slot.upgrade() {
                *slot.lock() = Some(codec::encode_error(&TypedReply::TooLarge));
            }
        }
        self.recount_at = self.bytes + self.bytes / 4;
    }
}
