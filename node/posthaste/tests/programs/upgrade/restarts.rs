//! What an operator has set up with the release goes on working: definitions files and credentials.
//!
//! Each test restarts one node: upgraded under a hold, rolled back, and upgraded for good.

use super::builds::{Build, RELEASE};
use super::commands::Shell;
use super::{hold_flag, wait_for_level};
use crate::secured::{connect, pass_file};
use crate::support::{Cluster, Process, free_addresses, output_of, stdout_of_success};
use engine::agreement::LEVEL_MAX;
use engine::ids::NodeId;
use std::process::Command;

const APPLIED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/programs/upgrade/applied.toml");

/// One node that the release has set up.
struct Site {
    cluster: Cluster,
    is_secured: bool,
}

impl Site {
    fn init(is_secured: bool) -> Self {
        let released = Build::released();
        let cluster = Cluster::init_with_binary(&released.server, free_addresses(1));
        if is_secured {
            let mut secure = Command::new(&released.server);
            secure.args(["secure", "--data", &cluster.data(NodeId(1))]);
            stdout_of_success(&output_of(secure));
        }
        Self { cluster, is_secured }
    }

    /// Starts `build`, and waits until the cluster is at `level`. The new build is held if that is the release's.
    async fn restart(&mut self, build: &Build, level: u16, flags: &[&str]) {
        let hold = hold_flag();
        let hold = (level == RELEASE.level).then_some(&*hold);
        self.cluster.kill_all();
        self.cluster.server = build.server.clone();
        self.cluster.start_all(&[flags, hold.as_slice()].concat());
        let client = match self.is_secured {
            true => connect(&self.cluster).await,
            false => self.cluster.connect().await,
        };
        wait_for_level(&client, level).await;
    }

    fn shell<'a>(&self, build: &'a Build) -> Shell<'a> {
        match self.is_secured {
            true => Shell::with_credentials(build, &pass_file(&self.cluster)),
            false => Shell::of(build, &self.cluster),
        }
    }
}

#[tokio::test]
#[ignore = "builds the release: `.ci/run upgrades`"]
async fn a_file_that_a_node_of_the_release_has_applied_stops_no_start_and_changes_nothing() {
    let (mut site, released) = (Site::init(false), Build::released());
    site.restart(&released, RELEASE.level, &["--definitions", APPLIED]).await;
    site.cluster.process(NodeId(1)).wait_for_line("definitions applied");
    assert_applied_file_is_accepted(site).await;
}

#[tokio::test]
#[ignore = "builds the release: `.ci/run upgrades`"]
async fn a_file_that_the_administrator_of_a_secured_cluster_has_applied_stops_no_start() {
    let (mut site, released) = (Site::init(true), Build::released());
    site.restart(&released, RELEASE.level, &[]).await;
    site.shell(&released).run(&format!("apply {APPLIED}"));
    assert_applied_file_is_accepted(site).await;
}

async fn assert_applied_file_is_accepted(mut site: Site) {
    let (released, new) = (Build::released(), Build::new());
    let (old_shell, new_shell) = (site.shell(&released), site.shell(&new));
    // A start that does not recognise its file might revert this.
    old_shell.run("queue change small --max-age 15d");
    let later = site.cluster.file("later.toml");
    std::fs::write(&later, "[queues.prices]\nmax_messages = 6").unwrap();
    old_shell.run(&format!("apply {later}"));
    let definitions = old_shell.run("export");
    let (old, newest) = (RELEASE.level, LEVEL_MAX);
    for (build, level) in [(&new, old), (&released, old), (&new, newest), (&new, newest)] {
        site.restart(build, level, &["--definitions", APPLIED]).await;
        let line = site.cluster.process(NodeId(1)).wait_for_line("definitions applied");
        assert!(line.contains("changes=0"), "{line}");
        assert_eq!(old_shell.run("export"), definitions);
        // The size limit still drops the oldest, and the pattern still matches its own text.
        for body in ["one", "two", "three"] {
            new_shell.run(&format!("send capped {body}"));
        }
        assert_eq!(new_shell.run("browse capped")[0]["body"], "two");
        new_shell.run("publish world one --subject eu.>");
        assert_eq!(new_shell.run("receive europeans --take")[0]["body"], "one");
    }
}

#[test]
#[ignore = "builds the release: `.ci/run upgrades`"]
fn single_starts_with_the_file_that_the_release_has_applied_to_its_directory() {
    let (released, new, home) = (Build::released(), Build::new(), tempfile::tempdir().unwrap());
    let address = free_addresses(1).remove(0);
    for (build, is_first) in [(&released, true), (&new, false), (&new, false)] {
        let mut single = Command::new(&build.server);
        single.args(["single", "--definitions", APPLIED, "--listen", &address]);
        single.args(["--http", &free_addresses(1)[0], "--data"]).arg(home.path().join("data"));
        let mut process = Process::spawn(single);
        let line = process.wait_for_line("definitions applied");
        assert_eq!(line.contains("changes=0"), !is_first, "{line}");
        assert!(process.terminate().success());
    }
}

#[tokio::test]
#[ignore = "builds the release: `.ci/run upgrades`"]
async fn credentials_of_either_build_outlast_a_hold_a_rollback_and_the_upgrade() {
    let (mut site, released, new) = (Site::init(true), Build::released(), Build::new());
    let [old_user, new_user, renewed] = ["old", "new", "renewed"].map(|it| site.cluster.file(it));
    let (old_admin, new_admin) = (site.shell(&released), site.shell(&new));
    site.restart(&released, RELEASE.level, &[]).await;
    old_admin.run(&format!("user add old --send q --out {old_user}"));

    site.restart(&new, RELEASE.level, &[]).await;
    new_admin.run(&format!("user add new --send other --out {new_user}"));
    new_admin.run("user set new --send q");
    new_admin.run(&format!("user renew old --out {renewed}"));
    let gone = site.cluster.file("gone");
    new_admin.run(&format!("user add gone --send q --out {gone}"));
    new_admin.run("user remove gone");

    for (build, level) in [(&new, RELEASE.level), (&released, RELEASE.level), (&new, LEVEL_MAX)] {
        site.restart(build, level, &[]).await;
        for client in [&released, &new] {
            for file in [&old_user, &new_user, &renewed] {
                Shell::with_credentials(client, file).run("send q one");
            }
            assert_ne!(
                Shell::with_credentials(client, &gone).run_with_exit_code("send q two").0,
                0
            );
        }
    }
    assert_eq!(new_admin.run("browse q").len(), 3 * 2 * 3);
}
