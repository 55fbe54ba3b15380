//! A starting node applies what is new in its file, and reverts nothing.

use super::Site;
use crate::secured::run_ok_as_user;
use crate::support::assert_contains;
use engine::state_machine::StateMachine;
use node::definitions::{Definitions, Startup, apply_at_start};
use queues::{Part, PartOwner, PartsRecord, Queues};

/// One attempt of a starting node.
async fn start(site: &Site, text: &str) -> Startup {
    let file = Definitions::parse(text.as_bytes()).unwrap();
    apply_at_start(&site.client, "file", &file, |_| ()).await.unwrap()
}

#[tokio::test]
async fn a_file_that_was_applied_in_part_does_not_lower_a_raised_limit() {
    let queue = |name| format!("queues.{name}.tags.t = '{}'\n", "x".repeat(60_000));
    let text = ["a", "b", "c"].map(queue).concat() + "settings.state_bytes_max = '64KiB'";
    for is_by_apply in [false, true] {
        let site = Site::open().await;
        if is_by_apply {
            assert_eq!(site.apply(&text, &[]).status.code(), Some(7));
            site.applied("settings.state_bytes_max = '1MiB'", &[]);
        } else {
            assert!(start(&site, &text).await.is_unfinished);
            site.client.admin().set_state_bytes_max(Some(1 << 20)).await.unwrap();
        }
        assert!(!start(&site, &text).await.is_unfinished);
        assert_eq!(site.client.list().await.unwrap().len(), 3);
    }
}

#[tokio::test]
async fn a_file_that_a_manager_has_applied_is_not_applied_again() {
    let (site, text) = (Site::secured().await, "queues.q.max_deliveries = 3\nqueues.other = {}");
    let [pass, file] = ["shop.pass", "own.toml"].map(|it| site.cluster.file(it));
    site.applied("users.shop = { manage = 'q', observe = true }\nqueues.other = {}", &[]);
    site.ran(&format!("user renew shop --out {pass}"));
    std::fs::write(&file, text).unwrap();
    run_ok_as_user(&pass, &["apply", &file]);
    site.ran("queue change q --dead-letter dead");
    assert_eq!(start(&site, text).await.changes, 0);
}

#[tokio::test]
async fn an_edit_of_the_file_reverts_nothing_else() {
    let mut site = Site::secured().await;
    let text = "settings.sessions_max = 5000\nusers.shop.send = ['q']\nusers.gone = {}\nqueues.q = {}\n\
                topics.t = {}\nsubscriptions = [{ topic = 't', queue = 'q' }]\n\
                schedules = [{ name = 's', queue = 'q', cron = '@yearly' }]\n";
    start(&site, text).await;
    let (client, topic) = (&site.client, site.client.topic("t"));
    client.admin().set_rights("shop", Default::default()).await.unwrap();
    client.admin().remove_user("gone").await.unwrap();
    topic.unsubscribe(topic.subscriptions().await.unwrap()[0].id).await.unwrap();
    topic.isolate_subscribers(true).await.unwrap();
    let mut settings = client::admin::SettingsChange::default();
    settings.sessions_max = Some(6_000);
    client.admin().change_settings(settings).await.unwrap();
    site.ran("schedule delete s");
    site.ran("queue change q --max-age 1h");
    let others = |site: &Site| site.export().split_once("sessions_max").unwrap().1.to_owned();
    let before = others(&site);
    site.restart_with(&format!("{text}settings.dedup_window = '7h'"), "definitions applied");
    assert_eq!(others(&site), before);
    assert_contains(&site.export(), "dedup_window = \"7h\"");
}

#[tokio::test]
async fn an_edit_is_applied_unless_an_operator_has_changed_the_same_object() {
    let mut site = Site::open().await;
    let file = |max, other| format!("queues.q.max_deliveries = {max}\nqueues.{other} = {{}}");
    for (max, other) in [(3, "a"), (4, "b"), (3, "c")] {
        assert_eq!(start(&site, &file(max, other)).await.changes, 2);
        site.client.queue("q").update(|it| it.paused = true).await.unwrap();
    }
    site.ran("queue change q --dead-letter dead");
    let before = site.export();
    site.restart_with(&file(5, "c"), "line 1: did not change queue `q`");
    assert_eq!(site.export(), before);
    assert!(site.client.admin().applied_definitions().await.unwrap().problem.is_some());
    site.applied(&file(5, "c"), &[]);
    assert_eq!(start(&site, &file(6, "c")).await.changes, 1);
}

#[tokio::test]
async fn a_start_revokes_permissions_beside_what_their_users_have_created() {
    let site = Site::secured().await;
    let file = |queue| {
        format!(
            "users.ann = {{ manage = '{queue}', send = '{queue}' }}\nusers.zed.receive = '{queue}'"
        )
    };
    start(&site, &file("payroll")).await;
    let pass = site.cluster.file("ann.pass");
    site.ran(&format!("user renew ann --out {pass}"));
    run_ok_as_user(&pass, &["schedule", "add", "pay", "--queue", "payroll", "--cron", "@yearly"]);
    let startup = start(&site, &file("other")).await;
    assert_eq!((startup.changes, startup.is_unfinished), (2, false));
    assert_contains(&startup.problems[0], "schedule `pay`");
    assert!(!format!("{:?}", site.client.admin().users().await.unwrap()).contains("payroll"));
}

#[tokio::test]
async fn a_start_revokes_permissions_after_a_change_that_the_cluster_refuses() {
    let site = Site::secured().await;
    start(&site, "users.ann.receive = 'payroll'").await;
    let queue = |name| format!("queues.{name}.tags.t = '{}'\n", "x".repeat(60_000));
    let rest = "settings.state_bytes_max = '64KiB'\nusers.ann.receive = 'a'";
    assert!(start(&site, &(["a", "b", "c"].map(queue).concat() + rest)).await.is_unfinished);
    assert_eq!(site.client.admin().users().await.unwrap()[0].rights.receive, ["a"]);
}

#[tokio::test]
async fn naming_the_former_default_policy_is_an_edit() {
    let (site, text) = (Site::open().await, "queues.q.max_messages = 5\n");
    start(&site, text).await;
    assert_eq!(start(&site, &format!("{text}queues.q.overflow = 'drop-oldest'")).await.changes, 1);
}

#[tokio::test]
async fn a_user_records_only_the_parts_that_it_may_manage() {
    let site = Site::secured().await;
    site.applied("users.shop.manage = 'q'", &[]);
    let user = site.client.admin().users().await.unwrap().remove(0);
    let queue = |name: &str| PartOwner::Target(client::Target::Queue(name.into()));
    let permitted = [queue("q"), queue("other"), PartOwner::Cluster].map(|owner| {
        let record = PartsRecord::new(1, vec![(Part::new(owner, "settings"), 1)]);
        Queues::permits(&user, &record.encode()).is_ok()
    });
    assert_eq!(permitted, [true, false, false]);
}
