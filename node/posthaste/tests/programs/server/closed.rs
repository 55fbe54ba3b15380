//! A node is closed unless it is opened on purpose: its listeners, its host names, and a directory that was secured.

use crate::advice::{bodies, drain, failed_verification, follow, send_each};
use crate::metrics::wait_for_body_prefix;
use crate::secured::{connect, curl, start_secured};
use crate::support::*;
use embed::{Builder, ReplicatedMap, replicate};
use engine::ids::NodeId;
use engine::limits::Limits;
use node::security::Secret;
use node::{DataDirectory, RunOptions};
use queues::Queues;
use std::fs;
use std::path::Path;

const EXPOSED: &str = "is not a loopback address, and the cluster has no secret";
const LOST: &str = "belongs to a secured cluster, but its file `secret` is missing";

fn on_all_interfaces(address: &str) -> String {
    address.replace("127.0.0.1", "0.0.0.0")
}

#[test]
fn no_port_of_an_unsecured_node_leaves_loopback_unless_it_is_insecure_or_gets_a_secret() {
    let cluster = Cluster::init(1);
    let (data, open) = (cluster.data(NodeId(1)), on_all_interfaces(&cluster.addresses[0]));
    let other = on_all_interfaces(&free_addresses(1)[0]);
    let listeners = [("--listen", &open), ("--http", &other), ("--metrics", &other)];
    let mut advice = String::new();
    for (flag, address) in listeners {
        let start = ["start", "--data", &data, flag, address];
        assert_contains(&stderr_of_failure(1, &run(&[&start[..], &["--check"]].concat())), EXPOSED);
        advice = stderr_of_failure(1, &run(&start));
        assert_contains(&advice, &format!("{address} {EXPOSED}"));
        stdout_of_success(&run(&[&start[..], &["--check", "--insecure"]].concat()));
        Process::start(&start, &["--insecure"]).wait_for_line("log recovered");
    }
    let mut by_variable = command(&["start", "--data", &data, "--listen", &open]);
    by_variable.env("POSTHASTE_INSECURE", "true");
    Process::spawn(by_variable).wait_for_line("log recovered");

    stdout_of_success(&follow(&advice, "secure", &[]));
    for (flag, address) in listeners {
        Process::start(&["start", "--data", &data, flag, address], &[])
            .wait_for_line("log recovered");
    }
}

#[test]
fn a_first_start_that_would_be_open_creates_nothing() {
    let (home, addresses) = (tempfile::tempdir().unwrap(), free_addresses(3));
    let data = home.path().join("data").display().to_string();
    let listen = format!("--listen={}", on_all_interfaces(&addresses[0]));
    let members = member_flags(&addresses[..2]);
    let (own, cluster) = (&addresses[0], format!("--cluster-address={}", addresses[1]));
    let http = format!("--http={}", addresses[2]);
    let single = ["single", "--data", &data, &listen, &http];
    for arguments in [
        &[
            "start",
            "--data",
            &data,
            &listen,
            "--cluster=shop",
            "--node=1",
            &members[0],
            &members[1],
        ][..],
        &["join", "--data", &data, &listen, "--address", own, &cluster],
        &single,
    ] {
        assert_contains(&stderr_of_failure(1, &run(arguments)), EXPOSED);
        assert!(!Path::new(&data).exists());
    }
    let mut secured = command(&single);
    secured.env("POSTHASTE_SECRET", stdout_of_success(&run(&["secret"])));
    Process::spawn(secured).wait_for_line("this cluster is secured");
}

/// Nothing connects to these addresses, which are reserved for documentation.
#[test]
fn the_check_knows_that_a_node_listens_at_its_member_address() {
    let home = tempfile::tempdir().unwrap();
    let data = home.path().join("data").display().to_string();
    let members = ["--cluster=shop", "--node=1", "--member=1=192.0.2.1:7400,2=192.0.2.2:7400"];
    let check = ["start", "--check", "--data", &data];
    assert_contains(&stderr_of_failure(1, &run(&[&check[..], &members].concat())), EXPOSED);
    stdout_of_success(&run(&single_node_init_arguments(&data, "192.0.2.1:7400")));
    assert_contains(&stderr_of_failure(1, &run(&check)), &format!("192.0.2.1:7400 {EXPOSED}"));
}

