//! A node that is described wholly in the file of `--config`.

use crate::docs::toml_files;
use crate::secured::run_ok_as_user;
use crate::support::{
    Process, assert_contains, command, free_addresses, output_of, run, stderr_of_failure,
    stdout_of_success,
};
use std::path::Path;

const DEFINITIONS: &str = include_str!("../definitions/everything.toml");

fn write(home: &Path, name: &str, text: &str) -> String {
    std::fs::write(home.join(name), text).unwrap();
    home.join(name).display().to_string()
}

#[test]
fn the_file_of_the_manual_founds_a_secured_cluster_whose_nodes_apply_their_definitions_at_once() {
    let (home, addresses) = (tempfile::tempdir().unwrap(), free_addresses(4));
    let (home, folder) = (home.path(), home.path().display().to_string());
    let secret = write(home, "secret", &stdout_of_success(&run(&["secret"])));
    write(home, "shop.toml", DEFINITIONS);
    let page = include_str!("../../../../../docs/guide/operating.md");
    let mut shown = toml_files(page).next().unwrap().1.replace("/etc/posthaste", &folder);
    for (number, address) in (1..).zip(&addresses) {
        shown = shown.replace(&format!("10.0.0.{number}:7400"), address);
    }
    let nodes = [1, 2, 3].map(|node| {
        let text = shown
            .replace("/var/lib/posthaste", &format!("{folder}/{node}"))
            .replace("node = 1", &format!("node = {node}"));
        Process::start(&["start", "--config", &write(home, &format!("{node}.toml"), &text)], &[])
    });
    nodes.iter().for_each(|node| drop(node.wait_for_line("definitions applied")));
    assert_eq!(run_ok_as_user(&format!("{folder}/1/admin.pass"), &["export"]), DEFINITIONS);

    let text =
        format!("data = '{folder}/4'\naddress = '{}'\nsecret_file = '{secret}'", addresses[3]);
    let join =
        ["join", "--config", &write(home, "4.toml", &text), "--cluster-address", &addresses[0]];
    Process::start(&join, &[]).wait_for_line("promoted: node 4");
}

#[test]
fn the_keys_of_a_member_are_checked_with_their_lines_and_yield_to_the_environment() {
    let home = tempfile::tempdir().unwrap();
    let text = "data = '/nowhere'\ncluster = 'new'\nmember = ['1=a:1', '2']\nnode = 0\naddress = 'a'\n\
                secret_file = '/nowhere/secret'\nmembers = ''";
    let file = write(home.path(), "node.toml", text);
    let check = |variables: &[(&str, &str)]| {
        let mut check = command(&["start", "--check", "--config", &file]);
        check.envs(variables.iter().copied());
        stderr_of_failure(1, &output_of(check))
    };
    let told = check(&[]);
    for part in [
        "line 2: cluster: `new` would create a different cluster",
        "line 3: member: write it as N=HOST:PORT",
        "line 4: node: `0` is not a node id",
        "line 5: address: ",
        "cannot read /nowhere/secret",
        "line 7: unknown key `members`; did you mean `member`?",
    ] {
        assert_contains(&told, part);
    }
    let secret = stdout_of_success(&run(&["secret"]));
    let told = check(&[("POSTHASTE_CLUSTER", "shop"), ("POSTHASTE_SECRET", &secret)]);
    assert!(!told.contains("line 2") && !told.contains("/nowhere/secret"), "{told}");

    let file = write(home.path(), "member.toml", "cluster = 'shop'");
    let told = stderr_of_failure(1, &run(&["single", "--config", &file]));
    assert_contains(&told, "line 1: cluster is set, which applies only to cluster members");
}
