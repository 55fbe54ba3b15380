//! Revoked certificates and secrets stop working at once, also on open connections.

use crate::secured::{
    connect, curl, pass_file, run_expecting_refusal, run_ok_as_user, secure, secure_node,
    start_secured,
};
use crate::support::{
    Cluster, LEASE, TEST_TIMEOUT, assert_contains, free_addresses, run, stdout_of_success, until,
    wait_for_feature_level,
};
use client::{Client, Options, Pass};
use engine::ids::NodeId;
use node::security::Secret;
use std::path::Path;
use std::thread::JoinHandle;
use std::time::Duration;

/// A secured node with the queue `q`, and the URL of a long poll on it.
fn start_with_http() -> (Cluster, String) {
    let (mut cluster, address) = (Cluster::init(1), free_addresses(1).remove(0));
    secure(&cluster);
    cluster.start_all(&["--http", &address]);
    run_ok_as_user(&pass_file(&cluster), &["queue", "create", "q"]);
    let port = address.rsplit_once(':').unwrap().1;
    (cluster, format!("https://localhost:{port}/queues/q/receive?wait=20s"))
}

/// Starts a long poll with `curl`, and returns once it waits. The thread returns the body and the status.
async fn begin_long_poll(cluster: &Cluster, url: &str, flags: &[&str]) -> JoinHandle<String> {
    let trusted = cluster.file("authority.pem");
    std::fs::write(&trusted, run_ok_as_user(&pass_file(cluster), &["pass", "authority"])).unwrap();
    let arguments = [&["--cacert", &trusted, "-X", "POST", url], flags].concat();
    let arguments = Vec::from_iter(arguments.into_iter().map(str::to_owned));
    let poll =
        std::thread::spawn(move || curl(&Vec::from_iter(arguments.iter().map(String::as_str))));
    let admin = connect(cluster).await;
    until("the poll waits", async || {
        poll.is_finished() || admin.admin().receivers("q").await.unwrap().total > 0
    })
    .await;
    assert!(!poll.is_finished(), "{:?}", poll.join());
    poll
}

async fn connect_with(file: &str) -> Client {
    let options = Options { timeout: Duration::from_secs(5), ..Options::default() };
    Client::connect_as(Pass::read(Path::new(file)).unwrap(), options).await.unwrap()
}

fn issue(cluster: &Cluster, name: &str) -> String {
    let (data, file) = (cluster.data(NodeId(1)), cluster.file(name));
    stdout_of_success(&run(&["pass", "--data", &data, "--user", "shop", "--out", &file]));
    file
}

fn renew(cluster: &Cluster, name: &str, flags: &[&str]) {
    run_ok_as_user(
        &pass_file(cluster),
        &[&["user", "renew", "shop", "--out", &cluster.file(name)], flags].concat(),
    );
}

fn add_shop(cluster: &Cluster) {
    let out = cluster.file("token");
    run_ok_as_user(&pass_file(cluster), &["user", "add", "shop", "--receive", "q", "--out", &out]);
}

#[tokio::test]
async fn a_certificate_is_revoked_with_the_token_that_the_user_had_when_it_was_issued() {
    let cluster = start_secured(1);
    add_shop(&cluster);
    let first = issue(&cluster, "first");
    renew(&cluster, "token-2", &[]);
    let second = issue(&cluster, "second");
    run_ok_as_user(&first, &["whoami"]);
    renew(&cluster, "token-3", &[]);
    assert_contains(&run_expecting_refusal(&["--pass", &first, "whoami"]), "or is revoked");

    let open = connect_with(&second).await;
    renew(&cluster, "token-4", &["--at-once"]);
    run_ok_as_user(&pass_file(&cluster), &["send", "q", "new"]);
    assert_contains(
        &open.queue("q").receive(1, LEASE).await.unwrap_err().to_string(),
        "or is revoked",
    );
    assert_contains(&run_ok_as_user(&issue(&cluster, "third"), &["receive", "q"]), "new");
}