#[tokio::test]
async fn the_library_neither_leaves_loopback_unasked_nor_opens_a_secured_directory() {
    let cluster = Cluster::init(1);
    let data = cluster.data(NodeId(1));
    let run_until_open = async |is_insecure| {
        let directory = DataDirectory::open(Path::new(&data)).unwrap();
        let (mut config, ports) = directory.into_ports(Box::pin(async {})).unwrap();
        config.listen = on_all_interfaces(&config.listen);
        let mut options = RunOptions::default();
        options.is_insecure = is_insecure;
        let machine = Queues::new(&Limits::default());
        node::run_machine_with(config, ports, machine, options).await.map_err(|it| it.to_string())
    };
    assert_contains(&run_until_open(false).await.unwrap_err(), EXPOSED);
    Secret::mint().unwrap().keep(Path::new(&data)).unwrap();
    assert_contains(&run_until_open(true).await.unwrap_err(), "belongs to a secured cluster");
}

#[test]
fn both_ports_answer_only_under_the_same_known_names_and_probes_under_any() {
    let [http, metrics]: [String; 2] = free_addresses(2).try_into().unwrap();
    let names =
        ["--http-names=mq.example, shop-http.prod.svc", "--public-url=http://queues.example"];
    let _cluster =
        Cluster::start(1, &[&["--http", &http, "--metrics", &metrics], &names[..]].concat());
    wait_for_body_prefix(&metrics, "/readyz", "ready");
    for (address, path) in [(&http, "/queues"), (&metrics, "/metrics")] {
        let ask = |host: &str, path: &str| {
            curl(&["-H", &format!("Host: {host}"), &format!("http://{address}{path}")])
        };
        let refusal = ask("rebound.example", path);
        assert!(refusal.ends_with(" 403") && refusal.contains("--http-names"), "{refusal}");
        assert!(ask("rebound.example", "/healthz").ends_with(" 200"));
        for host in [
            "10.1.2.3:7401",
            "[fd00::1]:7401",
            "localhost",
            "posthaste:9324",
            "shop-http.prod.svc:1",
            "queues.example",
        ] {
            assert!(ask(host, path).ends_with(" 200"), "{host}{path}");
        }
    }
}

/// A stopped node with three messages, and the file to which its secret was moved.
async fn node_without_its_secret() -> (Cluster, String, String) {
    let mut cluster = start_secured(1);
    let client = connect(&cluster).await;
    wait_for_feature_level(&client).await;
    send_each(&client, 0..3).await;
    assert!(cluster.process(NodeId(1)).terminate().success());
    let (data, copy) = (cluster.data(NodeId(1)), cluster.file("secret"));
    fs::rename(format!("{data}/secret"), &copy).unwrap();
    (cluster, data, copy)
}

#[tokio::test]
async fn a_directory_that_was_secured_opens_only_with_a_secret() {
    let (mut cluster, data, secret) = node_without_its_secret().await;
    let new = cluster.file("new");
    // Either file is evidence. Release 0.1.3 wrote only `admin.pass`.
    for other in ["admin.pass", "secured"] {
        fs::rename(format!("{data}/{other}"), cluster.file(other)).unwrap();
        assert_contains(&failed_verification(&data), LOST);
        for arguments in [
            &["start", "--check", "--data", &data][..],
            &["start", "--data", &data, "--insecure"],
            &["salvage", "--from", &data, "--data", &new],
            &["recover-from-lost-quorum", "--from", &data, "--data", &new],
        ] {
            assert_contains(&stderr_of_failure(1, &run(arguments)), LOST);
        }
        fs::rename(cluster.file(other), format!("{data}/{other}")).unwrap();
    }
    stdout_of_success(&run(&["start", "--check", "--data", &data, "--secret-file", &secret]));
    cluster.start_all(&["--secret-file", &secret]);
    cluster.kill_all();
    cluster.start_all(&[]);
    assert_eq!(drain(&connect(&cluster).await, crate::QUEUE).await, bodies(0..3));
}

