//! Checks the responses that HTTP clients got against a simple model of SQS.
//!
//! Reads the [`History`] and a summary of the faults, never the nodes' state or the code under test. Calls overlap and
//! lose their answers, so each rule asks what *must* be true and what *may* be, and fails only if no order of events
//! explains an answer.
//!
//! | rule | file |
//! |---|---|
//! | `integrity`, `exactly-once`, `distinct-calls` | `sends` |
//! | `conservation`, `counts` of messages, `visibility` of what is available | `conservation` |
//! | `visibility` of what is hidden, `counts` of deliveries, `queue-order` | `deliveries` |
//! | `no-late-effect` and `linearizability` of queues and attributes | `queues` |
//! | `conservation`, `exactly-once` and `integrity` of copies from a topic | `fan_out` |
//! | `orderly-stop`, `ready-serves`, `isolation` | `service` |
//!
//! Next: `effects` for when a call can take effect, `model` for what follows for a message.

mod conservation;
mod deliveries;
mod effects;
mod fan_out;
mod model;
mod queues;
mod sends;
mod service;
#[cfg(test)]
mod tests;

pub(super) use service::check_served;

use super::history::{FaultSummary, History, TestQueue};
use crate::checkers::oracle::Violation;
use model::Model;

/// Checks all rules over a whole run.
pub(super) fn check(history: &History, conditions: &FaultSummary) -> Result<(), Violation> {
    let calls = history.calls.iter().cloned();
    let (of_topic, calls): (Vec<_>, _) =
        calls.partition(|call| matches!(call.queue, TestQueue::Subscriber(_)));
    fan_out::check(&of_topic)?;
    let of_queues = History { limits: history.limits, calls, probes: history.probes.clone() };
    let model = Model::new(&of_queues, conditions);
    sends::check(&model)?;
    conservation::check(&model)?;
    deliveries::check(&model)?;
    queues::check(&model)?;
    service::check(history, conditions)
}
