//! Plain HTTP as a broker for the applications of the delivery contract. Half of the redrives are move tasks of SQS, and
//! definitions and raw timestamps, which have no route, go through the client library.

use super::super::app::Cluster;
use super::http::{self, Connection, Response};
use super::sqs::ACCOUNT;
use crate::support::streams::Stream;
use crate::workloads::contract::broker::{Answer, Broker, Request, Task};
use crate::workloads::contract::native::Native;
use client::{Handle, Hlc};
use engine::probes::Probe;
use gateway::tenant_forms::rate_text;
use madsim::time::timeout;
use queues::{
    Action, JobNote, JobRef, Message, Overflow, QueueSettings, ReceiveMode, Refusal,
    ScheduleAction, SeekTo, SendOptions, Settlement, SubscriptionSettings, TenantLimits,
    TopicAction, Transaction,
};
use serde_json::{Value, json};
use std::cell::RefCell;
use std::time::Duration;

const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);

struct Http {
    native: Native,
    cluster: Cluster,
    stream: RefCell<Stream>,
}

pub(super) fn broker(native: Native, cluster: Cluster) -> Box<dyn Broker> {
    Box::new(Http { native, stream: cluster.stream("load balancer").into(), cluster })
}

impl Broker for Http {
    fn now_ms(&self) -> u64 {
        self.native.now_ms()
    }

    fn utc_ms(&self) -> u64 {
        self.native.utc_ms()
    }

    fn sleep(&self, millis: u64) -> Task<'_> {
        self.native.sleep(millis)
    }

    fn fences_changes(&self) -> bool {
        false
    }

    fn releases_unseen_leases(&self) -> bool {
        true
    }

    fn call<'a>(&'a self, request: &'a Request) -> Task<'a, Answer> {
        let stream = &mut self.stream.borrow_mut();
        let encoded = match request {
            Request::Apply { .. }
            | Request::Browse(_)
            | Request::Dropped(..)
            | Request::Discards
            | Request::EvictedJobs
            | Request::Timeline => {
                return self.native.call(request);
            }
            Request::Queue(name, Action::StartRedrive { to, per_second }) if stream.one_in(2) => {
                move_task(name, to.as_deref(), *per_second)
            }
            Request::Queue(name, action) => on_queue(&format!("/queues/{name}"), action),
            Request::Topic(name, action) => on_topic(&format!("/topics/{name}"), action),
            Request::Commit(transaction) => commit(transaction),
            Request::Count(name) | Request::Flow(name) => bare("GET", format!("/queues/{name}")),
            Request::Ticks { queue, schedule } => {
                bare("GET", format!("/queues/{queue}/schedules/{schedule}"))
            }
            Request::Job { queue, job, wait_ms } => {
                let wait = (*wait_ms).min(400);
                bare(
                    "GET",
                    job_target(&format!("/queues/{queue}"), job, "") + &format!("&wait={wait}ms"),
                )
            }
            Request::Await { queue, wait_ms } => {
                bare("POST", format!("/queues/{queue}/receive?wait={}ms", (*wait_ms).min(400)))
            }
            Request::Replaying(name) => bare("GET", format!("/topics/{name}")),
        };
        let node = stream.between(1, self.cluster.addresses().len() as u64);
        Box::pin(async move {
            let Ok(Ok(mut connection)) =
                timeout(CONNECT_TIMEOUT, Connection::open(node, None)).await
            else {
                return Answer::Unavailable;
            };
            let encoded = encoded.with_host_of(node);
            let Ok(Ok(response)) =
                timeout(self.cluster.call_timeout(), connection.exchange(&encoded)).await
            else {
                return Answer::Unknown;
            };
            self.cluster.note(
                "http",
                &format!(
                    "{} {} {} from node {node}",
                    response.status, encoded.method, encoded.target
                ),
            );
            // Whether a copy would expire depends on its subscription, which the publisher does not know.
            let is_too_brief = response.body.contains(&Refusal::ExpiresBeforeDue.to_string());
            Probe("a publish over HTTP would expire within a copy delay").hit_if(is_too_brief);
            // The cluster's clock may be far behind.
            let is_too_far = response.body.contains(&Refusal::DateTooFar.to_string());
            assert!(
                response.status != 400 || encoded.target == "/" || is_too_brief || is_too_far,
                "{encoded:?}: {}",
                response.body
            );
            decode(request, &response)
        })
    }
}

