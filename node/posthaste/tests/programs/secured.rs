//! Secured clusters: which clients and nodes are admitted, and the errors that the others get.

use crate::block_on;
use crate::support::{
    Cluster, LEASE, Process, assert_contains, command, free_addresses, posthaste, run, send_all,
    single_node_init_arguments, stderr_of, stderr_of_failure, stdout_of_success, until,
    wait_for_feature_level,
};
use client::admin::Members;
use client::{CallEffect, Client, NewMessage, Options, Pass, QueueError};
use engine::ids::NodeId;
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Output;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// The path of the file that holds the cluster secret in a node's data directory.
fn secret_file(cluster: &Cluster, node: u64) -> String {
    format!("{}/secret", cluster.data(NodeId(node)))
}

pub(crate) fn pass_file(cluster: &Cluster) -> String {
    format!("{}/admin.pass", cluster.data(NodeId(1)))
}

/// Enables TLS and authentication on an unsecured cluster whose nodes are all stopped.
pub(crate) fn secure(cluster: &Cluster) {
    (1..=cluster.addresses.len() as u64).for_each(|node| secure_node(cluster, node, &[]));
}

/// A secured cluster whose nodes run.
pub(crate) fn start_secured(nodes: usize) -> Cluster {
    let mut cluster = Cluster::init(nodes);
    secure(&cluster);
    cluster.start_all(&[]);
    cluster
}

/// Runs `secure` on a node. Node 1 generates a secret unless it has one; the others are given node 1's.
pub(crate) fn secure_node(cluster: &Cluster, node: u64, flags: &[&str]) {
    let (data, secret) = (cluster.data(NodeId(node)), secret_file(cluster, 1));
    let given: &[&str] = if node == 1 { &[] } else { &["--secret-file", &secret] };
    stdout_of_success(&run(&[&["secure", "--data", &data], given, flags].concat()));
}

pub(crate) async fn connect(cluster: &Cluster) -> Client {
    let pass = Pass::read(Path::new(&pass_file(cluster))).unwrap();
    Client::connect_as(pass, Options::default()).await.unwrap()
}

/// Runs a `posthaste` that must be refused access, and returns its error text.
pub(crate) fn run_expecting_refusal(arguments: &[&str]) -> String {
    stderr_of_failure(1, &posthaste(arguments))
}

#[tokio::test]
async fn securing_an_open_cluster_keeps_its_data() {
    let mut cluster = Cluster::start(3, &[]);
    cluster.connect().await.queue("q").send("before".into(), Default::default()).await.unwrap();
    cluster.kill_all();
    secure(&cluster);
    cluster.start_all(&[]);
    let client = connect(&cluster).await;
    client.queue("q").send(vec![7; 1_000_000].into(), Default::default()).await.unwrap();

    // A new node gets the log over encrypted connections, with credentials derived from the secret.
    let secret = secret_file(&cluster, 1);
    let node = cluster.begin_to_join(&["--secret-file", &secret]);
    cluster.process(node).wait_for_line("promoted: node 4 ");

    wait_for_feature_level(&client).await;
    let received = client.queue("q").receive(10, LEASE).await.unwrap();
    let lens: Vec<_> = received.iter().map(|it| it.delivery.message.body.len()).collect();
    assert_eq!(lens, [6, 1_000_000]);
}

/// Stops one node after another, gives it the secret, and starts it again, while `client` keeps working.
async fn secure_nodes_one_by_one(cluster: &mut Cluster, client: &Client, flags: &[&str]) {
    for node in 1..=3 {
        assert!(cluster.process(NodeId(node)).terminate().success());
        secure_node(cluster, node, flags);
        cluster.start_node(NodeId(node), &[]);
        send_all(&client.queue("q"), (0..50).map(|number| number.to_string())).await.unwrap();
        // Stop the next node only after this one has caught up.
        let is_behind =
            |members: &Members| members.list.iter().any(|it| it.match_index < members.last_index);
        let are_equal = async || !is_behind(&client.admin().members().await.unwrap());
        until("all members are up to date", are_equal).await;
    }
}

