//! Cluster time, on real nodes with local time servers, some of which are wrong.

use crate::block_on;
use crate::support::{
    Cluster, KillOnDrop, TEST_TIMEOUT, assert_contains, options_with_test_timeout, posthaste,
    stdout_of_success, wait_for_feature_level,
};
use client::{Client, NewMessage, Options, Order};
use engine::ids::NodeId;
use engine::time::Micros;
use engine::timekeeping::{Report, TimeStatus};
use queues::ReceiveMode;
use serde_json::Value;
use std::net::UdpSocket;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// The time from the NTP epoch (1900) to the Unix epoch (1970).
const NTP_EPOCH: Duration = Duration::from_secs(2_208_988_800);

fn now() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap()
}

/// Starts a local time server whose clock is `ahead_ms` ahead, and returns its address. It runs until the process
/// exits.
pub(crate) fn time_server(ahead_ms: u64) -> String {
    altered_time_server(ahead_ms, |_| ())
}

/// Like [`time_server`], but `alter` changes each answer.
pub(crate) fn altered_time_server(ahead_ms: u64, alter: fn(&mut [u8; 48])) -> String {
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    let address = socket.local_addr().unwrap().to_string();
    std::thread::spawn(move || {
        let mut question = [0; 48];
        while let Ok((48, client)) = socket.recv_from(&mut question) {
            let time = now() + NTP_EPOCH + Duration::from_millis(ahead_ms);
            let part = (u64::from(time.subsec_nanos()) << 32) / 1_000_000_000;
            let stamp = ((time.as_secs() << 32) + part).to_be_bytes();
            let mut answer = [0; 48];
            // Stratum 2, with a root delay and a root dispersion of 1 ms each.
            answer[..12].copy_from_slice(&[0x24, 2, 6, 0xec, 0, 0, 0, 66, 0, 0, 0, 66]);
            answer[24..32].copy_from_slice(&question[40..]);
            answer[32..40].copy_from_slice(&stamp);
            answer[40..].copy_from_slice(&stamp);
            alter(&mut answer);
            let _ = socket.send_to(&answer, client);
        }
    });
    address
}

