//! The attribute values that are valid, but promise something that the cluster does not do.
//!
//! A change that adds one is refused. One that is already stored stays, and stops no other change.

use super::names::is_foreign_arn;
use super::permissions::{POLICY, statements_of};
use serde_json::Value;
use std::collections::BTreeMap;

type Attributes = BTreeMap<String, String>;

const FOREIGN_ARN: &str = "A queue's ARN must begin with arn:aws:sqs:REGION:000000000000, the only account of this cluster";
const ENCRYPTION: &str = "Posthaste encrypts no files. If the disks of all nodes are encrypted, declare that with --encrypted-disks";
const DENY: &str = "A Deny statement is not enforced, except one for aws:SecureTransport = false. Remove it, and limit the \
                    user's permissions with `posthaste user set`";
const ALLOW_POLICY: &str = "It takes a redrivePermission of allowAll, denyAll or byQueue, and sourceQueueArns only with byQueue";

/// What has attributes.
#[derive(Clone, Copy, Debug)]
#[allow(missing_docs, reason = "the names explain them")]
pub enum Resource {
    Queue,
    Topic,
    Subscription,
}

/// How a cluster is protected. An unsecured one promises no protection, so it takes any policy and any key.
#[derive(Clone, Copy, Debug)]
pub struct Protection {
    /// Whether the cluster has a secret.
    pub is_secured: bool,
    /// Whether the operator has declared that the disks of all nodes are encrypted.
    pub has_encrypted_disks: bool,
}

/// An attribute that would have no effect, or another than it says.
#[derive(PartialEq, Debug)]
pub struct Unenforced<'a> {
    /// The attribute's name.
    pub name: &'a str,
    /// Why, and what to do instead.
    pub reason: &'static str,
    /// The part of the value that the reason is about.
    part: Value,
}

impl Protection {
    /// Checks that a change of attributes adds nothing that is not enforced.
    pub fn check_change<'a>(
        self,
        resource: Resource,
        before: &Attributes,
        after: &'a Attributes,
    ) -> Result<(), Unenforced<'a>> {
        let stored = self.unenforced(resource, before);
        self.unenforced(resource, after)
            .into_iter()
            .find(|it| !stored.contains(it))
            .map_or(Ok(()), Err)
    }

    /// All that is not enforced among these attributes.
    fn unenforced(self, resource: Resource, attributes: &Attributes) -> Vec<Unenforced<'_>> {
        let mut all = Vec::new();
        for (name, text) in attributes {
            let value = serde_json::from_str(text).unwrap_or_else(|_| Value::from(&**text));
            if name == POLICY && self.is_secured {
                let denials = statements_of(value.get("Statement").cloned()).into_iter();
                let denials = denials.filter(|it| it["Effect"] != "Allow" && !is_tls_only(it));
                all.extend(denials.map(|part| Unenforced { name, reason: DENY, part }));
            } else if let Some(reason) = self.reason(resource, name, &value) {
                all.push(Unenforced { name, reason, part: value });
            }
        }
        all
    }

    fn reason(self, resource: Resource, name: &str, value: &Value) -> Option<&'static str> {
        use Resource::{Queue, Subscription, Topic};
        let has_key_besides = |known: &[&str]| {
            value.as_object().is_some_and(|it| it.keys().any(|key| !known.contains(&key.as_str())))
        };
        let is_foreign = |arn: &Value| arn.as_str().is_some_and(is_foreign_arn);
        let refuses_encryption = self.is_secured && !self.has_encrypted_disks;
        Some(match (resource, name) {
            (Queue | Topic, "KmsMasterKeyId") if refuses_encryption => ENCRYPTION,
            (Queue, "SqsManagedSseEnabled") if refuses_encryption && *value == true => ENCRYPTION,
            (Subscription, "Endpoint") if is_foreign(value) => FOREIGN_ARN,
            (Queue | Subscription, "RedrivePolicy")
                if is_foreign(&value["deadLetterTargetArn"]) =>
            {
                FOREIGN_ARN
            }
            (Queue, "RedrivePolicy")
                if has_key_besides(&["deadLetterTargetArn", "maxReceiveCount"]) =>
            {
                "It takes only deadLetterTargetArn and maxReceiveCount"
            }
            (Subscription, "RedrivePolicy") if has_key_besides(&["deadLetterTargetArn"]) => {
                "It takes only deadLetterTargetArn; set maxReceiveCount in the RedrivePolicy of the queue"
            }
            (Queue, "RedriveAllowPolicy") => {
                let sources = value["sourceQueueArns"].as_array().map_or(&[][..], Vec::as_slice);
                match value["redrivePermission"].as_str() {
                    _ if has_key_besides(&["redrivePermission", "sourceQueueArns"]) => ALLOW_POLICY,
                    Some("byQueue") if sources.iter().any(is_foreign) => FOREIGN_ARN,
                    Some("byQueue") => return None,
                    Some("allowAll" | "denyAll") if sources.is_empty() => return None,
                    _ => ALLOW_POLICY,
                }
            }
            (Topic, "DeliveryPolicy") if has_key_besides(&["http"]) => {
                "It takes only the key http, since copies reach queues at once, without retries or throttling"
            }
            (Subscription, "DeliveryPolicy") if has_key_besides(&[]) => {
                "Copies reach queues at once, without retries or throttling"
            }
            (Subscription, "SubscriptionRoleArn") => {
                "There are no roles; the permissions of users apply"
            }
            (Topic, "SQSSuccessFeedbackRoleArn" | "SQSFailureFeedbackRoleArn") => {
                "There are no delivery logs; `posthaste doctor` and the metrics report missed copies"
            }
            (Topic, "SignatureVersion") if *value == 2 => "Notifications are not signed",
            (Topic, "TracingConfig") if *value == "Active" => {
                "No traces are sent to X-Ray; PassThrough hands the trace header to consumers"
            }
            _ => return None,
        })
    }
}

/// Whether a statement concerns only requests without TLS, which a secured cluster refuses anyway. All of its conditions
/// must hold, so further ones only narrow it.
fn is_tls_only(statement: &Value) -> bool {
    let is_false = |value: &Value| *value == false || *value == "false";
    let operators = ["Bool", "BoolIfExists"].into_iter();
    let mut conditions =
        operators.filter_map(|it| statement["Condition"][it].as_object()).flatten();
    conditions.any(|(key, value)| {
        key.eq_ignore_ascii_case("aws:SecureTransport")
            && value.as_array().map_or(is_false(value), |all| all.iter().all(is_false))
    })
}