#[tokio::test]
async fn a_running_cluster_is_secured_gradually_without_locking_clients_out_early() {
    let (mut cluster, stranger) = Cluster::with_client(3, &[]).await;
    secure_nodes_one_by_one(&mut cluster, &stranger, &["--gradually"]).await;
    let known = connect(&cluster).await;
    secure_nodes_one_by_one(&mut cluster, &known, &[]).await;
    assert!(stranger.with_timeout(Duration::from_millis(200)).admin().members().await.is_err());

    wait_for_feature_level(&known).await;
    assert_eq!(known.queue("q").receive(500, LEASE).await.unwrap().len(), 300);
}

#[test]
fn clients_without_valid_credentials_are_told_what_is_missing() {
    let mut cluster = start_secured(1);
    let address = cluster.addresses[0].clone();
    let open = Cluster::start(1, &[]);
    let other = start_secured(1);

    let told = run_expecting_refusal(&["--nodes", &address, "list"]);
    assert_contains(&told, "clients need a credentials file (`--pass FILE` or POSTHASTE_PASS");
    assert!(!told.contains("specify the nodes"), "{told}");
    cluster.process(NodeId(1)).wait_for_line("refused the connection from 127.0.0.1:");
    let pass = pass_file(&cluster);
    let told = stderr_of_failure(4, &as_user(&pass, &["--nodes", &open.addresses[0], "list"]));
    assert_contains(&told, "does not use TLS, which credentials require");
    let told = run_expecting_refusal(&["--pass", &pass, "--nodes", &other.addresses[0], "list"]);
    assert_contains(&told, "the credentials do not match the cluster");

    let text = std::fs::read_to_string(&pass).unwrap();
    let altered = |from: &str, to: &str| {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), text.replace(from, to)).unwrap();
        run_expecting_refusal(&["--pass", file.path().to_str().unwrap(), "list"])
    };
    assert_contains(&altered("\"admin\"", "\"shop\""), "there is no user `shop` in this cluster");
    let token = text.lines().find(|line| line.starts_with("token")).unwrap();
    let told = altered(token, &format!("token = \"{}\"", "0".repeat(64)));
    assert_contains(&told, "invalid token for user `admin`");
    assert!(posthaste(&["--pass", &pass, "status"]).status.success());
}

#[test]
fn a_member_with_another_secret_or_none_is_kept_out_and_its_neighbours_say_why() {
    let mut cluster = Cluster::init(3);
    let secure = |node: u64| run(&["secure", "--data", &cluster.data(NodeId(node))]);
    assert!(secure(1).status.success() && secure(2).status.success());
    cluster.start_all(&[]);
    let first = cluster.process(NodeId(1));
    // In either order.
    let mut expected = vec![
        "has a different cluster secret; use the same file `secret` on both",
        "the peer does not use TLS; give it the cluster secret",
    ];
    while !expected.is_empty() {
        let line = first.wait_for_line("secret");
        expected.retain(|it| !line.contains(it));
    }
    cluster.process(NodeId(3)).wait_for_line("nodes need the cluster secret");
}

#[test]
fn a_command_that_is_given_a_secret_uses_it_or_reports_why_it_cannot() {
    let address = free_addresses(1).remove(0);
    let home = tempfile::tempdir().unwrap();
    let [data, open] = ["data", "open"].map(|name| home.path().join(name).display().to_string());
    let init = |data: &str, flags: &[&str]| {
        command(&single_node_init_arguments(data, &address)).args(flags).output().unwrap()
    };
    assert!(init(&data, &["--secure"]).status.success() && init(&open, &[]).status.success());

    let unmade = home.path().join("unmade").display().to_string();
    let mut empty = command(&single_node_init_arguments(&unmade, &address));
    let told = stderr_of_failure(1, &empty.env("POSTHASTE_SECRET", "").output().unwrap());
    assert!(told.contains("is set, but empty") && !Path::new(&unmade).exists(), "{told}");

    let secret = format!("{data}/secret");
    let output = run(&["start", "--data", &open, "--secret-file", &secret]);
    assert_contains(&stderr_of(&output), "belongs to an unsecured cluster");
    let mut start = command(&["start", "--data", &data]);
    let output = start.env("POSTHASTE_SECRET", "phs1_12").output().unwrap();
    assert_contains(&stderr_of(&output), "incomplete cluster secret");
    std::fs::set_permissions(&secret, Permissions::from_mode(0o644)).unwrap();
    assert_contains(&stderr_of(&run(&["start", "--data", &data])), &format!("chmod 600 {secret}"));
}