/// Waits until the leader's time status satisfies `knows`.
async fn until(client: &Client, knows: impl Fn(&TimeStatus) -> bool) -> TimeStatus {
    let began = Instant::now();
    loop {
        let status = client.admin().time().await.unwrap();
        if knows(&status) {
            return status;
        }
        assert!(began.elapsed() < TEST_TIMEOUT, "{status:?}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

fn all_members_know_the_time(status: &TimeStatus) -> bool {
    let has_said = |report: Option<Report>| report.is_some_and(|it| it.is_known);
    status.members.iter().all(|member| has_said(member.report))
}

#[test]
fn wrong_time_servers_are_reported_and_stamps_stay_within_their_error_bound() {
    let (right, also_right, wrong) = (time_server(0), time_server(0), time_server(300));
    let mut cluster = Cluster::init(3);
    let all = format!("--time-servers={right},{wrong},{also_right}");
    cluster.start_node(NodeId(1), &[&all]);
    cluster.start_node(NodeId(2), &[&all]);
    cluster.start_node(NodeId(3), &[&format!("--time-servers={wrong}")]);
    block_on(async {
        let client = cluster.connect().await;
        client.queue("q").send("early".into(), Default::default()).await.unwrap();
        let counts_all = |it: &TimeStatus| it.cluster.is_some_and(|it| it.claims == 3);
        let status = until(&client, |it| all_members_know_the_time(it) && counts_all(it)).await;
        let claims: Vec<bool> = status.members.iter().map(|member| member.is_claim_wrong).collect();
        assert_eq!(claims, [false, false, true], "{status:?}");
        let servers = status.members.iter().map(|member| member.report.unwrap().servers_wrong);
        assert_eq!(servers.collect::<Vec<_>>(), [0b10, 0b10, 0], "{status:?}");
        assert!(status.cluster.unwrap().is_known);

        // Until now, log timestamps may have followed the nodes' local clocks.
        let near = |status: &TimeStatus| status.stamps.within_millis.is_some();
        for number in 0..20 {
            let before = now();
            let sent = client
                .queue("q")
                .send(number.to_string().into(), Default::default())
                .await
                .unwrap()
                .sent;
            let after = now();
            let status = until(&client, near).await;
            let bound = status.bounds.of(sent.receipt.position.index);
            let within = Duration::from_millis(bound.within_millis.unwrap().into());
            let stamp = Duration::from_millis(sent.receipt.stamp.millis());
            assert!(bound.is_known && within < Duration::from_secs(1), "{bound:?}");
            assert!(stamp + within >= before && stamp <= after + within, "{stamp:?} {bound:?}");
        }
    });
    let addresses = cluster.addresses.join(",");
    let output = posthaste(&["time", "--nodes", &addresses]);
    let text = String::from_utf8(output.stdout).unwrap();
    assert!(text.starts_with("cluster time 20") && text.contains("by 3 of 3 voters"), "{text}");
    assert_contains(&text, "its time server number 2 is WRONG");
    assert_contains(&text, "its time servers are WRONG");
}

#[test]
fn without_time_servers_cluster_time_comes_from_wall_clocks_and_this_is_reported() {
    let cluster = Cluster::start(3, &[]);
    block_on(async {
        let client = cluster.connect().await;
        let status = until(&client, |status| status.cluster.is_some()).await;
        let time = status.cluster.unwrap();
        assert!(!time.is_known && time.claims >= 2);
        let off = time.claim.middle().0.abs_diff(u64::try_from(now().as_micros()).unwrap());
        assert!(off < 300_000, "{off} us");
    });
    let output = posthaste(&["time", "--nodes", &cluster.addresses.join(",")]);
    let text = String::from_utf8(output.stdout).unwrap();
    assert_contains(&text, "if their wall clocks are as good as assumed");
}

#[tokio::test]
async fn a_message_timestamp_is_in_the_past_after_the_commit_wait() {
    // A root dispersion of 125 ms, so that the time is uncertain for longer than a commit takes on a slow disk.
    let server = altered_time_server(0, |answer| answer[10] = 0x20);
    let mut cluster = Cluster::init(1);
    cluster.start_all(&[&format!("--time-servers={server}")]);
    let client = cluster.connect().await;
    until(&client, all_members_know_the_time).await;
    let posthaste = |arguments: &[&str]| -> Value {
        let nodes = ["--nodes", &cluster.addresses[0], "--json"];
        let output = posthaste(&[&nodes, arguments].concat());
        stdout_of_success(&output);
        serde_json::from_slice(&output.stdout).unwrap()
    };
    let sent = posthaste(&["send", "q", "x"]);
    let received = posthaste(&["receive", "q"]);
    for known in ["stored_at", "stored_at_millis", "stored_within_ms"] {
        assert!(!received[known].is_null() && received[known] == sent[known], "{received}");
    }

    // Show that `wait_until_past` is needed: some receipts arrive while their timestamp may still be in the future.
    let mut early = 0;
    for round in 0..2_000 {
        if round >= 20 && early > 0 {
            break;
        }
        let receipt = client
            .queue("q")
            .send(NewMessage::default(), Default::default())
            .await
            .unwrap()
            .sent
            .receipt;
        let has_passed = async || {
            let now = client.admin().time().await.unwrap().cluster.unwrap().claim.earliest;
            now > Micros::from_millis(receipt.stamp.millis())
        };
        early += u32::from(!has_passed().await);
        client.wait_until_past(&receipt).await.unwrap();
        assert!(has_passed().await);
    }
    assert!(early > 0);
    assert!(!posthaste(&["send", "q", "x", "--settled"])["stored_at"].is_null());
}

#[test]
fn a_client_stamps_with_cluster_time_even_if_its_clock_is_wrong_or_stepped() {
    let cluster = Cluster::start(1, &[&format!("--time-servers={}", time_server(0))]);
    let ahead_ms = Arc::new(AtomicU64::new(0));
    let clock = ahead_ms.clone();
    let now_millis =
        move || u64::try_from(now().as_millis()).unwrap() + clock.load(Ordering::Relaxed);
    let options = Options { now_millis: Arc::new(now_millis), ..options_with_test_timeout() };
    block_on(async {
        let client = Client::connect(&cluster.addresses, options).await.unwrap();
        until(&client, |status| all_members_know_the_time(status) && status.cluster.is_some())
            .await;
        for hours in 1..4 {
            ahead_ms.store(hours * 3_600_000, Ordering::Relaxed);
            // The jump of the client's clock makes it request the cluster time, and the response arrives before this
            // send completes.
            client.queue("q").send("first".into(), Default::default()).await.unwrap();
            let sent =
                client.queue("q").send("second".into(), Default::default()).await.unwrap().sent;
            let stored = client.queue("q").browse(None, 100).await.unwrap();
            let stored = stored.iter().find(|it| it.receipt == sent.receipt).unwrap();
            let sent_at = Duration::from_millis(stored.message.sent_at.millis());
            assert!(now().abs_diff(sent_at) < Duration::from_secs(5), "{sent_at:?} {hours}");
        }
    });
}

/// Each of two senders has a clock that is off by 75 ms, one ahead and one behind, and they take turns.
#[test]
fn senders_whose_clocks_differ_fill_a_queue_in_the_order_in_which_they_sent() {
    let server = format!("--time-servers={}", time_server(0));
    let cluster = Cluster::start(3, &[&server]);
    block_on(async {
        let connect = async |ahead_ms: i64| {
            let now_millis =
                move || u64::try_from(now().as_millis()).unwrap().wrapping_add_signed(ahead_ms);
            let options =
                Options { now_millis: Arc::new(now_millis), ..options_with_test_timeout() };
            Client::connect(&cluster.addresses, options).await.unwrap()
        };
        let senders = [connect(75).await, connect(-75).await];
        until(&senders[0], |status| all_members_know_the_time(status) && status.cluster.is_some())
            .await;
        // Each sender learns the cluster time with its first call.
        for sender in &senders {
            sender.queue("other").send(NewMessage::default(), Default::default()).await.unwrap();
        }
        let window = Duration::from_millis(300);
        wait_for_feature_level(&senders[0]).await;
        let chat = senders[0].queue("chat");
        chat.set_order(Order::SentAt { window }).await.unwrap();
        assert_eq!(senders[0].ordered_queues().await.unwrap()["chat"], window);
        for number in 0..20 {
            let message = format!("{number:02}").into();
            senders[number % 2].queue("chat").send(message, Default::default()).await.unwrap();
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        let mut bodies = Vec::new();
        while bodies.len() < 20 {
            let received = chat.receive(100, ReceiveMode::Take).wait(TEST_TIMEOUT).await.unwrap();
            bodies.extend(
                received.into_iter().map(|it| String::from_utf8(it.delivery.message.body).unwrap()),
            );
        }
        assert!(bodies.is_sorted(), "{bodies:?}");
    });
}

/// chronyd serves this machine's time on its own port, without upstream servers and without adjusting the clock.
#[test]
fn a_real_time_server_is_understood() {
    let home = tempfile::tempdir().unwrap();
    let (config, port) = (home.path().join("chrony.conf"), free_udp_port());
    let lines = format!(
        "port {port}\nbindaddress 127.0.0.1\nallow 127.0.0.1\nlocal stratum 8\ncmdport 0\nbindcmdaddress /\n\
         pidfile {}\n",
        home.path().join("pid").display()
    );
    std::fs::write(&config, lines).unwrap();
    let mut command = Command::new("chronyd");
    // Run as the current user: chrony's own user may not exist.
    let user = Command::new("id").arg("-un").output().unwrap();
    let user = String::from_utf8(user.stdout).unwrap();
    command.args(["-x", "-U", "-d", "-u", user.trim(), "-f"]).arg(&config).stdin(Stdio::null());
    let Ok(daemon) = command.spawn() else {
        eprintln!("chronyd is not installed here: not tested");
        return;
    };
    let _daemon = KillOnDrop(daemon);
    wait_for_server(port);
    let cluster = Cluster::start(1, &[&format!("--time-servers=127.0.0.1:{port}")]);
    block_on(async {
        let client = cluster.connect().await;
        let knows =
            |status: &TimeStatus| all_members_know_the_time(status) && status.cluster.is_some();
        let claim = until(&client, knows).await.cluster.unwrap().claim;
        let off = claim.middle().0.abs_diff(u64::try_from(now().as_micros()).unwrap());
        assert!(off < 100_000, "{off} us, {claim:?}");
    });
}

/// Sends NTP requests until the server answers.
fn wait_for_server(port: u16) {
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    socket.connect(("127.0.0.1", port)).unwrap();
    socket.set_read_timeout(Some(Duration::from_millis(50))).unwrap();
    let began = Instant::now();
    let mut packet = [0; 48];
    packet[0] = 0x23;
    while socket.send(&packet).is_err() || socket.recv(&mut [0; 48]).is_err() {
        assert!(began.elapsed() < TEST_TIMEOUT, "chronyd does not answer");
    }
}

fn free_udp_port() -> u16 {
    UdpSocket::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port()
}
