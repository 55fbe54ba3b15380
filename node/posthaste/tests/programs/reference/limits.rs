//! Generates the reference page of limits from `engine::limits`.

use super::table;
use engine::limits::*;

fn count(value: impl TryInto<u64, Error: std::fmt::Debug>) -> String {
    let digits = value.try_into().unwrap().to_string();
    let groups = digits.as_bytes().rchunks(3).rev().map(|it| str::from_utf8(it).unwrap());
    groups.collect::<Vec<_>>().join(",")
}

/// Formats a value in the first of `units` that divides it evenly.
fn format_with_unit(value: u64, units: &[(u64, &str)]) -> String {
    let (size, unit) = units.iter().find(|(size, _)| value.is_multiple_of(*size)).unwrap();
    format!("{} {unit}", count(value / size))
}

fn bytes(value: impl TryInto<u64, Error: std::fmt::Debug>) -> String {
    format_with_unit(value.try_into().unwrap(), &[(1 << 20, "MiB"), (1 << 10, "KiB"), (1, "bytes")])
}

fn format_duration(millis: u64) -> String {
    format_with_unit(
        millis,
        &[(86_400_000, "days"), (3_600_000, "h"), (60_000, "min"), (1_000, "s")],
    )
}

fn section<const N: usize>(heading: &str, rows: [(&str, String, &str); N]) -> String {
    let rows = rows.map(|(what, limit, note)| [what.to_owned(), limit, note.to_owned()]);
    format!("\n## {heading}\n{}", table(["what", "limit", "note"], rows))
}