#[tokio::test]
async fn another_secret_replaces_a_lost_one_only_on_purpose() {
    let (mut cluster, data, _) = node_without_its_secret().await;
    let other = cluster.file("other");
    fs::write(&other, stdout_of_success(&run(&["secret"]))).unwrap();
    let told = stderr_of_failure(1, &run(&["start", "--data", &data, "--secret-file", &other]));
    assert_contains(&told, "admin.pass to use a new one");
    fs::remove_file(format!("{data}/admin.pass")).unwrap();
    cluster.start_all(&["--secret-file", &other]);
    assert_eq!(drain(&connect(&cluster).await, crate::QUEUE).await, bodies(0..3));
}

#[tokio::test]
async fn salvage_and_recovery_take_a_secret_in_place_of_a_missing_or_corrupt_one() {
    let (cluster, data, secret) = node_without_its_secret().await;
    let line = fs::read_to_string(&secret).unwrap();
    for name in ["salvage", "recover-from-lost-quorum"] {
        let new = cluster.file(name);
        let report = run(&[name, "--from", &data, "--data", &new, "--secret-file", &secret]);
        stdout_of_success(&follow(&stdout_of_success(&report), name, &[]));
        assert_eq!(fs::read_to_string(format!("{new}/secret")).unwrap(), line);
    }
    fs::copy(&secret, format!("{data}/secret")).unwrap();
    fs::write(format!("{data}/secret"), "phs1_12").unwrap();
    let (new, id) = (cluster.file("new"), cluster.id.to_string());
    let mut salvage =
        command(&["salvage", "--from", &data, "--data", &new, "--confirm-cluster", &id]);
    assert_contains(&stderr_of_failure(1, &salvage.output().unwrap()), "POSTHASTE_SECRET");
    stdout_of_success(&salvage.env("POSTHASTE_SECRET", &line).output().unwrap());
    assert_eq!(fs::read_to_string(format!("{new}/secret")).unwrap(), line);
}

#[test]
fn the_copy_that_a_restore_sets_aside_stays_secured() {
    let cluster = Cluster::init(2);
    crate::secured::secure(&cluster);
    let (data, id) = (cluster.data(NodeId(1)), cluster.id.to_string());
    let members = member_flags(&cluster.addresses);
    let restore =
        ["--cluster=shop", "--node=1", &members[0], &members[1], "--restore-volumes", &id];
    Process::start(&["start", "--data", &data], &restore).wait_for_line("moved node 1");
    let (copy, new) = (format!("{data}/before-restore-{id}"), cluster.file("new"));
    let secret = |folder: &str| fs::read(format!("{folder}/secret")).unwrap();
    assert_eq!(secret(&copy), secret(&data));
    fs::remove_file(format!("{copy}/secret")).unwrap();
    assert_contains(
        &stderr_of_failure(1, &run(&["salvage", "--from", &copy, "--data", &new])),
        LOST,
    );
}

#[tokio::test]
async fn an_embedded_node_is_closed_unless_it_is_opened_on_purpose() {
    type Map = ReplicatedMap<String, u64>;
    let (home, addresses) = (tempfile::tempdir().unwrap(), free_addresses(2));
    let (open, secret) = (on_all_interfaces(&addresses[0]), Secret::mint().unwrap());
    let node =
        |name| replicate::<Map>(home.path().join(name)).founder(1, &addresses[..1]).listen(&open);
    let refusal = async |node: Builder<Map>| node.start().await.err().unwrap().to_string();
    let run_once = async |node: Builder<Map>| node.start().await.unwrap().shutdown().await.unwrap();
    assert_contains(&refusal(node("open")).await, EXPOSED);
    assert_contains(&refusal(node("open").insecure().learner()).await, "invalid learner");
    assert_contains(
        &refusal(node("open").insecure().fencing_epoch(3)).await,
        "invalid fencing_epoch",
    );
    assert_contains(
        &refusal(node("open").insecure().address(&addresses[1])).await,
        "invalid address",
    );
    assert!(!home.path().join("open").exists());
    run_once(node("open").insecure()).await;
    assert_contains(&refusal(node("open")).await, EXPOSED);

    run_once(node("secured").secret(secret.clone())).await;
    fs::remove_file(home.path().join("secured/secret")).unwrap();
    assert_contains(&refusal(node("secured").insecure()).await, LOST);
    run_once(node("secured").secret(secret)).await;
    run_once(node("secured")).await;
}