fn bare(method: &'static str, target: String) -> http::Request {
    http::Request::new(method, target, String::new())
}

fn job_target(path: &str, job: &JobRef, rest: &str) -> String {
    match job {
        JobRef::Key { key, .. } => format!("{path}/jobs/{key}{rest}?by=key"),
        JobRef::Id(id) => format!("{path}/jobs/{id}{rest}?by=id"),
        other => unreachable!("no application asks for {other:?}"),
    }
}

fn with_json(method: &'static str, target: impl Into<String>, body: &Value) -> http::Request {
    http::Request::new(method, target, body.to_string())
}

/// The fields that are not null, as a query string.
fn query(fields: &Value) -> String {
    let fields = fields.as_object().into_iter().flatten().filter(|(_, value)| !value.is_null());
    Vec::from_iter(
        fields.map(|(name, value)| format!("{name}={}", value.to_string().trim_matches('"'))),
    )
    .join("&")
}

fn message_json(message: &Message, options: &SendOptions) -> Value {
    json!({
        "id": message.id.to_string(),
        "body": String::from_utf8_lossy(&message.body),
        "subject": message.subject(),
        "tenant": message.tenant(),
        "delay": options.deliver_at_millis.is_none().then(|| format!("{}ms", options.delay_millis)),
        "at": options.deliver_at_millis.map(|it| Hlc::from_millis(it).to_rfc3339()),
        "group": options.group,
        "priority": Some(options.priority).filter(|it| *it > 0),
        "key": options.key.as_ref().map(|it| &it.0),
        "key_window": options.key.as_ref().map(|it| format!("{}ms", it.1)),
        "track": options.track.then_some(true),
        "ttl": options.ttl_millis.map(|it| format!("{it}ms")),
    })
}

fn send(path: &str, mut messages: Vec<Value>) -> http::Request {
    let [one] = &mut messages[..] else {
        return with_json("POST", format!("{path}/batch"), &json!({"messages": messages}));
    };
    let body = one["body"].take().as_str().unwrap_or_default().to_owned();
    http::Request::new("POST", format!("{path}/messages?{}", query(one)), body)
}

fn commit(Transaction { settle, put, results, .. }: &Transaction) -> http::Request {
    let mut messages = Vec::from_iter(put.iter().map(|it| message_json(&it.message, &it.options)));
    if settle.is_empty() && put.iter().all(|it| it.message.to == put[0].message.to) {
        return send(&format!("/topics/{}", put[0].message.to), messages);
    }
    for (value, it) in messages.iter_mut().zip(put) {
        value[if it.publish.is_some() { "topic" } else { "queue" }] = it.message.to.as_str().into();
    }
    if let ([(queue, lease, _)], [(_, result)], []) = (&settle[..], &results[..], &put[..]) {
        let target = format!("/queues/{queue}/complete?handle={}", Handle(*lease));
        return http::Request::new(
            "POST",
            target,
            String::from_utf8_lossy(&result.body).into_owned(),
        );
    }
    let settle =
        Value::from_iter(settle.iter().map(
            |(queue, lease, _)| json!({"queue": queue, "handle": Handle(*lease).to_string()}),
        ));
    with_json("POST", "/transactions", &json!({"settle": settle, "messages": messages}))
}

fn settings_json(it: &QueueSettings) -> Value {
    json!({
        "max_age_ms": it.retention.max_age_millis,
        "max_messages": it.retention.max_messages,
        "max_bytes": it.retention.max_bytes,
        "copy_delay_ms": it.copy_delay_millis,
        "expired_to": it.expired_to,
        "backoff": it.backoff.map(|it| json!({"first_ms": it.first_millis, "max_ms": it.max_millis})),
        "grouped": it.grouped,
        "paused": it.paused, "overflow": if it.overflow == Overflow::Reject { "reject" } else { "drop-oldest" },
        "max_deliveries": it.retention.max_deliveries,
        "dead_letter": it.retention.dead_letter,
        "share_bytes": it.share_bytes,
        "abandon_after_ms": it.abandon_after_millis,
        "keep_dropped_ms": it.keep_dropped_millis,
        "keep_finished_ms": it.keep_finished_millis,
        "concurrency": it.concurrency,
        "rate": it.rate.map(rate_text),
        "tenant_concurrency": it.tenant_concurrency,
        "tenant_rate": it.tenant_rate.map(rate_text),
    })
}

