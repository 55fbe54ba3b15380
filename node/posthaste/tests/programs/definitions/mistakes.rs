//! Mistakes in a file, and other ways to write the same file.

use super::round_trip::EVERYTHING;
use crate::support::assert_contains;
use node::definitions::Definitions;

fn errors(text: impl AsRef<[u8]>) -> Vec<String> {
    let problems = Definitions::parse(text.as_ref()).err().unwrap_or_default();
    problems.iter().map(|it| it.located_in("f")).collect()
}

#[track_caller]
fn normalised(text: &str) -> String {
    Definitions::parse(text.as_bytes()).unwrap().to_string()
}

/// The lines of a file, parted by `|`, and the beginning of its only error.
const MISTAKES: &[(&str, &str)] = &[
    ("[queue.a]", "1: unknown key `queue`; did you mean `queues`?"),
    ("[[queues]]|name = 'a'", "1: queues: give each a table of its own"),
    ("[queues.a]|[queues.a]", "2: duplicate key"),
    ("[queues.orders.eu]", "1: unknown key `eu`; if it is part of a name, put that in quotes"),
    ("[queues.'']", "1: \"\": queue name of 0 bytes"),
    ("[queues.\"\\u0000sent at\\u0000a\"]", "1: \\u{0}sent at\\u{0}a: the name is reserved"),
    ("[queues.'a.fifo']", "1: a.fifo: SQS clients treat this name as a FIFO queue"),
    (
        "[queues.a]|max_delivery = 1",
        "2: unknown key `max_delivery`; did you mean `max_deliveries`?",
    ),
    ("[queues.a]|VisibilityTimeout = 1", "2: unknown key `VisibilityTimeout`; it belongs in `sqs`"),
    ("[queues.a]|max_age = 60", "2: max_age: `60` is not a duration"),
    ("[queues.a]|max_age = '1500us'", "2: max_age: `1500us` is not a whole number of milliseconds"),
    ("[queues.a]|max_age = “1h”", "2: string values must be quoted"),
    ("[queues.a]|max_messages = 0", "2: max_messages: a limit must be greater than 0"),
    ("[queues.a]|max_messages = 1.000", "2: max_messages: expected a whole number"),
    (
        "[queues.a]|max_deliveries = -1",
        "2: max_deliveries: `-1` is not a whole number from 0 to 4294967295",
    ),
    ("[queues.a]|copy_delay = '15d'", "2: copy_delay: it must be at most 14d"),
    (
        "[queues.a]|backoff = '5m..1s'",
        "2: backoff: invalid backoff `5m..1s`: the initial delay exceeds",
    ),
    (
        "[queues.a]|backoff = '1s..13h'",
        "2: backoff: invalid backoff `1s..13h`: the delays must be from 1ms to 12h",
    ),
    ("[queues.a]|dead_letter = 'b'", "2: dead_letter: it needs `max_deliveries`"),
    ("[queues.a]|expired_to = 'a'", "2: expired_to: a queue cannot be its own dead-letter queue"),
    ("[queues.a]|window = '1s'", "2: window: it needs `order = \"sent-at\"`"),
    ("[queues.a]|order = 'sent-at'|window = '2m'", "3: window: it must be from 1ms to 1m"),
    ("[queues.a]|tags.version = 1.10", "2: version: expected a quoted string"),
    (
        "[queues.a.sqs]|visibility_timeout = 1",
        "2: unknown key `visibility_timeout`; did you mean `VisibilityTimeout`?",
    ),
    (
        "[queues.a.sqs]|DelaySeconds = 1|VisibilityTimeout = 50000",
        "3: VisibilityTimeout: Invalid value for the parameter VisibilityTimeout. It takes 0 to 43200.",
    ),
    (
        "[queues.a.sqs]|ContentBasedDeduplication = true",
        "2: ContentBasedDeduplication: it needs `FifoQueue = true`",
    ),
    (
        "[queues.a.sqs]|KmsMasterKeyId = 'k'|SqsManagedSseEnabled = true",
        "3: SqsManagedSseEnabled: You can use one",
    ),
    (
        "[queues.a]|max_age = '1h'|sqs.MessageRetentionPeriod = 60",
        "3: MessageRetentionPeriod: conflicts with `max_age` in line 2",
    ),
    (
        "[queues.a]|sqs.DelaySeconds = 1|attributes.DelaySeconds = '2'",
        "3: DelaySeconds: also set in `sqs`",
    ),
    (
        "[queues.a]|grouped = true|[queues.b.sqs]|RedrivePolicy = { deadLetterTargetArn = 'a', maxReceiveCount = 1 }",
        "4: RedrivePolicy: Dead-letter queue must be same type",
    ),
    ("[topics.a]|max_bytes = 0", "2: max_bytes: a limit must be greater than 0"),
    ("[topics.'a.fifo']", "1: a.fifo: SNS clients treat this name as a FIFO topic"),
    (
        "[topics.a]|sns.ContentBasedDeduplication = true",
        "2: ContentBasedDeduplication: Only valid for FIFO topics",
    ),
    (
        "[[subscriptions]]|topic = 'a'",
        "1: a subscription needs `topic`, and either `queue` or `to_topic`",
    ),
    (
        "[[subscriptions]]|topic = 'a'|to_topic = 'a'",
        "1: subscriptions: the target: a topic cannot subscribe",
    ),
    ("[[subscriptions]]|topic = 'a'|queue = 'b'|match = 'a#'", "4: match: "),
    (
        "[[subscriptions]]|topic = 'a'|queue = 'b'|where = [|'a',|'a!=b']",
        "6: where: `a!=b` is not a condition",
    ),
    ("[[subscriptions]]|topic = 'a'|queue = 'b'|filter = '{\"a\": 1}'", "4: filter: "),
    (
        "[[subscriptions]]|topic = 'a'|queue = 'b'|filter_body = true",
        "4: filter_body: it needs `filter`",
    ),
    ("[[subscriptions]]|topic = 'a'|queue = 'b'|sns.FilterPolicy = '['", "4: FilterPolicy: "),
    (
        "[[subscriptions]]|topic = 'a'|queue = 'b'|[[subscriptions]]|queue = 'b'|topic = 'a'",
        "4: duplicate of the subscription in line 1",
    ),
    ("[users.admin]", "1: invalid user name `admin`"),
    ("[users.a]|send = ['a*b']", "2: send: invalid pattern `a*b`"),
    (
        "[users.a]|certificates = ['a.posthaste']",
        "2: certificates: invalid certificate name `a.posthaste`",
    ),
    ("[settings]|dedup_window = '8d'", "2: dedup_window: it must be from 1s to 7d"),
    ("[settings]|state_bytes_max = '1k'", "2: state_bytes_max: it must be from 64KiB to 128GiB"),
];

