//! Changes that would lose messages or ticks indirectly.

use super::Site;
use crate::support::{assert_contains, send_all, stderr_of_failure, stdout_of_success, until};

impl Site {
    #[track_caller]
    fn assert_refuses(&self, text: &str, flags: &[&str], reason: &str) {
        let before = self.export();
        assert_contains(&stderr_of_failure(1, &self.apply(text, flags)), reason);
        assert_eq!(self.export(), before);
    }
}

#[tokio::test]
async fn a_replay_is_not_ended_by_replacing_or_pruning_its_subscription() {
    let mut site = Site::open().await;
    let file = |patterns: &[&str]| {
        let table = |it| format!("[[subscriptions]]\ntopic = 't'\nqueue = 'q'\nmatch = '{it}'\n");
        "topics.t.max_age = '1h'\nqueues.q = { max_messages = 1, overflow = 'drop-oldest' }\n"
            .to_owned()
            + &String::from_iter(patterns.iter().map(table))
    };
    site.applied(&file(&["b.x"]), &[]);
    (0..3).for_each(|_| drop(site.ran("publish t body --subject a.x")));
    site.ran("subscribe q t --match a.x --from start");
    site.assert_refuses(&file(&["a.*", "b.*"]), &[], "is replaying");
    site.assert_refuses(&file(&["b.x"]), &["--prune"], "is replaying");
    let before = site.export();
    site.restart_with(&file(&["a.*", "b.*"]), "is replaying");
    assert_eq!(site.export(), before);

    site.applied(&file(&["a.*", "b.x"]), &[]);
    assert_eq!(site.client.topic("t").describe().await.unwrap().info.replaying, 1);
    let forced = site.applied(&file(&["a.#", "b.#"]), &["--delete-messages"]);
    assert_contains(&forced, "ends its replay");
}

#[tokio::test]
async fn a_file_adds_no_attribute_that_is_not_enforced_and_may_keep_a_stored_one() {
    let mut site = Site::secured().await;
    let deny = r#"{"Statement": {"Effect": "Deny"}}"#;
    let policy = format!("queues.q.sqs.Policy = '{deny}'\n");
    site.assert_refuses(&policy, &[], "Policy: A Deny statement is not enforced");
    let foreign = "subscriptions = [{ topic = 't', queue = 'q', sns.RedrivePolicy.deadLetterTargetArn = 'arn:aws:sqs:r:1:d' }]";
    site.assert_refuses(foreign, &[], "the only account");
    let key = "topics.t.sns.KmsMasterKeyId = 'k'\n";
    site.assert_refuses(key, &[], "--encrypted-disks");
    site.applied(key, &["--encrypted-disks"]);

    let mut stored = client::QueueSettings::default();
    stored.attributes.insert("Policy".to_owned(), deny.to_owned());
    site.client.queue("q").create(stored).await.unwrap();
    site.applied(&format!("{policy}{key}queues.q.max_deliveries = 3\ntopics.t.tags.a = 'b'"), &[]);

    let file = site.cluster.file("start.toml");
    std::fs::write(&file, "queues.new.sqs.SqsManagedSseEnabled = true").unwrap();
    site.cluster.kill_all();
    site.cluster.start_all(&["--definitions", &file, "--encrypted-disks"]);
    site.cluster.process(engine::ids::NodeId(1)).wait_for_line("definitions applied");
    assert_contains(&site.export(), "SqsManagedSseEnabled");
}

#[tokio::test]
async fn a_new_age_limit_drops_nothing_at_a_small_destination() {
    let site = Site::open().await;
    let [queue, old] = ["q", "old"].map(|it| site.client.queue(it));
    send_all(&queue, [""; 100]).await.unwrap();
    site.applied(
        "queues.old.max_messages = 10\nqueues.q = { max_age = '1ms', expired_to = 'old' }",
        &[],
    );
    until("all have expired", async || queue.describe().await.unwrap().info.available == 0).await;
    assert_eq!([queue.flow().await.unwrap().held, old.flow().await.unwrap().held], [90, 10]);
}

#[tokio::test]
async fn a_queue_with_messages_keeps_its_destination_for_expired_ones() {
    let site = Site::open().await;
    site.applied("queues.q.expired_to = 'old'", &[]);
    site.ran("send q body --delay 2h --ttl 1h");
    site.assert_refuses("[queues.q]", &[], "`expired_to`");
    site.applied("[queues.q]", &["--delete-messages"]);
}

#[tokio::test]
async fn only_an_operator_sets_an_abandon_timeout_on_a_backlog() {
    let (mut site, text) = (Site::open().await, "queues.q.abandon_after = '1h'");
    site.ran("send q body");
    site.restart_with(text, "`abandon_after`");
    assert!(!site.export().contains("abandon_after"));
    assert_contains(&site.applied(text, &[]), "note: it holds 1 message");
}

#[tokio::test]
async fn a_file_does_not_block_a_schedule_that_it_omits() {
    let site = Site::open().await;
    site.applied("queues.q.grouped = true", &[]);
    site.ran("schedule add s --queue q --cron @yearly --group g");
    site.assert_refuses("[queues.q]", &[], "line 1: schedule `s`");
    site.applied("[queues.q]", &["--prune"]);
}

#[tokio::test]
async fn a_blocked_schedule_is_in_the_findings_the_metrics_and_the_log() {
    let mut site = Site::open().await;
    site.applied("queues.q.share = '1'", &[]);
    stdout_of_success(&site.run(&["schedule", "add", "s", "--queue=q", "--cron=* * * * * *"]));
    let schedule = site.client.queue("q").schedule("s");
    until("it is blocked", async || schedule.describe().await.unwrap().error.is_some()).await;
    let what = "schedule `s` of queue `q` is blocked";
    let findings = |site: &Site| String::from_utf8(site.run(&["doctor", "--json"]).stdout).unwrap();
    assert_contains(&findings(&site), what);
    assert_contains(&site.metrics(), "posthaste_blocked_schedules 1");
    site.cluster.process(engine::ids::NodeId(1)).wait_for_line(what);
    schedule.pause().await.unwrap();
    assert!(!findings(&site).contains(what));
    assert_contains(&site.metrics(), "posthaste_blocked_schedules 0");
}
