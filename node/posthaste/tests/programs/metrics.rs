//! The metrics of a real node, as a scraper gets them.

use crate::membership::change;
use crate::secured;
use crate::support::{
    Cluster, KillOnDrop, TEST_TIMEOUT, assert_contains, free_addresses, send_all, until,
};
use client::{NewMessage, QueueSettings, SendOptions, SubscriptionSettings};
use engine::ids::NodeId;
use engine::raft::Step;
use queues::ReceiveMode;
use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Command;
use std::time::{Duration, Instant};

/// The head and body of the response to `GET path`.
pub(crate) fn get(address: &str, path: &str) -> (String, String) {
    http_request(address, "GET", path, "")
}

/// The response to a request with these extra header lines.
pub(crate) fn http_request(
    address: &str,
    method: &str,
    path: &str,
    headers: &str,
) -> (String, String) {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(TEST_TIMEOUT)).unwrap();
    write!(stream, "{method} {path} HTTP/1.1\r\nHost: {address}\r\n{headers}\r\n").unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    let (head, body) = answer.split_once("\r\n\r\n").unwrap();
    (head.to_owned(), body.to_owned())
}

/// A page in the text format of OpenMetrics.
#[derive(Default)]
struct Page {
    /// The help text, by sample name.
    meanings: BTreeMap<String, String>,
    /// The values, by name and labels as written.
    samples: BTreeMap<String, f64>,
}

impl Page {
    fn scrape(address: &str) -> Self {
        let (head, body) = get(address, "/metrics");
        assert!(head.starts_with("HTTP/1.1 200 OK"), "{head}");
        assert_contains(&head, "content-type: application/openmetrics-text; version=1.0.0");
        Self::parse(body.strip_suffix("# EOF\n").expect("a whole page"))
    }

    fn parse(text: &str) -> Self {
        let mut page = Self::default();
        let mut lines = text.lines().peekable();
        while let Some(line) = lines.next() {
            let (name, meaning) = line.strip_prefix("# HELP ").unwrap().split_once(' ').unwrap();
            let kind = lines.next().unwrap().strip_prefix(&format!("# TYPE {name} ")).unwrap();
            let name = match kind {
                "counter" => format!("{name}_total"),
                "gauge" | "histogram" => name.to_owned(),
                kind => panic!("{name} is a {kind}"),
            };
            while let Some(sample) = lines.next_if(|line| !line.starts_with('#')) {
                let (key, value) = sample.rsplit_once(' ').unwrap();
                assert_eq!(family(key), name);
                assert_eq!(page.samples.insert(key.to_owned(), value.parse().unwrap()), None);
            }
            assert_eq!(page.meanings.insert(name, meaning.to_owned()), None);
        }
        page
    }

    fn value(&self, key: &str) -> i64 {
        *self.samples.get(key).unwrap_or_else(|| panic!("no {key} in {:?}", self.samples)) as i64
    }

