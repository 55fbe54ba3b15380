//! Three nodes, each capped at 400 MiB, are flooded with sends: none dies, sends are refused with the reason, and
//! are accepted again after a purge.
//!
//! The cap is RLIMIT_DATA, at which a node aborts. To finish within seconds, the tests also lower the bound on the
//! state. With `FILL_SECONDS=20` they keep the default, and go on sending for that long after the first refusal:
//!
//! ```sh
//! FILL_SECONDS=20 cargo test --release -p posthaste --test programs full:: -- --nocapture --test-threads 1
//! ```

use crate::support::{
    Cluster, TEST_TIMEOUT, assert_contains, free_addresses, posthaste, stderr_of_failure,
    stdout_of_success, until,
};
use client::admin::SettingsChange;
use client::{Client, LimitReached, NewMessage, Pool, QueueError, QueueSettings, SendOptions};
use engine::ids::NodeId;
use node::cli::platform::IS_PORTABLE;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

const MEMORY_LIMIT_BYTES: u64 = 400 << 20;
const LOWERED_STATE_BYTES_MAX: u64 = 1 << 20;
const BATCH: u64 = 100;
const SENDERS: usize = 16;
const DAY_MILLIS: u64 = 86_400_000;
/// A long election timeout, so that a busy machine causes no leader change.
const LONG_ELECTION_TIMEOUT_FLAGS: [&str; 2] = ["--election-timeout", "1s"];

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Load {
    Plain,
    Delayed,
    Grouped,
    Keyed,
    NewQueues,
}

/// Sends the messages from number `first` on.
async fn send(client: &Client, load: Load, first: u64) -> Result<(), LimitReached> {
    let (numbers, plain) = (first..first + BATCH, SendOptions::default);
    let message = |to: String| NewMessage::to(to).body([7; 16]);
    if let Load::Plain | Load::NewQueues = load {
        let to = |number| if load == Load::Plain { "big".to_owned() } else { format!("q{number}") };
        let sent = client.send_many(numbers.map(to).map(message).collect()).await;
        return sent.map(drop).map_err(|error| error.full().unwrap_or_else(|| panic!("{error}")));
    }
    let options = |number: u64| match load {
        Load::Delayed => plain().delayed(DAY_MILLIS),
        Load::Grouped => plain().in_group(number.to_string()),
        _ => plain().keyed(number.to_string(), DAY_MILLIS),
    };
    let all = numbers.map(|number| (message(String::new()), options(number))).collect();
    match client.queue("big").send_many(all).await {
        Ok(_) => Ok(()),
        Err(QueueError::Full(full)) => Err(*full),
        Err(error) => panic!("{error}"),
    }
}

/// Sends from many tasks until each has been refused for `span`. Returns a refusal.
async fn flood(client: &Client, load: Load, next: &Arc<AtomicU64>, span: Duration) -> LimitReached {
    let mut senders = JoinSet::new();
    for _ in 0..SENDERS {
        let (client, next) = (client.clone(), next.clone());
        senders.spawn(async move {
            let mut since = None;
            loop {
                let sent = send(&client, load, next.fetch_add(BATCH, Ordering::Relaxed)).await;
                if let Err(full) = sent
                    && since.get_or_insert_with(Instant::now).elapsed() >= span
                {
                    return full;
                }
            }
        });
    }
    senders.join_all().await.remove(0)
}

/// Makes an HTTP request and returns the whole response.
pub(crate) fn http(address: &str, line: &str, headers: &str, body: &str) -> String {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(TEST_TIMEOUT)).unwrap();
    let head = format!("Host: {address}\r\nConnection: close\r\nContent-Length: {}", body.len());
    write!(stream, "{line} HTTP/1.1\r\n{head}\r\n{headers}\r\n{body}").unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    answer
}

fn metric(address: &str, name: &str) -> u64 {
    let page = http(address, "GET /metrics", "", "");
    let value = page.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    value.unwrap_or_else(|| panic!("no {name} in {page}")).parse().unwrap()
}

