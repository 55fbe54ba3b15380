//! What `posthaste apply` changes, shows, keeps and refuses.

use super::Site;
use crate::secured::{as_user, run_ok_as_user};
use crate::support::{
    assert_contains, parse_json_lines, stderr_of, stderr_of_failure, stdout_of_success,
};
use client::{NewMessage, SendOptions};
use node::definitions::{Definitions, PlanOptions, plan};
use serde_json::json;

const SHOP: &str = "\
[queues.orders]
max_deliveries = 5
dead_letter = 'dead'
tags.team = 'shop'
order = 'sent-at'

[topics.sales]
max_age = '1h'

[[subscriptions]]
topic = 'sales'
queue = 'orders'
match = 'eu.#'
";

#[tokio::test]
async fn a_dry_run_shows_the_changes_that_apply_makes() {
    let site = Site::open().await;
    site.applied(SHOP, &[]);
    let id = site.client.topic("sales").subscriptions().await.unwrap()[0].id;
    site.client.queue("orders").update(|it| it.paused = true).await.unwrap();
    site.client.queue("orders").send(NewMessage::default(), Default::default()).await.unwrap();
    assert_eq!(site.applied(SHOP, &[]), "nothing to change\n", "a pause stays");

    let edited = SHOP
        .replace("= 5", "= 8")
        .replace("tags.team = 'shop'\norder = 'sent-at'", "max_messages = 9")
        .replace("eu.#", "us.#");
    let changes = "\
change queue `orders`
  max_messages = 9
  overflow = \"reject\"
  max_deliveries = 8 (was 5)
  tags.team is removed (was \"shop\")
change queue `orders`
  order is removed (was \"sent-at\")
  window is removed (was \"200ms\")
change subscription of queue `orders` to topic `sales`
  match = \"us.#\" (was \"eu.#\")
";
    let before = site.export();
    assert_eq!(
        site.applied(&edited, &["--dry-run"]),
        format!("{changes}3 changes would be made\n")
    );
    let objects = parse_json_lines(&site.applied(&edited, &["--dry-run", "--json"]));
    let expected = json!({
        "action": "change", "kind": "subscription", "topic": "sales", "queue": "orders", "line": 9, "note": null,
        "settings": [{"key": "match", "from": "\"eu.#\"", "to": "\"us.#\""}],
    });
    assert_eq!(objects[2..], [expected, json!({"changes": 3, "dry_run": true})]);
    assert_eq!(site.export(), before);

    assert_eq!(site.applied(&edited, &[]), format!("{changes}3 changes made\n"));
    assert_eq!(site.applied(&edited, &[]), "nothing to change\n");
    assert!(site.client.queue("orders").describe().await.unwrap().settings.paused);
    assert_eq!(site.client.topic("sales").subscriptions().await.unwrap()[0].id, id);
}

#[tokio::test]
async fn only_prune_deletes_and_only_a_second_flag_deletes_messages() {
    let site = Site::secured().await;
    let more = "[queues.old]\n[queues.full]\n[topics.old]\n[users.old]\n\
                [[subscriptions]]\ntopic = 'sales'\nqueue = 'old'\n";
    site.applied(&format!("{SHOP}{more}"), &[]);
    site.client
        .queue("full")
        .send(NewMessage::default(), SendOptions::default().delayed(600_000))
        .await
        .unwrap();
    site.client
        .topic("sales")
        .publish(NewMessage::default().subject("x"), SendOptions::default())
        .await
        .unwrap();
    site.client.queue("old").purge().await.unwrap();
    let before = site.export();
    assert_eq!(site.applied(SHOP, &["--delete-messages"]), "nothing to change\n");

    let refused = |text: &str, flags: &[&str]| stderr_of_failure(1, &site.apply(text, flags));
    assert_contains(
        &refused(SHOP, &["--prune"]),
        "queue `full` holds 1 message, which would be deleted",
    );
    assert_contains(
        &refused("# nothing", &["--prune", "--delete-messages"]),
        "--prune would delete all",
    );
    assert_contains(&refused("\n[topics.sales]", &[]), "line 2: topic `sales` holds 1 message");
    assert_eq!(site.export(), before);

    let deleted = "\
delete subscription of queue `old` to topic `sales`
delete topic `old`
delete queue `full`
  note: this deletes 1 message
delete queue `old`
delete user `old`
5 changes made
";
    assert_eq!(site.applied(SHOP, &["--prune", "--delete-messages"]), deleted);
    let after = site.export();
    assert!(
        after.contains("[queues.dead]") && !after.contains("old") && !after.contains("full"),
        "{after}"
    );
}

#[tokio::test]
async fn a_queue_that_gets_a_message_after_the_plan_is_not_deleted() {
    let site = Site::open().await;
    site.applied("[queues.a]\n[queues.b]", &[]);
    let (file, mut options) = (Definitions::parse(b"[queues.a]").unwrap(), PlanOptions::default());
    options.prune = true;
    let changes = plan(&site.client, &file, options).await.unwrap().changes;
    site.client.queue("b").send(NewMessage::default(), Default::default()).await.unwrap();
    let refused = changes[0].perform(&site.client).await.unwrap_err();
    assert_contains(&refused.to_string(), "queue `b`: this would destroy messages");
    assert_eq!(site.client.list().await.unwrap().len(), 2);
}

#[tokio::test]
async fn a_change_succeeds_if_another_client_has_just_made_it() {
    let site = Site::secured().await;
    let text = format!("{}{SHOP}", super::round_trip::EVERYTHING.replace("[queues.dead]", ""));
    let file = Definitions::parse(text.as_bytes()).unwrap();
    let planned = plan(&site.client, &file, PlanOptions::default()).await;
    for change in planned.unwrap().changes {
        let (first, second) =
            tokio::join!(change.perform(&site.client), change.perform(&site.client));
        first.and(second).unwrap_or_else(|error| panic!("{change}: {error}"));
    }
    assert_eq!(site.applied(&text, &["--prune"]), "nothing to change\n");
}

#[tokio::test]
async fn what_the_cluster_would_refuse_is_told_with_its_line_before_the_first_change() {
    let site = Site::open().await;
    site.applied("[queues.busy]\n[queues.groups]\ngrouped = true", &[]);
    site.client.queue("busy").send(NewMessage::default(), Default::default()).await.unwrap();
    let before = site.export();
    let mut text = "[queues.a]\n[queues.busy]\ngrouped = true\n[users.shop]\n[queues.b]\n\
                    sqs.RedrivePolicy = { deadLetterTargetArn = 'groups', maxReceiveCount = 1 }\n"
        .to_owned();
    text.extend(
        (0..201)
            .map(|it| format!("[[subscriptions]]\ntopic = 't'\nqueue = 'a'\nfilter.n = [{it}]\n")),
    );
    let told = stderr_of_failure(1, &site.apply(&text, &[]));
    for part in [
        "shop.toml, line 2: queue `busy`: grouping cannot change while the queue has messages",
        "shop.toml, line 4: users need a secured cluster",
        "shop.toml, line 6: RedrivePolicy: Dead-letter queue must be same type",
        "shop.toml, line 807: topic `t`: the topic has reached its limit of 200 filter policies",
        "no changes were applied",
    ] {
        assert_contains(&told, part);
    }
    let told =
        stderr_of_failure(1, &site.apply("[queues.a]\n[queues.b]\nmax_age = 1", &["--json"]));
    assert_eq!(parse_json_lines(&told)[0]["line"], 3);
    assert_eq!(site.export(), before);
    assert_contains(
        &stderr_of_failure(6, &site.run(&["apply", "/nowhere.toml"])),
        "cannot read /nowhere.toml",
    );
    assert_contains(
        &stderr_of_failure(1, &site.run(&["apply", "-"])),
        "standard input: the file is empty",
    );
}

#[tokio::test]
async fn a_failure_midway_says_what_was_made_and_the_next_apply_makes_the_rest() {
    let site = Site::open().await;
    let large = "x".repeat(60_000);
    let queues =
        ["a", "b", "c", "d", "e"].map(|name| format!("[queues.{name}]\ntags.t = '{large}'\n"));
    let file =
        |bound: &str| format!("[settings]\nstate_bytes_max = '{bound}'\n{}", queues.concat());
    let output = site.apply(&file("64KiB"), &["--json"]);
    let made = parse_json_lines(std::str::from_utf8(&output.stdout).unwrap());
    let existing = Vec::from_iter(site.client.list().await.unwrap().into_iter().map(|it| it.name));
    assert_eq!(Vec::from_iter(made[1..].iter().map(|it| it["name"].as_str().unwrap())), existing);
    let (told, count) = (stderr_of_failure(7, &output), made.len());
    let failed = ["a", "b", "c", "d", "e"][existing.len()];
    assert_contains(&told, &format!("line {}: cannot create queue `{failed}`", 1 + 2 * count));
    assert_contains(&told, &format!("applied before it: {count} of 6; not tried: {}", 5 - count));

    site.applied(&file("auto"), &[]);
    assert_eq!(site.client.list().await.unwrap().len(), 5);
}

#[tokio::test]
async fn a_new_user_gets_its_pass_by_a_renewal_and_applies_within_its_rights() {
    let site = Site::secured().await;
    let users =
        "[users.shop]\nmanage = 'shop-*'\nobserve = true\n[users.boss]\nadminister = true\n";
    assert_contains(
        &site.applied(users, &[]),
        "`posthaste user renew shop` creates its credentials file",
    );
    let [shop, boss] = ["shop", "boss"].map(|name| {
        let pass = site.cluster.file(name);
        stdout_of_success(&site.run(&["user", "renew", name, "--out", &pass]));
        pass
    });
    let apply = |pass: &str, text: &str, flags: &[&str]| {
        let file = site.cluster.file("own.toml");
        std::fs::write(&file, text).unwrap();
        as_user(pass, &[&["apply", &file], flags].concat())
    };
    let told = stderr_of_failure(1, &apply(&shop, "[queues.shop-a]\n[queues.zoo]\n[users.x]", &[]));
    assert_contains(&told, "line 2: `shop` may not manage `zoo`");
    assert_contains(&told, "line 3: only an administrator can change users");
    assert!(site.client.list().await.unwrap().is_empty());
    stdout_of_success(&apply(&shop, "[queues.shop-a]", &["--prune"]));

    let export = as_user(&shop, &["export"]);
    assert!(stdout_of_success(&export).ends_with("[queues.shop-a]\n"));
    assert_contains(&stderr_of(&export), "users are left out");
    for (text, flags) in [("[users.boss]", &[][..]), ("[users.shop]", &["--prune"])] {
        assert_contains(&stderr_of_failure(1, &apply(&boss, text, flags)), "you are `boss`");
    }
    // A change of rights keeps the pass valid.
    site.applied("[users.shop]\nsend = ['shop-a']", &[]);
    run_ok_as_user(&shop, &["send", "shop-a", "boots"]);
}