fn on_queue(path: &str, action: &Action) -> http::Request {
    let post = |rest: String| bare("POST", format!("{path}/{rest}"));
    match action {
        Action::Send(all) => {
            send(path, all.iter().map(|(it, options)| message_json(it, options)).collect())
        }
        Action::Receive { max, mode: ReceiveMode::Lease { millis } } => {
            post(format!("receive?max={max}&lease={millis}ms"))
        }
        Action::Settle(all) => post(match (Handle(all[0].0), all[0].1) {
            (handle, Settlement::Release { delay_millis }) => {
                format!("nack?handle={handle}&delay={delay_millis}ms")
            }
            (handle, Settlement::Extend { lease_millis }) => {
                format!("extend?handle={handle}&lease={lease_millis}ms")
            }
            (handle, Settlement::Snooze { delay_millis, holds_tenant }) => {
                format!("nack?handle={handle}&snooze={delay_millis}ms&hold_tenant={holds_tenant}")
            }
            (handle, Settlement::Reject) => format!("reject?handle={handle}"),
            (handle, _) => format!("ack?handle={handle}"),
        }),
        Action::Create(settings) => with_json("PUT", path, &settings_json(settings)),
        Action::Update(settings) => with_json("PATCH", path, &settings_json(settings)),
        Action::Schedule { name, action } => match action {
            ScheduleAction::Set(it) => {
                let (body, catch_up) =
                    (String::from_utf8_lossy(&it.body), format!("{}ms", it.catch_up_millis));
                let settings = json!({"cron": it.cron, "tz": it.time_zone, "body": body, "catch_up": catch_up, "group": it.group});
                with_json("PUT", format!("{path}/schedules/{name}"), &settings)
            }
            ScheduleAction::Pause => post(format!("schedules/{name}/pause")),
            ScheduleAction::Resume => post(format!("schedules/{name}/resume")),
            _ => bare("DELETE", format!("{path}/schedules/{name}")),
        },
        Action::RestoreDropped { filter, .. } => post(format!(
            "dropped/restore?{}",
            query(&json!({"cause": filter.cause.map(|it| it.name())}))
        )),
        Action::Note(lease, JobNote::Progress(text)) => {
            post(format!("extend?handle={}&lease=2s&progress={text}", Handle(*lease)))
        }
        Action::LimitTenant(name, it) if *it == TenantLimits::default() => {
            bare("DELETE", format!("{path}/tenants/{name}"))
        }
        Action::LimitTenant(name, it) => {
            let limits = json!({"concurrency": it.concurrency, "rate": it.rate.map(rate_text)});
            with_json("PATCH", format!("{path}/tenants/{name}"), &limits)
        }
        Action::EndSnooze(tenant) => post(format!("wake?{}", query(&json!({"tenant": tenant})))),
        Action::Cancel(job) => bare("POST", job_target(path, job, "/cancel")),
        Action::DiscardDropped(_) => post("dropped/discard".into()),
        Action::Purge => post("purge".into()),
        Action::Delete => bare("DELETE", path.into()),
        Action::StartRedrive { to, per_second } => {
            post(format!("redrives?{}", query(&json!({"to": to, "per_second": per_second}))))
        }
        Action::CancelRedrive { id } => bare("DELETE", format!("{path}/redrives/{id}")),
        Action::RedriveAt { id, position, to: Some(to) } => {
            post(format!("messages/{id}/redrive?to={to}&position={position}"))
        }
        Action::RemoveAt { id, position } => {
            bare("DELETE", format!("{path}/messages/{id}?position={position}"))
        }
        other => unreachable!("no application asks {other:?}"),
    }
}