#[test]
fn a_cluster_keeps_its_secret_after_recovery_from_a_lost_quorum() {
    let mut cluster = Cluster::start(1, &[]);
    cluster.kill_all();
    secure(&cluster);
    let [old, new] = [1, 2].map(|node| cluster.data(NodeId(node)));
    let confirmed = format!("--confirm-cluster={}", cluster.id);
    stdout_of_success(&run(&[
        "recover-from-lost-quorum",
        "--from",
        &old,
        "--data",
        &new,
        &confirmed,
    ]));
    let secret = |data: &str| std::fs::read(format!("{data}/secret")).unwrap();
    assert_eq!(secret(&old), secret(&new));
}

/// Runs `posthaste` with the credentials file `pass`.
pub(crate) fn as_user(pass: &str, arguments: &[&str]) -> Output {
    posthaste(&[&["--pass", pass], arguments].concat())
}

/// Runs a `posthaste` that must succeed, and returns its output.
#[track_caller]
pub(crate) fn run_ok_as_user(pass: &str, arguments: &[&str]) -> String {
    stdout_of_success(&as_user(pass, arguments))
}

fn run_expecting_denial(pass: &str, arguments: &[&str]) -> String {
    let output = as_user(pass, arguments);
    assert_eq!(output.status.code(), Some(1), "{arguments:?}: {}", stderr_of(&output));
    stderr_of(&output)
}

#[test]
fn a_user_can_do_only_what_its_rights_allow() {
    let cluster = start_secured(3);
    let admin = pass_file(&cluster);
    let shop = cluster.file("shop.pass");
    let rights = ["--send", "orders.*", "--receive", "replies", "--out", &shop];
    run_ok_as_user(&admin, &[&["user", "add", "shop"], &rights[..]].concat());
    let mode = std::fs::metadata(&shop).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600);

    // The new credentials work on every node immediately, even on nodes that have not applied the change yet.
    for address in &cluster.addresses {
        let told = run_ok_as_user(&shop, &["--nodes", address, "whoami"]);
        assert_contains(&told, "send to orders.*; receive from replies");
    }
    run_ok_as_user(&shop, &["send", "orders.eu", "one pair of boots"]);
    run_ok_as_user(&shop, &["send", "orders.eu", "two", "--from", "shop/till-3"]);
    let got = run_ok_as_user(&admin, &["receive", "orders.eu", "--max", "2", "--json", "--take"]);
    assert!(got.contains("\"from\":\"shop\"") && got.contains("\"from\":\"shop/till-3\""), "{got}");

    let told = run_expecting_denial(&shop, &["send", "invoices", "x"]);
    assert_contains(&told, "`shop` may not send to `invoices`, only orders.*;");
    let told = run_expecting_denial(&shop, &["send", "orders.eu", "x", "--from", "alice"]);
    assert_contains(&told, "`shop` may not send as `alice`; omit `from`");
    for arguments in [
        &["receive", "orders.eu"][..],
        &["browse", "replies"],
        &["purge", "replies"],
        &["list"],
        &["members"],
        &["users"],
        &["user", "remove", "shop"],
        &["settings", "set", "sessions_max=5"],
        &["transfer"],
    ] {
        let told = run_expecting_denial(&shop, arguments);
        assert!(told.contains("`shop` may not "), "{arguments:?}: {told}");
    }
    run_ok_as_user(&admin, &["user", "set", "shop", "--send", "*"]);
    run_ok_as_user(&shop, &["send", "invoices", "x"]);
    run_expecting_denial(&shop, &["receive", "replies"]);
}

