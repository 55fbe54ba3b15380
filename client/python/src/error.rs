//! Errors that cross threads without the GIL, and become the exception of their code.

use posthaste::{CallError, ConnectError, ErrorKind, OperateError, QueueError, WorkError};
use pyo3::prelude::*;

#[derive(Clone)]
pub(crate) struct Error {
    kind: ErrorKind,
    message: String,
}

impl Error {
    pub(crate) fn new(kind: ErrorKind, message: impl Into<String>) -> Self {
        Self { kind, message: message.into() }
    }

    pub(crate) fn invalid(message: impl Into<String>) -> Self {
        Self::new(ErrorKind::InvalidArgument, message)
    }

    pub(crate) fn closed() -> Self {
        Self::new(ErrorKind::Closed, "the client is closed; call posthaste.connect() for a new one")
    }
}

macro_rules! from_client_errors {
    ($($source:ty),*) => {$(
        impl From<$source> for Error {
            fn from(error: $source) -> Self {
                Self::new(error.kind(), error.to_string())
            }
        }
    )*};
}
from_client_errors!(CallError, ConnectError, OperateError, QueueError, WorkError);

impl From<Error> for PyErr {
    fn from(Error { kind, message }: Error) -> Self {
        Python::attach(|py| {
            let arguments = (kind.code(), kind.effect().name(), kind.is_retryable(), message);
            py.import("posthaste._errors")
                .and_then(|errors| errors.call_method1("from_code", arguments))
                .map_or_else(|error| error, Self::from_value)
        })
    }
}