#[test]
fn each_mistake_gives_one_error_with_its_line() {
    let wrong = MISTAKES.iter().filter_map(|(lines, expected)| {
        let told = errors(lines.replace('|', "\n"));
        let is_right = told.len() == 1 && told[0].starts_with(&format!("f, line {expected}"));
        (!is_right).then_some((lines, told))
    });
    let wrong = Vec::from_iter(wrong);
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn all_mistakes_are_told_at_once_up_to_a_bound() {
    let told =
        errors(String::from_iter((0..60).rev().map(|it| format!("[queues.q{it}]\nshare = 0\n"))));
    assert_eq!(told.len(), 51);
    assert!(
        told[0].starts_with("f, line 2: ") && told[49].starts_with("f, line 100: "),
        "{told:?}"
    );
    assert_eq!(told[50], "f: further errors that are not shown: 10");
}

#[test]
fn a_file_means_the_same_however_an_editor_saves_it() {
    let text = format!("{EVERYTHING}\n[queues.p.sqs]\nPolicy = '''\n{{\n}}'''\n");
    for saved in
        [text.replace('\n', "\r\n"), format!("\u{feff}{text}"), text.replace(" = ", "\t=\t")]
    {
        assert_eq!(normalised(&saved), normalised(&text));
    }
    let utf16 = Vec::from_iter(text.encode_utf16().flat_map(u16::to_le_bytes));
    assert_contains(&errors("```toml\n[queues.a]\n```")[0], "remove the Markdown code fences");
    assert_contains(&errors("[queues.a]\nmax_age = 1h")[0], "times and sizes need quotes");
    assert_contains(&errors(utf16)[0], "save it as UTF-8");
    assert_contains(&errors("[queues.a]\nmax_age = “1h”")[0], "typographic quotes");
    assert_contains(&errors("[queues.a]\nmax_age\u{a0}= '1h'")[0], "no-break space");
    assert_contains(&errors(text.replace('\n', "\r"))[0], "end the lines with LF");
}

#[test]
fn an_attribute_of_sqs_and_its_setting_are_the_same() {
    let native = "[queues.a]\nmax_age = '1m'\ngrouped = true\nshare = 1_000";
    let sqs = "[queues.a.sqs]\nMessageRetentionPeriod = '60'\nFifoQueue = 'True'\nPosthasteShareBytes = 1000";
    assert_eq!(normalised(sqs), normalised(native));
}

#[test]
fn the_files_of_the_page_have_no_mistakes() {
    let page = include_str!("../../../../../docs/guide/definitions.md");
    let files = Vec::from_iter(crate::docs::toml_files(page));
    assert_eq!(files.len(), 3);
    files.into_iter().for_each(|(_, text)| assert_eq!(errors(text), [""; 0]));
}