async fn fill_until_refused_then_free(load: Load) {
    let seconds = std::env::var("FILL_SECONDS").ok().map(|it| it.parse().unwrap());
    let mut addresses = free_addresses(9);
    let (metrics, gateways) = (addresses.split_off(6), addresses.split_off(3));
    let mut cluster = Cluster::init_at(addresses);
    for (node, (metrics, sqs)) in (1..).zip(metrics.iter().zip(&gateways)) {
        let flags =
            [&LONG_ELECTION_TIMEOUT_FLAGS[..], &["--metrics", metrics, "--sqs", sqs]].concat();
        cluster.start_node_with_memory_limit(NodeId(node), MEMORY_LIMIT_BYTES, &flags);
    }
    let client = cluster.connect().await.with_timeout(3 * TEST_TIMEOUT);
    let bound = async || client.admin().usage().await.unwrap().pool(Pool::State).unwrap().max;
    until("the bound follows the cap", async || bound().await == 86 << 20).await;
    if seconds.is_none() {
        client.admin().set_state_bytes_max(Some(LOWERED_STATE_BYTES_MAX)).await.unwrap();
    }
    let mut settings = QueueSettings::default();
    settings.grouped = load == Load::Grouped;
    client.queue("big").create(settings).await.unwrap();

    let memory = if IS_PORTABLE {
        r#"posthaste_pool_used{pool="state_bytes"}"#
    } else {
        "posthaste_resident_bytes"
    };
    // Reading the metrics of every node also checks that none has crashed.
    let tell = |when: &str| {
        let resident = metrics.iter().map(|it| metric(it, memory) >> 20);
        let messages = metric(&metrics[0], "posthaste_messages");
        println!("{load:?}, {when}: {messages} messages, {:?} MiB", Vec::from_iter(resident));
    };
    let (next, span) = (Arc::default(), Duration::from_secs(seconds.unwrap_or(0)));
    for _ in 0..2 {
        let full = flood(&client, load, &next, span).await;
        tell("full");
        assert_eq!(full.usage.pool, Pool::State);
        assert!(full.usage.used - full.usage.max < BATCH * 4_096, "{full}");
        assert_eq!(full.queue.unwrap().name == "big", load != Load::NewQueues);
        if load == Load::NewQueues {
            for some in client.list().await.unwrap().chunks(1_000) {
                let queues = some.iter().map(|it| client.queue(&it.name));
                let each = queues.map(|queue| async move { queue.delete().await.unwrap() });
                JoinSet::from_iter(each).join_all().await;
            }
        } else {
            client.queue("big").purge().await.unwrap();
        }
        send(&client, load, next.fetch_add(BATCH, Ordering::Relaxed)).await.unwrap();
        let keys = async || client.admin().usage().await.unwrap().pool(Pool::Keys).unwrap().used;
        until("the keys are freed", async || keys().await <= 2_000).await;
        tell("freed");
    }
}

#[tokio::test]
async fn plain_sends_without_end_are_refused_until_a_purge() {
    fill_until_refused_then_free(Load::Plain).await;
}

#[tokio::test]
async fn delayed_sends_without_end_are_refused_until_a_purge() {
    fill_until_refused_then_free(Load::Delayed).await;
}

#[tokio::test]
async fn grouped_sends_without_end_are_refused_until_a_purge() {
    fill_until_refused_then_free(Load::Grouped).await;
}

#[tokio::test]
async fn keyed_sends_without_end_are_refused_until_a_purge() {
    fill_until_refused_then_free(Load::Keyed).await;
}

#[tokio::test]
async fn sends_to_ever_new_queues_are_refused_until_they_are_deleted() {
    fill_until_refused_then_free(Load::NewQueues).await;
}

#[tokio::test]
async fn memory_freed_by_a_purge_is_returned_to_the_operating_system() {
    if IS_PORTABLE {
        // Only Linux reports the resident size.
        return;
    }
    let metrics = free_addresses(1).remove(0);
    let (_cluster, client) =
        Cluster::with_client(1, &["--metrics", &metrics, "--memory-bytes", "256MiB"]).await;
    let resident = || metric(&metrics, "posthaste_resident_bytes");
    flood(&client, Load::Delayed, &Arc::default(), Duration::ZERO).await;
    let (full, messages) = (resident(), client.queue("big").purge().await.unwrap());
    // A delayed message takes 143 bytes, of which its id keeps 33 until the window has passed.
    let mut change = SettingsChange::default();
    change.dedup_window_millis = Some(1_000);
    client.admin().change_settings(change).await.unwrap();
    until("100 bytes a message are returned", async || resident() + 100 * messages < full).await;
}

#[tokio::test]
async fn client_generated_ids_are_not_retained_and_caller_chosen_ids_are() {
    let (_cluster, client) = Cluster::with_client(1, &[]).await;
    let ids = async || client.admin().usage().await.unwrap().pool(Pool::Ids).unwrap().used;
    let send_and_purge = async || {
        let before = ids().await;
        send(&client, Load::Plain, 0).await.unwrap();
        client.queue("big").purge().await.unwrap();
        ids().await - before
    };
    until("the client knows the level", async || send_and_purge().await == 0).await;
    let chosen = NewMessage::to("big").id(client.mint_id());
    client.send_many(vec![NewMessage::to("big"), chosen.clone()]).await.unwrap();
    client.queue("big").purge().await.unwrap();
    assert!(client.queue("big").send(chosen, Default::default()).await.unwrap().sent.duplicate);
}

