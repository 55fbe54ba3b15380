//! A reply that the worker computes after the engine has it.

use crate::codec::{self, TypedReply};
use crate::machine::Data;
use std::fmt;
use std::marker::PhantomData;
use std::sync::{Arc, OnceLock};

/// The place for an encoded reply, which the worker fills once.
pub(crate) type Slot = Arc<OnceLock<Vec<u8>>>;

/// An encoded reply of type `R`, now or later.
#[derive(Clone, PartialEq)]
pub(crate) struct DeferredReply<R>(pub(crate) Slot, PhantomData<fn() -> R>);

impl<R> DeferredReply<R> {
    pub(crate) fn pending() -> Self {
        Self(Slot::default(), PhantomData)
    }

    pub(crate) fn ready(bytes: Vec<u8>) -> Self {
        Self(Arc::new(bytes.into()), PhantomData)
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        self.0.get().expect("the engine sends and saves only replies that are computed")
    }
}

impl<R: Data> fmt::Debug for DeferredReply<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0.get().map(|bytes| codec::decode_reply::<R>(bytes)) {
            Some(Ok(TypedReply::Done(reply))) => reply.fmt(f),
            Some(Ok(TypedReply::Refused(refusal))) => refusal.fmt(f),
            Some(Err(why)) => write!(f, "undecodable ({why})"),
            None => f.write_str("pending"),
        }
    }
}
