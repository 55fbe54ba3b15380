//! Audit lines for administrative HTTP requests. The leader logs the change too, but knows only this node's address.

use crate::caller::Caller;
use crate::exchange::Request;
use crate::gateway::Gateway;
use crate::proxy::describe_request_source;
use hyper::StatusCode;
use server::escape::Escaped;
use std::fmt;

/// Is logged when dropped, because a change may take effect although its caller hangs up.
pub(crate) struct AuditLine {
    text: String,
    status: Option<StatusCode>,
}

impl AuditLine {
    /// `None` in an unsecured cluster, which has no users.
    pub(crate) fn begin(
        gateway: &Gateway,
        caller: &Caller,
        request: &Request,
        what: fmt::Arguments<'_>,
    ) -> Option<Box<Self>> {
        gateway.security.as_ref()?;
        let user = if caller.name.is_empty() { "somebody" } else { &caller.name };
        let text = format!("{user} requested {what} from {}", describe_request_source(request));
        Some(Box::new(Self { text, status: None }))
    }

    pub(crate) fn end(mut self, status: StatusCode) {
        self.status = Some(status);
    }
}

impl Drop for AuditLine {
    fn drop(&mut self) {
        let text = Escaped(&self.text);
        match self.status {
            // Denials have their own lines, with a rate limit.
            Some(StatusCode::FORBIDDEN) => {}
            Some(status) => tracing::info!(target: "audit", "{text}: {status}"),
            None => tracing::info!(target: "audit", "{text}: the caller disconnected"),
        }
    }
}

/// Whether a route of plain HTTP does more than read, or send, receive and settle messages.
pub(crate) fn is_administrative_route(method: &str, template: &str) -> bool {
    let is_traffic = matches!(
        template.rsplit('/').next(),
        Some(
            "messages"
                | "batch"
                | "receive"
                | "ack"
                | "complete"
                | "nack"
                | "reject"
                | "extend"
                | "transactions"
        )
    );
    method != "GET" && !is_traffic
}

/// As [`is_administrative_route`], for an action of SQS or SNS.
pub(crate) fn is_administrative_action(action: &str) -> bool {
    let others = [
        "SendMessage",
        "ReceiveMessage",
        "DeleteMessage",
        "ChangeMessage",
        "Publish",
        "Get",
        "List",
    ];
    !others.iter().any(|prefix| action.starts_with(prefix))
}