#[tokio::test]
async fn every_interface_reports_which_limit_is_reached_and_the_remedy() {
    let addresses = free_addresses(2);
    let (gateway, metrics) = (&addresses[0], &addresses[1]);
    let flags = ["--sqs", gateway, "--metrics", metrics, "--memory-bytes", "384MiB"];
    let (mut cluster, client) = Cluster::with_client(1, &flags).await;
    let nodes = cluster.addresses[0].clone();
    let run = |line: &str| {
        posthaste(&Vec::from_iter(["--nodes", &nodes].into_iter().chain(line.split(' '))))
    };
    let sqs = |action: &str, body: &str| {
        let kind = "Content-Type: application/x-amz-json-1.0";
        http(gateway, "POST /", &format!("{kind}\r\nX-Amz-Target: AmazonSQS.{action}\r\n"), body)
    };
    let refusals = |queue: &str| {
        let plain = http(gateway, &format!("POST /queues/{queue}/messages"), "", "x");
        let amazon = sqs("SendMessage", &format!(r#"{{"QueueUrl":"{queue}","MessageBody":"x"}}"#));
        assert!(plain.starts_with("HTTP/1.1 507"), "{plain}");
        assert!(amazon.starts_with("HTTP/1.1 503"), "{amazon}");
        let line = |flags| stderr_of_failure(1, &run(&format!("send {queue} x{flags}")));
        [plain, amazon, line(""), line(" --delay 1s")]
    };
    let stored = NewMessage::default().id(client.mint_id());
    let receipt =
        client.queue("big").send(stored.clone(), Default::default()).await.unwrap().sent.receipt;
    assert_contains(&stdout_of_success(&run("settings")), "80MiB");

    stdout_of_success(&run("queue create a --share 1k"));
    let json = "Content-Type: application/json\r\n";
    assert_contains(
        &http(gateway, "PUT /queues/b", json, r#"{"share_bytes":1024}"#),
        "HTTP/1.1 201",
    );
    sqs("CreateQueue", r#"{"QueueName":"c","Attributes":{"PosthasteShareBytes":"1024"}}"#);
    for queue in ["a", "b", "c"] {
        for words in refusals(queue) {
            assert_contains(&words, &format!("queue `{queue}` is full: it has 2049 of 1024 bytes"));
            assert_contains(&words, "raise its memory quota");
        }
    }
    assert_contains(&String::from_utf8_lossy(&run("doctor").stdout), "queue `b` is full");
    assert_eq!(metric(metrics, r#"posthaste_queue_share_bytes{queue="c"}"#), 1_024);
    stdout_of_success(&run("queue share a --remove"));
    stdout_of_success(&run("send a x"));

    stdout_of_success(&run("settings set state_bytes_max=256k"));
    flood(&client, Load::Plain, &Arc::default(), Duration::ZERO).await;
    // Halve the state size limit, so that the state stays over it even if the memory used by sessions changes.
    stdout_of_success(&run("settings set state_bytes_max=128k"));
    let error =
        client.queue("a").send(NewMessage::default(), Default::default()).await.unwrap_err();
    assert!(matches!(error, QueueError::Full(_)), "{error}");
    let doctor = String::from_utf8_lossy(&run("doctor").stdout).into_owned();
    let log = cluster.process(NodeId(1)).wait_for_line("REFUSED");
    for words in refusals("a").into_iter().chain([error.to_string(), doctor, log]) {
        ["the cluster is full", "`big`", "purge"]
            .iter()
            .for_each(|part| assert_contains(&words, part));
    }
    assert_eq!(metric(metrics, "posthaste_is_full"), 1);
    assert_eq!(metric(metrics, r#"posthaste_pool_max{pool="state_bytes"}"#), 128 << 10);
    let again = client.queue("big").send(stored, Default::default()).await.unwrap();
    assert_eq!(again.sent.receipt, receipt);
    assert_eq!(stdout_of_success(&run("settings --json")).lines().count(), 3);
    assert_contains(&stdout_of_success(&run("settings --all --json")), "128KiB");
    stdout_of_success(&run("settings set state_bytes_max=auto"));
    stdout_of_success(&run("send a x"));
}