#[test]
fn a_revoked_pass_or_a_removed_user_is_denied_access() {
    let mut cluster = start_secured(1);
    let admin = pass_file(&cluster);
    let [first, second, third] = ["first", "second", "third"].map(|name| cluster.file(name));
    run_ok_as_user(&admin, &["user", "add", "shop", "--send", "*", "--out", &first]);
    run_ok_as_user(&admin, &["user", "renew", "shop", "--out", &second]);
    run_ok_as_user(&first, &["send", "q", "the one before still counts"]);
    block_on(async {
        let pass = Pass::read(Path::new(&second)).unwrap();
        let options = Options { timeout: Duration::from_secs(2), ..Options::default() };
        let client = Client::connect_as(pass, options).await.unwrap();
        client.queue("q").send(NewMessage::default(), Default::default()).await.unwrap();
        run_ok_as_user(&admin, &["user", "renew", "shop", "--at-once", "--out", &third]);
        let error = client
            .queue("q")
            .send(NewMessage::default(), Default::default())
            .await
            .unwrap_err()
            .to_string();
        assert_contains(&error, "the credentials of `shop` are revoked");
    });
    run_ok_as_user(&third, &["send", "q", "x"]);
    run_ok_as_user(&admin, &["user", "remove", "shop"]);
    let node = cluster.process(NodeId(1));
    for deed in
        ["creates the user `shop`", "renews the credentials of `shop`", "removes the user `shop`"]
    {
        node.wait_for_line(&format!("admin {deed} from 127.0.0.1:"));
    }
    let told = run_expecting_refusal(&["--pass", &third, "send", "q", "x"]);
    assert_contains(&told, "there is no user `shop` in this cluster");
    let told = as_user(&admin, &["user", "remove", "shop"]);
    assert_eq!(told.status.code(), Some(5));
    assert!(run_ok_as_user(&admin, &["users"]).contains("no users but the administrator"));
}

#[tokio::test]
async fn a_flood_of_logins_does_not_suppress_changes_in_the_audit_log() {
    let mut cluster = start_secured(1);
    let admin = connect(&cluster).await;
    admin.admin().add_user("ann", Default::default()).await.unwrap();
    for _ in 0..30 {
        connect(&cluster).await;
    }
    admin.admin().remove_user("ann").await.unwrap();
    cluster.process(NodeId(1)).wait_for_line("admin removes the user `ann`");
}

#[tokio::test]
async fn a_denial_ends_pending_receives_calls_and_connects_immediately() {
    let cluster = start_secured(3);
    let admin = connect(&cluster).await;
    let mut rights = engine::access::Rights::default();
    (rights.send, rights.receive) = (vec!["*".to_owned()], vec!["*".to_owned()]);
    let pass = admin.admin().add_user("shop", rights).await.unwrap();
    let day = Duration::from_secs(86_400);
    let options = Options { timeout: day, connect_timeout: day, ..Options::default() };
    let shop = Client::connect_as(pass.clone(), options.clone()).await.unwrap();
    let denied = |error| match error {
        QueueError::Call(error) => error.denied(),
        other => panic!("{other}"),
    };
    let all = async {
        let queue = shop.queue("q");
        let waiting = queue.receive(1, LEASE).wait(day);
        let removing = async {
            // Commands keep their order, so once this send is stored, the receive has found the queue empty and is
            // waiting.
            shop.queue("other").send(NewMessage::default(), Default::default()).await.unwrap();
            admin.admin().remove_user("shop").await.unwrap();
        };
        let (waited, ()) = tokio::join!(biased; waiting, removing);
        [
            denied(waited.unwrap_err()),
            denied(queue.send(NewMessage::default(), Default::default()).await.unwrap_err()),
            Client::connect_as(pass, options).await.unwrap_err().denied(),
        ]
    };
    for denial in tokio::time::timeout(crate::TEST_TIMEOUT, all).await.unwrap() {
        assert_contains(&denial.unwrap(), "there is no user `shop` in this cluster");
    }
    let told = run_expecting_refusal(&[
        "--nodes",
        &cluster.addresses[0],
        "--connect-timeout",
        "1h",
        "list",
    ]);
    assert_contains(&told, "denied: authentication required");
}

#[tokio::test]
async fn requiring_authentication_applies_to_all_nodes_and_is_refused_while_it_would_lock_someone_out()
 {
    let (mut cluster, stranger) = Cluster::with_client(3, &[]).await;
    secure_nodes_one_by_one(&mut cluster, &stranger, &["--gradually"]).await;
    let admin = pass_file(&cluster);
    let told = run_expecting_denial(&admin, &["security", "require"]);
    assert_contains(&told, "has unauthenticated clients, at 127.0.0.1:");
    let stranger_asks = posthaste(&["--nodes", &cluster.addresses[0], "users"]);
    assert!(stderr_of(&stranger_asks).contains("only an administrator can view and change users"));
    run_ok_as_user(&admin, &["security", "require", "--anyway"]);
    assert!(stranger.with_timeout(Duration::from_millis(500)).admin().members().await.is_err());
    // The requirement to authenticate is also stored in the data directory, where nodes read it before recovering the
    // log.
    for node in 1..=3 {
        let plain = format!("{}/plain", cluster.data(NodeId(node)));
        // A follower applies the entry after the leader has answered.
        until("the node has stored the setting", async || !Path::new(&plain).exists()).await;
    }
    run_ok_as_user(&admin, &["security", "relax"]);
    assert!(stranger.admin().members().await.is_ok());
}