    fn of_queue(&self, queue: &str, name: &str) -> i64 {
        self.value(&format!(r#"posthaste_queue_{name}{{queue="{queue}"}}"#))
    }
}

/// The name of the metric to which a sample belongs.
fn family(sample: &str) -> &str {
    let name = sample.split('{').next().unwrap();
    ["_bucket", "_sum", "_count"].iter().find_map(|part| name.strip_suffix(part)).unwrap_or(name)
}

#[tokio::test]
async fn metrics_can_be_scraped_and_have_help_texts() {
    let address = free_addresses(1).remove(0);
    let (_cluster, client) = Cluster::with_client(1, &["--metrics", &address]).await;
    let queue = r#"a "queue""#;
    client.queue(queue).send(NewMessage::default(), Default::default()).await.unwrap();
    let before = Page::scrape(&address);
    for _ in 0..3 {
        client.queue(queue).send(NewMessage::default(), Default::default()).await.unwrap();
    }
    let after = Page::scrape(&address);
    let risen = |key: &str| after.value(key) - before.value(key);
    assert_eq!(risen(r#"posthaste_queue_sent_total{queue="a \"queue\""}"#), 3);
    assert_eq!(risen("posthaste_messages"), 3);
    // The sends were sequential, so each needed its own flush.
    assert!(risen("posthaste_flushes_total") >= 3);
    assert!(after.value("posthaste_elections_total") > 0);
    assert_eq!(after.value("posthaste_term"), after.value("posthaste_elections_total"));
    let version = env!("CARGO_PKG_VERSION");
    assert_eq!(after.value(&format!(r#"posthaste_build_info{{version="{version}"}}"#)), 1);
    assert_eq!(after.value("posthaste_is_leader"), 1);
    assert_eq!(after.value("posthaste_damaged_total"), 0);
    assert!(after.value("posthaste_clock_error_microseconds") > 0);
    // Every metric has a help text.
    assert!(after.meanings.values().all(|meaning| meaning.len() > 10), "{:?}", after.meanings);
}

#[tokio::test]
async fn commits_and_fsyncs_are_timed_per_batch() {
    let address = free_addresses(1).remove(0);
    let (_cluster, client) = Cluster::with_client(1, &["--metrics", &address]).await;
    client.queue("orders").send(NewMessage::default(), Default::default()).await.unwrap();
    let before = Page::scrape(&address);
    for _ in 0..3 {
        send_all(&client.queue("orders"), [""; 1_000]).await.unwrap();
    }
    let after = Page::scrape(&address);
    for histogram in ["posthaste_commit_duration_seconds", "posthaste_fsync_duration_seconds"] {
        let [count, sum] = ["count", "sum"].map(|part| format!("{histogram}_{part}"));
        let batches = after.value(&count) - before.value(&count);
        assert!((3..1_000).contains(&batches), "{histogram}: {batches}");
        assert!(after.samples[&sum] > before.samples[&sum], "{histogram}");
        let all = after.value(&format!(r#"{histogram}_bucket{{le="+Inf"}}"#));
        assert_eq!(all, after.value(&count));
    }
}

#[tokio::test]
async fn a_queue_shows_what_its_receivers_do() {
    let address = free_addresses(1).remove(0);
    let (_cluster, client) = Cluster::with_client(1, &["--metrics", &address]).await;
    let (orders, mut settings) = (client.queue("orders"), QueueSettings::default());
    settings.grouped = true;
    settings.retention.max_deliveries = Some(9);
    settings.retention.dead_letter = Some("dead".to_owned());
    // Deliveries are counted from the level on that has topics.
    let any = SubscriptionSettings::to_queue("any");
    until("topics work", async || client.topic("t").subscribe(any.clone()).await.is_ok()).await;
    orders.create(settings).await.unwrap();
    for _ in 0..3 {
        orders.send(NewMessage::default(), SendOptions::default().in_group("g")).await.unwrap();
    }
    let shown = |name| Page::scrape(&address).of_queue("orders", name);
    let lease = |millis| ReceiveMode::Lease { millis };
    orders.receive(1, lease(1)).await.unwrap();
    until("the lease has run out", async || shown("expired_leases_total") == 1).await;
    let first = orders.receive(1, lease(3_600_000)).await.unwrap().remove(0);
    orders.settle(&[first.acknowledgement()]).await.unwrap();
    assert_eq!(["blocked_groups", "is_paused"].map(shown), [0, 0]);
    orders.receive(1, lease(3_600_000)).await.unwrap();
    orders.update(|settings| settings.paused = true).await.unwrap();
    let names = ["delivered_total", "acknowledged_total", "blocked_groups", "is_paused"];
    assert_eq!(names.map(shown), [3, 1, 1, 1]);
    let page = Page::scrape(&address);
    assert_eq!(["orders", "dead"].map(|it| page.of_queue(it, "takes_dead_letters")), [0, 1]);
}

#[tokio::test]
async fn the_oldest_message_ages_while_nothing_is_written() {
    let address = free_addresses(1).remove(0);
    let (_cluster, client) = Cluster::with_client(1, &["--metrics", &address]).await;
    let age = || Page::scrape(&address).of_queue("orders", "oldest_message_age_seconds");
    let began = Instant::now();
    client.queue("orders").send(NewMessage::default(), Default::default()).await.unwrap();
    until("the message is a second old", async || age() >= 1).await;
    assert!(age().cast_unsigned() <= began.elapsed().as_secs() + 1);
    client.queue("orders").purge().await.unwrap();
    assert_eq!(age(), 0);
}

/// In a secured cluster, whose requests reach the engine another way, and with a gateway, which shares the observer.
#[tokio::test]
async fn a_receiver_counts_as_waiting_until_it_is_woken_or_leaves() {
    let (mut cluster, addresses) = (Cluster::init(1), free_addresses(2));
    secured::secure(&cluster);
    cluster.start_all(&["--metrics", &addresses[0], "--http", &addresses[1]]);
    let print = |part| secured::run_ok_as_user(&secured::pass_file(&cluster), &["pass", part]);
    let (authority, bearer) =
        (cluster.file("authority.pem"), format!("Authorization: Bearer {}", print("token").trim()));
    std::fs::write(&authority, print("authority")).unwrap();
    let url = format!("https://{}/metrics", addresses[0]);
    let waiting = async || {
        // Lets the receivers' tasks run.
        tokio::time::sleep(Duration::from_millis(10)).await;
        let accept = "Accept: application/openmetrics-text";
        let page = secured::curl(&["--cacert", &authority, "-H", &bearer, "-H", accept, &url]);
        let page = Page::parse(page.strip_suffix("# EOF\n 200").expect("a whole page"));
        ["a", "b"].map(|queue| page.of_queue(queue, "waiting_receivers"))
    };
    let client = secured::connect(&cluster).await;
    for queue in ["a", "b"] {
        client.queue(queue).create(QueueSettings::default()).await.unwrap();
    }
    let wait = |queue: client::Queue| {
        tokio::spawn(async move { queue.wait(Duration::from_secs(600)).await })
    };
    let (_stays, _woken) = (wait(client.queue("a")), wait(client.queue("b")));
    let mut receive = Command::new(env!("CARGO_BIN_EXE_posthaste"));
    receive.args(["--pass", &secured::pass_file(&cluster), "receive", "a", "--wait", "10m"]);
    let leaver = KillOnDrop(receive.env_remove("POSTHASTE_NODES").spawn().unwrap());
    until("three receivers wait", async || waiting().await == [2, 1]).await;
    client.queue("b").send(NewMessage::default(), Default::default()).await.unwrap();
    drop(leaver);
    until("one receiver waits", async || waiting().await == [1, 0]).await;
}

#[tokio::test]
async fn a_topic_shows_its_copies_its_misses_and_its_fullest_queue() {
    let address = free_addresses(1).remove(0);
    let (_cluster, client) = Cluster::with_client(1, &["--metrics", &address]).await;
    let (topic, mut absent) = (client.topic("orders"), SubscriptionSettings::to_queue("absent"));
    absent.outlives_target = true;
    until("topics work", async || topic.subscribe(absent.clone()).await.is_ok()).await;
    topic.subscribe(SubscriptionSettings::to_queue("billing")).await.unwrap();
    client.queue("billing").send(NewMessage::default(), Default::default()).await.unwrap();
    topic.publish_many(vec![Default::default(); 3]).await.unwrap();
    let page = Page::scrape(&address);
    let names = [
        "subscriptions",
        "published_total",
        "copies_total",
        "missed_total",
        "fullest_queue_messages",
    ];
    assert_eq!(
        names.map(|name| page.value(&format!(r#"posthaste_topic_{name}{{topic="orders"}}"#))),
        [2, 3, 3, 3, 4]
    );
    assert_eq!(page.value("posthaste_topics"), 1);
}

#[test]
fn a_request_for_another_path_is_pointed_to_the_metrics_path() {
    let address = free_addresses(1).remove(0);
    let _cluster = Cluster::start(1, &["--metrics", &address]);
    let (head, body) = get(&address, "/");
    assert!(head.starts_with("HTTP/1.1 404 Not Found"), "{head}");
    assert_eq!(body, "not found; the routes are GET /metrics, /healthz and /readyz\n");
    let (head, _) = http_request(&address, "POST", "/metrics", "");
    assert!(head.starts_with("HTTP/1.1 405 ") && head.contains("allow: GET, HEAD"), "{head}");
}

/// In the Prometheus text format, HELP and TYPE lines must use the sample's full name, or scrapers treat a counter as
/// untyped.
#[test]
fn accepting_plain_text_selects_the_prometheus_format_with_help_for_every_sample() {
    let address = free_addresses(1).remove(0);
    let _cluster = Cluster::start(1, &["--metrics", &address]);
    let (head, body) = http_request(&address, "GET", "/metrics", "Accept: text/plain\r\n");
    assert_contains(&head, "content-type: text/plain; version=0.0.4");
    let (mut described, mut samples) = (BTreeMap::new(), 0);
    for line in body.lines() {
        let words: Vec<&str> = line.split(' ').collect();
        match words[..] {
            ["#", "HELP", name, ..] => _ = described.insert(name, ""),
            ["#", "TYPE", name, kind] => *described.get_mut(name).unwrap() = kind,
            [sample, _] => {
                let name = family(sample);
                let expected = match name {
                    _ if name.ends_with("_total") => "counter",
                    _ if name.ends_with("_duration_seconds") => "histogram",
                    _ => "gauge",
                };
                assert_eq!(described.get(name), Some(&expected), "{name}");
                samples += 1;
            }
            _ => panic!("{line}"),
        }
    }
    assert!(samples > 20, "{body}");

    let (head, body) = http_request(&address, "HEAD", "/metrics", "");
    assert!(head.starts_with("HTTP/1.1 200 OK") && head.contains("openmetrics-text"), "{head}");
    assert_eq!(body, "");
}

/// Polls until the body starts with `words`, and returns the head.
pub(crate) fn wait_for_body_prefix(address: &str, path: &str, words: &str) -> String {
    let deadline = Instant::now() + TEST_TIMEOUT;
    loop {
        let (head, body) = get(address, path);
        if body.starts_with(words) {
            return head;
        }
        assert!(Instant::now() < deadline, "{body}");
    }
}

#[tokio::test]
async fn a_node_is_live_from_startup_and_ready_only_with_a_leader() {
    let metrics = free_addresses(1).remove(0);
    let mut cluster = Cluster::init(3);
    cluster.start_node(NodeId(1), &["--metrics", &metrics]);
    assert!(get(&metrics, "/healthz").1.starts_with("alive"));
    let head = wait_for_body_prefix(&metrics, "/readyz", "not ready: the node knows no leader");
    assert!(head.starts_with("HTTP/1.1 503 "), "{head}");

    cluster.start_node(NodeId(2), &[]);
    cluster.start_node(NodeId(3), &[]);
    let client = cluster.connect().await;
    cluster.leader(&client).await;
    client.queue("orders").send(NewMessage::default(), Default::default()).await.unwrap();
    // The node may learn of the leader later than the client does.
    let head = wait_for_body_prefix(&metrics, "/readyz", "ready");
    assert!(head.starts_with("HTTP/1.1 200 "), "{head}");
    change(&client, &[Step::Remove(NodeId(1))]).await.unwrap();
    cluster.process(NodeId(1)).wait_for_line("REMOVED from the cluster");
    wait_for_body_prefix(&metrics, "/readyz", "not ready: the node was removed");
    assert_eq!(get(&metrics, "/healthz").1, "alive\n");
}