fn on_topic(path: &str, action: &TopicAction) -> http::Request {
    let route = |it: &SubscriptionSettings| json!({"queue": it.target.name(), "match": it.pattern, "outlives": it.outlives_target});
    let place = |it: &SeekTo| if *it == SeekTo::Start { "start" } else { "now" };
    match action {
        TopicAction::Create(it) => {
            with_json("PUT", path, &json!({"max_messages": it.max_messages}))
        }
        TopicAction::Update(it) => {
            with_json("PATCH", path, &json!({"max_messages": it.max_messages}))
        }
        TopicAction::Isolate(is_on) => with_json("PATCH", path, &json!({"isolate": is_on})),
        TopicAction::Delete => bare("DELETE", path.into()),
        TopicAction::Subscribe { settings, from } => with_json(
            "POST",
            format!("{path}/subscriptions?from={}", place(from)),
            &route(settings),
        ),
        TopicAction::Change { id, settings } => {
            with_json("PUT", format!("{path}/subscriptions/{id}"), &route(settings))
        }
        TopicAction::Unsubscribe { id, .. } => bare("DELETE", format!("{path}/subscriptions/{id}")),
        TopicAction::Seek { id, to, purge, .. } => {
            let query = query(&json!({"from": place(to), "purge": purge.then_some(true)}));
            bare("POST", format!("{path}/subscriptions/{id}/seek?{query}"))
        }
        other => unreachable!("no application asks {other:?}"),
    }
}

fn move_task(from: &str, to: Option<&str>, per_second: Option<u32>) -> http::Request {
    let arn = |name| format!("arn:aws:sqs:us-east-1:{ACCOUNT}:{name}");
    let input = json!({"SourceArn": arn(from), "DestinationArn": to.map(arn), "MaxNumberOfMessagesPerSecond": per_second});
    with_json("POST", "/", &input)
        .header("content-type", "application/x-amz-json-1.0")
        .header("x-amz-target", "AmazonSQS.StartMessageMoveTask")
}

fn decode(request: &Request, response: &Response) -> Answer {
    match response.status {
        200..300 => {}
        429 | 503 => return Answer::Unavailable,
        400..500 => return Answer::Refused,
        // As for native clients: an output that is too large for its queue never fits.
        507 if response.body.contains(&Refusal::NoRoom.to_string()) => {
            Probe("a result sent over HTTP is too large for its queue").hit();
            return Answer::Refused;
        }
        507 if response.body.contains(r#""code":"disk_full""#) => {
            Probe("a full disk refuses an application over HTTP").hit();
            return Answer::Unavailable;
        }
        507 => return Answer::Full,
        _ => return Answer::Unknown,
    }
    let body: Value = serde_json::from_str(&response.body).expect("answers are JSON");
    let number = |value: &Value| value.as_u64().expect("a number");
    match request {
        Request::Queue(_, Action::Receive { .. }) | Request::Await { .. } => {
            let delivery = |it: &Value| {
                Some((
                    it["body"].as_str()?.trim_end().parse().ok()?,
                    it["handle"].as_str()?.parse::<Handle>().ok()?.0,
                ))
            };
            Answer::Received(
                body["messages"]
                    .as_array()
                    .and_then(|all| all.iter().map(delivery).collect())
                    .expect("deliveries"),
            )
        }
        Request::Job { .. } | Request::Queue(_, Action::Cancel(_)) => {
            let has_result = body.get("result_omitted") == Some(&Value::Null);
            let result = has_result.then(|| body["result"].as_str().map(str::as_bytes));
            Answer::of_job(body["state"].as_str().expect("a state"), result)
        }
        Request::Count(_) => {
            let [entered, available, leased, delayed, dead_lettered] =
                ["sent_total", "available", "leased", "delayed", "dead_lettered_total"]
                    .map(|name| number(&body[name]));
            Answer::Counts { entered, held: available + leased + delayed, delayed, dead_lettered }
        }
        Request::Flow(_) => {
            let flow = &body["flow"];
            let removed =
                flow["removed"].as_object().expect("counts by cause").values().map(number).sum();
            let evicted = flow["removed"]["size_limit"].as_u64().unwrap_or(0);
            Answer::Flow {
                entered: number(&flow["entered"]),
                held: number(&flow["held"]),
                removed,
                evicted,
            }
        }
        Request::Ticks { .. } => {
            Answer::Done(number(&body["sent_total"]) + number(&body["skipped_total"]))
        }
        Request::Replaying(_) => Answer::Done(number(&body["replaying"])),
        _ => Answer::Done(body["id"].as_u64().unwrap_or_default()),
    }
}