#[test]
fn the_cluster_secret_is_rotated_without_losing_a_call() {
    let mut cluster = start_secured(3);
    let admin = pass_file(&cluster);
    let shop = cluster.file("shop.pass");
    run_ok_as_user(
        &admin,
        &["user", "add", "shop", "--send", "*", "--receive", "*", "--out", &shop],
    );
    let old_pass = Pass::read(Path::new(&shop)).unwrap();
    let secret = secret_file(&cluster, 1);

    let is_last = Arc::new(AtomicBool::new(false));
    let may_fail = is_last.clone();
    let sending = std::thread::spawn(move || {
        block_on(async move {
            for sent in 0.. {
                // Reconnect each time, so that every step is tried with a handshake.
                match Client::connect_as(old_pass.clone(), Options::default()).await {
                    Ok(client) => match client
                        .queue("q")
                        .send(NewMessage::default(), Default::default())
                        .await
                    {
                        Ok(_) => {}
                        // The last step closes the connection, perhaps after the message is stored.
                        Err(error) if may_fail.load(Ordering::Relaxed) => {
                            let is_unknown = error.kind().effect() == CallEffect::Unknown;
                            return sent..=sent + usize::from(is_unknown);
                        }
                        Err(error) => panic!("{error}"),
                    },
                    Err(_) if may_fail.load(Ordering::Relaxed) => return sent..=sent,
                    Err(error) => panic!("{error}"),
                }
            }
            unreachable!()
        })
    });
    for step in ["begin", "switch", "end"] {
        is_last.store(step == "end", Ordering::Relaxed);
        (1..=3).for_each(|node| secure_node(&cluster, node, &["--replace", step]));
        for node in 1..=3 {
            cluster.process(NodeId(node)).wait_for_line("the secrets of this node have changed");
        }
        if step == "switch" {
            run_ok_as_user(&shop, &["pass", "update"]);
        }
    }
    let sent = sending.join().unwrap();
    let taken = run_ok_as_user(&shop, &["receive", "q", "--take", "--max", "4000", "--json"]);
    let stored = taken.lines().count();
    assert!(stored > 3 && sent.contains(&stored), "{stored} of {sent:?}");
    block_on(until("the nodes have reconnected", async || {
        run_ok_as_user(&admin, &["doctor"]).contains("nothing is wrong")
    }));
    let data = cluster.data(NodeId(1));
    let output = run(&["secure", "--replace", "begin", "--data", &data, "--secret-file", &secret]);
    assert_contains(&stderr_of(&output), "the secret that the node has already");
}

#[test]
fn a_restored_cluster_has_the_users_of_its_backup_and_stays_secured() {
    let cluster = start_secured(1);
    let admin = pass_file(&cluster);
    let (shop, backup) = (cluster.file("shop.pass"), cluster.file("backup"));
    run_ok_as_user(&admin, &["user", "add", "shop", "--receive", "*", "--out", &shop]);
    run_ok_as_user(&admin, &["send", "q", "boots"]);
    for file in [&*backup, "-"] {
        assert!(!run_expecting_denial(&shop, &["backup", file]).contains("try again"));
    }
    run_ok_as_user(&admin, &["backup", &backup]);
    let secret = secret_file(&cluster, 1);
    for (name, given) in [("same", &["--secret-file", &secret][..]), ("new", &[])] {
        let restored = Cluster::restore(&backup, given);
        let address = restored.addresses[0].clone();
        assert_contains(
            &run_expecting_refusal(&["--nodes", &address, "list"]),
            "clients need a credentials file",
        );
        let output = as_user(&shop, &["--nodes", &address, "receive", "q"]);
        assert_eq!(output.status.success(), name == "same", "{}", stderr_of(&output));
        assert!(run_ok_as_user(&pass_file(&restored), &["users"]).contains("shop"));
    }
}