#[rustfmt::skip] // Tables: a limit a line.
pub(super) fn page() -> String {
    "# Limits\n\n\
     A call that exceeds one of these limits is rejected and has no effect, unless its note says otherwise. [HTTP](../guide/http.md#resource-limits)\n\
     and [SQS](../guide/sqs.md#compared-with-amazon) have further ones, and [memory](../guide/memory.md) bounds how many messages wait.\n"
        .to_owned()
    + &section("A message", [
        ("body, by default", bytes(BODY_BYTES_DEFAULT), "The leader's setting `body_bytes_max` applies, so use the same value on all nodes."),
        ("body, at the most", bytes(BODY_BYTES_MAX), "Plain HTTP takes [less](../guide/http.md#routes)."),
        ("name of a queue or a sender", bytes(NAME_BYTES_MAX), "Any UTF-8 is allowed. A queue name must not be empty."),
        ("headers, by `Client::send_many`", count(HEADERS_MAX), ""),
        ("one such header", bytes(HEADER_BYTES_MAX), "This is its name and value together."),
        ("headers, by `Queue::send`, HTTP or SQS", count(OPERATION_HEADERS_MAX), "A subject, a group and a tenant count as one each."),
        ("all such headers", bytes(OPERATION_HEADERS_BYTES_MAX), "This includes the id, the names of sender and queue, and the encoding."),
        ("group, or deduplication key", bytes(KEY_BYTES_MAX), ""),
        ("tenant", bytes(TENANT_BYTES_MAX), ""),
        ("reason of a nack", bytes(REASON_BYTES_MAX), "A longer reason is truncated."),
    ])
    + &section("A batch", [
        ("messages of one send", count(MESSAGES_PER_SEND_MAX), "All are stored, or none."),
        ("bytes of one send", bytes(BLOCK_BYTES_MAX), "This includes the encoding overhead."),
        ("messages of one receive, browse or settlement", count(MESSAGES_PER_RECEIVE_MAX), ""),
        ("bytes of one receive or browse", bytes(DELIVERY_BYTES_TARGET), "Further messages wait for the next call. A larger message is returned on its own."),
        ("commands in flight on one client", count(SESSION_WINDOW), "Further ones wait in the client."),
    ])
    + &section("Long polls", [
        ("shortest lease with which a receive shares the commit of a send", format_duration(OFFERED_LEASE_MILLIS_MIN), "A shorter lease, a take and a client more than 100 ms from the leader need a second commit."),
        ("such receives of one client at a time", count(bounds::network::WAIT_SESSIONS_MAX.get()), "Each has a session. Further ones need a second commit."),
    ])
    + &section("Topics and transactions", [
        ("name of a topic", bytes(TOPIC_NAME_BYTES_MAX), ""),
        ("subject, or pattern", bytes(SUBJECT_BYTES_MAX), "A pattern has two `#` at most."),
        ("conditions of a subscription", count(CONDITIONS_MAX), "Each has at most 1 KiB."),
        ("subscriptions of a topic", count(SUBSCRIPTIONS_PER_TOPIC_MAX), ""),
        ("subscriptions that lead to one queue or topic", count(SUBSCRIPTIONS_PER_TARGET_MAX), ""),
        ("filter policies of a topic", count(FILTERS_PER_TOPIC_MAX), ""),
        ("one filter policy", bytes(FILTER_BYTES_MAX), ""),
        ("subscriptions tried and copies made by one call", count(COMMAND_WORK_MAX), "[Topics](../guide/topics.md#fan-out-limit) says how they count."),
        ("replays at a time, in the whole cluster", count(REPLAYS_MAX), ""),
        ("settlements of one transaction, and its messages", count(MESSAGES_PER_SEND_MAX), ""),
    ])
    + &section("A job", [
        ("result", "as a body".to_owned(), "The job completes without a larger one."),
        ("progress", bytes(JOB_NOTE_BYTES_MAX), "A longer text is truncated."),
        ("name of a worker", bytes(WORKER_NAME_BYTES_MAX), "A longer name is truncated."),
        ("latest attempts in a record", count(LATEST_ATTEMPTS_MAX), "It also has the first."),
        ("records of one read", count(JOBS_PER_READ_MAX), "Further ones are on the next page."),
    ])
    + &section("Times", [
        ("delay of a send", format_duration(DELAY_MILLIS_MAX), ""),
        ("delivery date, from now; catch-up window of a schedule", format_duration(DATE_AHEAD_MILLIS_MAX), ""),
        ("window of a deduplication key", format_duration(DELAY_MILLIS_MAX), ""),
        ("lease, delay of a nack, or back-off", format_duration(LEASE_MILLIS_MAX), "A lease can be extended any number of times."),
        ("lease, by default", format_duration(LEASE_MILLIS_DEFAULT), ""),
        ("age limit of a queue, or time to live", format_duration(RETENTION_MILLIS_MAX), "Without one, a message waits for ever."),
        ("deduplication window of a message id, by default", format_duration(DEDUP_WINDOW_MILLIS_DEFAULT), "The setting `dedup_window` changes it. A later retry is stored as a new message."),
    ])
    + &section("A cluster", [
        ("voters", count(VOTERS_MAX), ""),
        ("members, with learners", count(MEMBERS_MAX), ""),
        ("tags and attributes of a queue", bytes(QUEUE_LABELS_BYTES_MAX), ""),
        ("schedules", count(SCHEDULES_MAX), ""),
        ("body and headers of a schedule", bytes(SCHEDULE_MESSAGE_BYTES_MAX), ""),
        ("deduplication keys", count(KEYS_MAX), "One queue may have seven eighths of them."),
        ("remembered ids of messages that are gone, by default", count(REMEMBERED_IDS_DEFAULT), "The setting `remembered_ids_max` changes it."),
        ("sessions, by default", count(SESSIONS_MAX), "The least recently used session is evicted."),
        ("connections of clients to one node, by default", count(CLIENT_CONNECTIONS_MAX), "The setting `client_connections_max` changes it."),
    ])
    + &section("The wire protocol", [
        ("commands of one block", count(COMMANDS_PER_BLOCK_MAX), ""),
        ("head of a frame", bytes(FRAME_HEAD_BYTES_MAX), "Exceeding it closes the connection."),
        ("whole frame", bytes(FRAME_BYTES_MAX), "Exceeding it closes the connection."),
    ])
}
