//! Messages and the names of queues reach only users with the permission, also after it has been taken away.

use crate::block_on;
use crate::secured::{as_user, connect, pass_file, run_ok_as_user, start_secured};
use crate::support::{Cluster, assert_contains, send_all, stderr_of, stderr_of_failure};

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

#[track_caller]
fn ok(pass: &str, line: &str) -> String {
    run_ok_as_user(pass, &words(line))
}

#[track_caller]
fn refused(pass: &str, line: &str) -> String {
    stderr_of_failure(1, &as_user(pass, &words(line)))
}

/// Returns the user's credentials file.
fn add_user(cluster: &Cluster, name: &str, permissions: &str) -> String {
    let file = cluster.file(name);
    ok(&pass_file(cluster), &format!("user add {name} {permissions} --out {file}"));
    file
}

#[test]
fn a_user_keeps_its_subscriptions_and_schedules_only_if_the_administrator_says_so() {
    let cluster = start_secured(1);
    let admin = pass_file(&cluster);
    for (name, dependents, copies) in [("ann", "end", 0), ("bob", "keep", 1)] {
        let own = format!("--manage {name} --receive {name} --send {name}");
        let user = add_user(&cluster, name, &format!("{own} --subscribe news"));
        ok(&user, &format!("subscribe {name} news"));
        ok(&user, &format!("schedule add yearly --queue {name} --cron @yearly"));
        let told = refused(&admin, &format!("user set {name} {own}"));
        assert_contains(&told, &format!("of `{name}` to topic `news`; run"));
        ok(&admin, &format!("user set {name} {own} --dependents {dependents}"));
        ok(&admin, "publish news later");
        let received = as_user(&user, &["receive", name, "--take", "--json"]);
        assert_eq!(String::from_utf8_lossy(&received.stdout).matches("later").count(), copies);

        assert_contains(&refused(&admin, &format!("user remove {name}")), "schedule `yearly`");
        ok(&admin, &format!("user remove {name} --dependents {dependents}"));
        let listed = as_user(&admin, &["schedule", "list", "--queue", name]);
        assert_eq!(listed.status.success(), dependents == "keep");
    }
}

#[test]
fn a_user_loses_all_permissions_only_by_name() {
    let cluster = start_secured(1);
    let (admin, shop) = (pass_file(&cluster), add_user(&cluster, "shop", "--send orders"));
    assert_contains(&stderr_of_failure(2, &as_user(&admin, &words("user set shop"))), "--nothing");
    ok(&shop, "send orders hat");
    ok(&admin, "user set shop --nothing");
    assert_contains(&refused(&shop, "send orders hat"), "takes all permissions");
}

#[test]
fn the_message_of_a_schedule_needs_the_permission_to_browse() {
    let cluster = start_secured(1);
    let admin = pass_file(&cluster);
    ok(&admin, "schedule add pay s3cret --queue payroll --cron @yearly --header key=s3cret");
    let reader = add_user(&cluster, "reader", "--observe --browse payroll");
    let watcher = add_user(&cluster, "watcher", "--observe --manage * --send *");
    for line in [
        "schedule list --json",
        "schedule list --queue payroll --json",
        "schedule show pay",
        "export",
    ] {
        assert_eq!(ok(&reader, line).matches("s3cret").count(), 2, "{line}");
        let shown = ok(&watcher, line);
        assert!(!shown.contains("s3cret") && shown.contains("need --browse"), "{shown}");
    }
    // Such an export cannot empty the schedule.
    let file = cluster.file("export.toml");
    std::fs::write(&file, ok(&watcher, "export")).unwrap();
    assert_contains(&stderr_of(&as_user(&admin, &["apply", &file])), "posthaste:hidden");
    assert_contains(&ok(&admin, "schedule show pay"), "s3cret");
}

#[test]
fn routing_messages_to_another_queue_needs_the_permission_to_read_them() {
    let cluster = start_secured(1);
    let admin = pass_file(&cluster);
    ok(&admin, "send payroll s3cret");
    let user = add_user(&cluster, "deploy", "--manage * --receive mine");
    ok(&user, "queue create mine");
    let routes = [
        "queue change payroll --max-deliveries 1 --dead-letter mine",
        "queue change payroll --expired-to mine",
        "queue redrive payroll --to mine",
    ];
    for line in routes {
        assert_contains(&refused(&user, line), "needs `--receive` or `--browse` on `payroll`");
    }
    ok(&admin, "user set deploy --manage * --receive mine --browse payroll");
    for line in routes {
        ok(&user, line);
    }
    let revoke = "user set deploy --receive mine";
    assert_contains(&refused(&admin, revoke), "the route from queue `payroll` to `mine`");
    // Also beside a schedule of its own, and after it has lost the permission to set routes.
    ok(&admin, "user set deploy --manage mine --send mine --receive mine --browse payroll");
    ok(&user, "schedule add s --queue mine --cron @yearly");
    assert_contains(&refused(&admin, revoke), "the route from queue `payroll` to `mine`");
    ok(&user, "schedule delete s --queue mine");
    ok(&admin, "queue change payroll --unset dead-letter --unset expired-to");
    ok(&admin, revoke);
}

#[test]
fn descriptions_name_no_queue_that_the_user_may_not_see() {
    let cluster = start_secured(1);
    let admin = pass_file(&cluster);
    ok(
        &admin,
        "queue create orders --max-deliveries 1 --dead-letter payroll-1 --expired-to payroll-2",
    );
    ok(&admin, "queue create payroll-3 --max-messages 1 --overflow reject");
    ok(&admin, "queue redrive orders --to payroll-3");
    ok(&admin, "subscribe payroll-3 news");
    ok(&admin, "publish news first");
    let shop = add_user(&cluster, "shop", "--send orders --publish news --subscribe news");
    let watcher = add_user(&cluster, "watcher", "--observe --publish news");
    let output = |pass: &str, line: &str| {
        let output = as_user(pass, &words(line));
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
    };
    for line in ["queue show orders --json", "topic show news --json", "publish news second"] {
        assert_contains(&output(&watcher, line), "payroll");
        let shown = output(&shop, line);
        assert!(!shown.contains("payroll") && shown.contains("(hidden)"), "{line}: {shown}");
    }
}

#[test]
fn a_full_cluster_names_its_largest_queue_only_to_those_who_may_see_it() {
    let cluster = start_secured(1);
    let admin = pass_file(&cluster);
    let shop = add_user(&cluster, "shop", "--send orders");
    let clerk = add_user(&cluster, "clerk", "--send orders --send payroll");
    block_on(async {
        send_all(&connect(&cluster).await.queue("payroll"), ["x"; 1_000]).await.unwrap()
    });
    ok(&admin, "settings set state_bytes_max=64KiB");
    assert_contains(
        &stderr_of(&as_user(&clerk, &words("send orders x"))),
        "largest queue is `payroll`",
    );
    let told = stderr_of(&as_user(&shop, &words("send orders x")));
    assert!(told.contains("the cluster is full") && !told.contains("payroll"), "{told}");
}
