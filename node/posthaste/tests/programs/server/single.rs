//! `posthasted single`. What the container image does with it is tested in tests/clients.

use crate::support::{
    LEASE, Process, assert_contains, command, connect_to, free_addresses, run,
    single_node_init_arguments, stderr_of_failure, stdout_of_success,
};
use node::security::Secret;

#[tokio::test]
async fn a_single_node_keeps_its_messages_in_a_given_directory_also_at_another_address() {
    let home = tempfile::tempdir().unwrap();
    let data = home.path().join("data").to_str().unwrap().to_owned();
    let addresses = free_addresses(3);
    let start = |listen: &str| {
        let flags = ["--data", &data, "--listen", listen, "--http", &addresses[2]];
        let node = Process::start(&["single"], &flags);
        node.wait_for_line("log recovered");
        node
    };
    let mut node = start(&addresses[0]);
    let client = connect_to(&addresses[..1], None).await;
    client.queue("orders").send("boots".into(), Default::default()).await.unwrap();
    node.kill();

    let _node = start(&addresses[1]);
    let client = connect_to(&addresses[1..2], None).await;
    assert_eq!(client.queue("orders").receive(1, LEASE).await.unwrap().len(), 1);
}

#[test]
fn a_single_node_without_a_directory_leaves_nothing_behind() {
    let home = tempfile::tempdir().unwrap();
    let addresses = free_addresses(2);
    let mut single = command(&["single", "--listen", &addresses[0], "--http", &addresses[1]]);
    single.env("TMPDIR", home.path());
    let mut node = Process::spawn(single);
    node.wait_for_line("log recovered");
    assert_eq!(home.path().read_dir().unwrap().count(), 1);
    assert!(node.terminate().success());
    assert_eq!(home.path().read_dir().unwrap().count(), 0);
}

#[test]
fn single_does_not_run_a_member_of_a_real_cluster() {
    let home = tempfile::tempdir().unwrap();
    let data = home.path().join("data").to_str().unwrap().to_owned();
    stdout_of_success(&run(&single_node_init_arguments(&data, &free_addresses(1)[0])));
    assert_contains(
        &stderr_of_failure(1, &run(&["single", "--data", &data])),
        "`posthasted start`",
    );
    let named = command(&["single"]).env("POSTHASTE_CLUSTER", "orders").output().unwrap();
    assert_contains(&stderr_of_failure(1, &named), "POSTHASTE_CLUSTER is set");
}

#[test]
fn each_secret_that_is_printed_is_a_new_one() {
    let print = || stdout_of_success(&run(&["secret"])).parse::<Secret>().unwrap();
    assert!(!print().is(&print()));
}
