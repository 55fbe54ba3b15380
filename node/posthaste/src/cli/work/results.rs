//! Sends or stores a program's output in the transaction that acknowledges its input.

use crate::cli::output::Printer;
use client::{
    Client, Delivery, ErrorKind, JobEnd, NewMessage, QueueError, Settlement, Target, Transaction,
    commit_outputs,
};
use std::sync::Once;

pub(super) fn parse_name<const BYTES_MAX: usize>(name: &str) -> Result<String, String> {
    match (1..=BYTES_MAX).contains(&name.len()) {
        true => Ok(name.to_owned()),
        false => Err(format!("the name has {} bytes; it must have 1 to {BYTES_MAX}", name.len())),
    }
}

#[derive(Debug)]
pub(super) struct Results {
    pub(super) client: Client,
    pub(super) source: String,
    /// `None` for the record of the job.
    pub(super) target: Option<Target>,
    pub(super) printer: Printer,
    pub(super) empty_warning: Once,
}

impl Results {
    /// Retries until the job is cancelled. An error means that no other job could commit either.
    pub(super) async fn commit(
        &self,
        input: &Delivery,
        output: Result<Vec<u8>, String>,
    ) -> Result<JobEnd, String> {
        // The program has done its work, and must not do it again because of its output.
        let (target, output) = match (&self.target, output) {
            (None, output) => {
                return Ok(output.map_or_else(JobEnd::CompletedWithout, JobEnd::Completed));
            }
            (Some(_), Err(problem)) => return Ok(JobEnd::Rejected(problem)),
            (Some(target), Ok(output)) => (target, output),
        };
        if output.is_empty() {
            self.empty_warning.call_once(|| {
                let (id, target) = (input.message.id, target.name());
                self.printer.print_warnings([format!(
                    "the program printed nothing for message {id}, so nothing is sent to `{target}`; this warning \
                     is not repeated"
                )]);
            });
            return Ok(JobEnd::Succeeded);
        }
        let mut result = NewMessage::default().body(output);
        let is_of_trace = |name: &str| {
            ["traceparent", "tracestate"].iter().any(|it| it.eq_ignore_ascii_case(name))
        };
        result
            .headers
            .extend(input.message.headers.iter().filter(|it| is_of_trace(&it.0)).cloned());
        let explain =
            |error: &QueueError| format!("cannot send the result to `{}`: {error}", target.name());
        let warning = Once::new();
        let on_wait = |error: &QueueError| {
            warning.call_once(|| self.printer.print_warnings([explain(error) + "; retrying"]));
        };
        let Err(error) =
            commit_outputs(|| self.transaction(input, target, result.clone()), on_wait).await
        else {
            return Ok(JobEnd::Succeeded);
        };
        match error.kind() {
            ErrorKind::LeaseLost => Ok(JobEnd::LeaseLost),
            ErrorKind::TooLarge => Ok(JobEnd::Rejected(explain(&error))),
            // A body above the cluster's limit. The names were checked at the start.
            _ if matches!(error, QueueError::BadValue(_)) => Ok(JobEnd::Rejected(explain(&error))),
            _ => Err(explain(&error)),
        }
    }

    fn transaction(&self, input: &Delivery, target: &Target, result: NewMessage) -> Transaction {
        let transaction =
            self.client.transaction().settle(&self.source, input.handle, Settlement::Acknowledge);
        match target {
            Target::Topic(topic) => transaction.publish(topic, result),
            queue => transaction.send(queue.name(), result),
        }
    }
}
