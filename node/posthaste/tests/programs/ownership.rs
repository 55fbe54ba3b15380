//! File ownership and permissions. Only root can change a file's owner, so ownership is tested only as root.

use crate::secured::{pass_file, run_ok_as_user, secure_node, start_secured};
use crate::support::{
    Cluster, assert_contains, run, single_node_init_arguments, stderr_of_failure, stdout_of_success,
};
use engine::ids::NodeId;
use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};

/// Gives a file to the user `nobody` if this process may, and returns its owner.
fn chown_to_nobody(path: &str) -> u32 {
    let _ = chown(path, Some(65_534), Some(65_534));
    fs::metadata(path).unwrap().uid()
}

#[test]
fn what_commands_write_into_a_data_directory_belongs_to_its_owner() {
    let mut cluster = start_secured(1);
    let backup = cluster.file("backup");
    run_ok_as_user(&pass_file(&cluster), &["backup", &backup]);
    cluster.kill_all();
    let [made, restored, recovered] = ["made", "restored", "recovered"].map(|it| cluster.file(it));
    let directories = [&made, &restored, &recovered];
    let owners =
        directories.map(|data| fs::create_dir(data).map(|()| chown_to_nobody(data)).unwrap());
    let (from, address) = (cluster.data(NodeId(1)), &cluster.addresses[0]);
    let confirmed = format!("--confirm-cluster={}", cluster.id);
    stdout_of_success(&run(&single_node_init_arguments(&made, address)));
    for arguments in [
        &["secure", "--gradually", "--data", &made][..],
        &["secure", "--replace", "begin", "--data", &made],
        &["restore", &backup, "--data", &restored, "--address", address],
        &["recover-from-lost-quorum", "--from", &from, "--data", &recovered, &confirmed],
    ] {
        stdout_of_success(&run(arguments));
    }
    for (data, owner) in directories.into_iter().zip(owners) {
        for file in fs::read_dir(data).unwrap().map(Result::unwrap) {
            assert_eq!(file.metadata().unwrap().uid(), owner, "{file:?}");
        }
    }
}

#[test]
fn backups_are_private_and_an_updated_pass_keeps_its_owner() {
    let cluster = start_secured(1);
    let (admin, backup, shop) = (pass_file(&cluster), cluster.file("b"), cluster.file("shop.pass"));
    // Temporary files, as interrupted runs leave them behind.
    for left in ["b.tmp", "shop.new"].map(|name| cluster.file(name)) {
        fs::write(&left, "")
            .and(fs::set_permissions(&left, Permissions::from_mode(0o644)))
            .unwrap();
    }
    run_ok_as_user(&admin, &["backup", &backup]);
    run_ok_as_user(&admin, &["user", "add", "shop", "--out", &shop]);
    let owner = chown_to_nobody(&shop);
    run_ok_as_user(&shop, &["pass", "update"]);
    assert_eq!(fs::metadata(&shop).unwrap().uid(), owner);
    for file in [backup, shop] {
        assert_eq!(fs::metadata(&file).unwrap().mode() & 0o777, 0o600, "{file}");
    }
}

#[test]
fn a_secret_rotation_step_that_the_running_node_does_not_apply_is_reported_as_failed() {
    let mut cluster = Cluster::init(1);
    secure_node(&cluster, 1, &[]);
    let (data, moved) = (cluster.data(NodeId(1)), cluster.file("moved"));
    let take = |step, data| run(&["secure", "--replace", step, "--data", data]);
    assert_contains(&stdout_of_success(&take("begin", &data)), "The node is not running");
    cluster.start_all(&[]);
    let told = stdout_of_success(&take("switch", &data));
    assert!(told.starts_with("The node uses the new secret.\n"), "{told}");
    // The node goes on running, and cannot read its secrets any more.
    fs::rename(&data, &moved).unwrap();
    assert_contains(&stderr_of_failure(1, &take("end", &moved)), "has not reloaded it");
}