/// Runs `curl`, and returns the body followed by the status code.
pub(crate) fn curl(arguments: &[&str]) -> String {
    let mut command = std::process::Command::new("curl");
    let output =
        command.args(["--silent", "--write-out", " %{http_code}"]).args(arguments).output();
    String::from_utf8(output.expect("curl is installed").stdout).unwrap()
}

#[test]
fn a_secured_node_requires_the_observe_right_for_metrics_but_not_for_health_checks() {
    let mut cluster = Cluster::init(1);
    secure(&cluster);
    let address = free_addresses(1).remove(0);
    cluster.start_all(&["--metrics", &address]);
    let admin = pass_file(&cluster);
    let (watcher, shop, authority) =
        (cluster.file("watcher"), cluster.file("shop"), cluster.file("authority.pem"));
    run_ok_as_user(&admin, &["user", "add", "watcher", "--observe", "--out", &watcher]);
    run_ok_as_user(&admin, &["user", "add", "shop", "--send", "*", "--out", &shop]);
    std::fs::write(&authority, run_ok_as_user(&watcher, &["pass", "authority"])).unwrap();
    let as_user = |pass: &str| {
        format!("Authorization: Bearer {}", run_ok_as_user(pass, &["pass", "token"]).trim())
    };
    let port = address.rsplit_once(':').unwrap().1;
    let url = format!("https://localhost:{port}/metrics");

    let page = curl(&["--cacert", &authority, "--header", &as_user(&watcher), &url]);
    assert!(page.ends_with(" 200") && page.contains("posthaste_is_open 0"), "{page}");
    assert_contains(&page, "posthaste_refused_connections_total{reason=\"no_pass\"} 0");
    for header in [as_user(&shop), "Authorization: Bearer 12".to_owned(), "X: y".to_owned()] {
        let refused = curl(&["--cacert", &authority, "--header", &header, &url]);
        assert!(refused.ends_with(" 401"), "{refused}");
    }
    let refused = curl(&["--header", &as_user(&watcher), &format!("http://{address}/metrics")]);
    assert!(refused.contains("use https://") && refused.ends_with(" 403"), "{refused}");
    assert!(curl(&[&format!("http://{address}/healthz")]).ends_with(" 200"));
    assert_eq!(curl(&[&url]), " 000", "nobody knows this authority");
}

#[test]
fn many_silent_connections_do_not_block_other_clients() {
    let cluster = start_secured(1);
    let address = cluster.addresses[0].clone();
    let crowd: Vec<_> = (0..400).map(|_| std::net::TcpStream::connect(&address).unwrap()).collect();
    let began = std::time::Instant::now();
    run_ok_as_user(&pass_file(&cluster), &["nodes"]);
    assert!(began.elapsed() < Duration::from_secs(2), "{:?}", began.elapsed());
    drop(crowd);
}

#[test]
fn a_local_demo_cluster_can_be_secured() {
    let mut cluster = Process::start_local_cluster(&["--secure", "--nodes", "1"]);
    let line = cluster.wait_for_line("export POSTHASTE_PASS=");
    assert_contains(&run_ok_as_user(line.split_once('=').unwrap().1, &["whoami"]), "admin");
    assert!(cluster.terminate().success());
}

#[test]
fn a_start_with_the_old_secret_writes_admin_credentials_for_the_new_secret() {
    let mut cluster = Cluster::init(1);
    secure(&cluster);
    let (data, old) = (cluster.data(NodeId(1)), cluster.file("old"));
    std::fs::copy(secret_file(&cluster, 1), &old).unwrap();
    let old_token = run_ok_as_user(&pass_file(&cluster), &["pass", "token"]);
    for step in ["begin", "switch"] {
        assert!(run(&["secure", "--replace", step, "--data", &data]).status.success());
    }
    cluster.start_all(&["--secret-file", &old]);
    assert_ne!(run_ok_as_user(&pass_file(&cluster), &["pass", "token"]), old_token);
}

#[test]
fn permissions_for_keys_are_stored_and_listed() {
    let cluster = start_secured(1);
    let (admin, shop) = (pass_file(&cluster), cluster.file("shop.pass"));
    let keys = ["--read-key", "config/*", "--write-key", "shop/*"];
    run_ok_as_user(&admin, &[&["user", "add", "shop", "--out", &shop], &keys[..]].concat());
    let users = run_ok_as_user(&admin, &["users"]);
    assert_contains(&users, "read the keys config/*; write the keys shop/*");
}
