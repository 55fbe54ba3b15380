//! The released calls of [`Generator`], which carry newer requests in [`envelope`](crate::envelope)s.

use super::{ClientOperation, Generator, next_page_query};
use crate::history::request::PlannedRequest;
use engine::queue::{Command, Query, Reply};

/// A client's next request.
#[derive(Clone, PartialEq, Debug)]
pub enum Intent {
    /// A write to the queues.
    Command(Command),
    /// A read of the queues.
    Query(Query),
    /// A wait until a message is available, followed by a receive.
    Watch {
        /// The queue to watch.
        queue: String,
        /// The longest wait, in milliseconds.
        timeout_ms: u64,
        /// The receive that follows.
        then: Command,
    },
}

/// The request for the next page, if `reply` is a full page of queues.
#[must_use]
pub fn next_page(reply: &Reply) -> Option<Intent> {
    next_page_query(reply).map(Intent::Query)
}

impl Generator {
    /// Like [`draw`](Self::draw), but the workload's `operations_percent` of the results are newer requests.
    pub fn draw_any(&mut self) -> ClientOperation {
        self.draw_spec().into()
    }

    /// The next operation, as a request to a node.
    ///
    /// # Panics
    /// Never: every drawn operation converts to a request.
    pub fn draw_intent(&mut self) -> Intent {
        let ask = self.draw();
        self.intent(&ask).expect("a settlement is drawn only if a lease is held")
    }

    /// Converts an operation to a request; `None` for session operations, and for settlements if no lease is held.
    #[must_use]
    pub fn intent(&self, ask: &ClientOperation) -> Option<Intent> {
        let PlannedRequest { request, watch } = self.plan(&ask.into())?;
        Some(match watch {
            Some((queue, timeout_ms)) => {
                Intent::Watch { queue, timeout_ms, then: request.into_command() }
            }
            None if request.is_read() => Intent::Query(request.into_query()),
            None => Intent::Command(request.into_command()),
        })
    }

    /// Updates the held leases from a reply.
    pub fn learn(&mut self, command: &Command, reply: &Reply) {
        self.observe(command.into(), reply);
    }

    /// Updates what the client knows of queues and topics from the reply to a read.
    pub fn learn_from_read(&mut self, query: &Query, reply: &Reply) {
        self.observe(query.into(), reply);
    }
}