#[tokio::test]
async fn a_certificate_of_the_last_release_works_until_the_next_renewal() {
    let cluster = start_secured(1);
    add_shop(&cluster);
    let user = connect(&cluster).await.admin().users().await.unwrap()[0].without_tokens();
    let secret = Secret::of(Path::new(&cluster.data(NodeId(1)))).unwrap().unwrap();
    let (pass, file) =
        (secret.certify(&user, cluster.addresses.clone()).unwrap(), cluster.file("old"));
    std::fs::write(&file, pass.to_text().as_bytes()).unwrap();
    run_ok_as_user(&file, &["whoami"]);
    renew(&cluster, "token-2", &["--at-once"]);
    run_expecting_refusal(&["--pass", &file, "whoami"]);
}

#[tokio::test]
async fn a_long_poll_over_https_ends_with_its_certificate() {
    let (cluster, url) = start_with_http();
    add_shop(&cluster);
    let text = std::fs::read_to_string(issue(&cluster, "certified")).unwrap();
    // The certificate and the key are the first two multi-line strings.
    let (parts, pem) = (Vec::from_iter(text.split(r#"""""#)), cluster.file("shop.pem"));
    std::fs::write(&pem, [parts[1], parts[3]].concat()).unwrap();
    renew(&cluster, "token-2", &[]);
    let poll = begin_long_poll(&cluster, &url, &["--cert", &pem]).await;
    renew(&cluster, "token-3", &[]);
    run_ok_as_user(&pass_file(&cluster), &["send", "q", "new"]);
    assert_eq!(poll.join().unwrap(), " 000");
}

#[tokio::test]
async fn the_end_of_a_secret_closes_the_connections_of_clients() {
    let (cluster, url) = start_with_http();
    let (admin, old) = (pass_file(&cluster), connect_with(&pass_file(&cluster)).await);
    let header =
        format!("Authorization: Bearer {}", run_ok_as_user(&admin, &["pass", "token"]).trim());
    for step in ["begin", "switch"] {
        secure_node(&cluster, 1, &["--replace", step]);
    }
    old.admin().whoami().await.unwrap();
    let poll = begin_long_poll(&cluster, &url, &["--header", &header]).await;
    secure_node(&cluster, 1, &["--replace", "end"]);
    for body in ["one", "two"] {
        run_ok_as_user(&admin, &["send", "q", body]);
    }
    let received =
        tokio::time::timeout(TEST_TIMEOUT, old.queue("q").receive(1, LEASE)).await.unwrap();
    assert!(received.is_err(), "{received:?}");
    assert_eq!(poll.join().unwrap(), " 000");
}

#[tokio::test]
async fn the_end_of_a_secret_disconnects_a_peer_that_has_no_other() {
    let mut cluster = start_secured(3);
    run_ok_as_user(&pass_file(&cluster), &["send", "q", "old"]);
    wait_for_feature_level(&connect(&cluster).await).await;
    for step in ["begin", "switch", "end"] {
        (1..=2).for_each(|node| secure_node(&cluster, node, &["--replace", step]));
    }
    // Each side dials the other.
    for node in [1, 3] {
        cluster.process(NodeId(node)).wait_for_line("has a different cluster secret");
    }
    run_ok_as_user(&pass_file(&cluster), &["send", "q", "new"]);
}

#[tokio::test]
async fn requiring_authentication_disconnects_a_peer_without_the_secret() {
    let mut cluster = Cluster::init(3);
    (1..=2).for_each(|node| secure_node(&cluster, node, &["--gradually"]));
    cluster.start_all(&[]);
    let admin = connect(&cluster).await;
    wait_for_feature_level(&cluster.connect().await).await;
    if cluster.leader(&cluster.connect().await).await == NodeId(3) {
        cluster.connect().await.admin().transfer(Some(NodeId(1))).await.unwrap();
    }
    admin.admin().admit_strangers(false).await.unwrap();
    cluster.process(NodeId(1)).wait_for_line("the peer does not use TLS");
}
