//! Tenants, limits and snoozes, through the library, the programs, HTTP, SQS and SNS.

use crate::delivery::Node;
use crate::secured::{connect, pass_file, run_ok_as_user, start_secured};
use crate::support::*;
use client::{
    Client, ErrorKind, JobEnd, NewMessage, Options, Pass, QueueSettings, Rate, SendOptions,
    WorkOptions,
};
use std::sync::{Arc, Mutex};
use std::time::Duration;

async fn follow(steps: &[(&str, &[&str])]) {
    let node = Node::start().await;
    for (command, expected) in steps {
        node.run(&format!("{command} || echo exit $?"), expected).await;
    }
}

#[tokio::test]
async fn the_command_line_limits_lists_and_wakes_tenants() {
    #[rustfmt::skip]
    follow(&[
        ("p tenant set q acme --rate 1/s", &["does not exist"]),
        ("p queue create q --tenant-concurrency 1 --rate 500/s; p tenant list q", &["--tenant", "exit 5"]),
        ("seq 3 | p send q - --tenant acme; p send q 4 --tenant 'b c'; p receive q --max 9 --lease 1h > held; cut -f1 held | wc -l", &["\n2\n"]),
        ("p receive q", &["2 are held back by the tenant's concurrency limit", "exit 5"]),
        ("p queue show q", &["delivers    500/s in all", "1 at once for each tenant", "held back   2 message(s)"]),
        ("p tenant set q acme --rate 9/m; p tenant set q acme --concurrency 0", &["paused, 9/m"]),
        ("p doctor", &["2 message(s) in queue `q` are held back by the tenant's pause", "`posthaste tenant list q`"]),
        ("p tenant list q", &["paused, 9/m", "the tenant's pause", "b c"]),
        ("p queue change q --max-age 1h; p tenant set q acme --concurrency 5 --rate 1/d; p receive q; p doctor", &["rate limit, for longer than the queue's max_age"]),
        ("p tenant reset q acme; p tenant list q acme --json", &["no limits of its own", r#""rate":null"#]),
        ("p queue change q --unset tenant-concurrency; p nack q $(head -1 held | cut -f1) --snooze 1h --hold-tenant; p receive q", &["snoozed", "a snooze of the tenant, until"]),
        ("p tenant wake q acne", &["was not snoozed"]),
        ("p tenant wake q acme; p receive q --json", &[r#""tenant":"acme""#]),
        ("p queue change q --concurrency 0", &["at least 1", "pause the queue"]),
        ("p queue change q --rate 10", &["like 10/s", "exit 2"]),
        ("p send q x --tenant ''", &["tenant's name"]),
        ("p queue create g --grouped; p send g x --group a --tenant acme", &["does not support tenants", "`posthaste tenant reset`", "exit 1"]),
        ("printf '[queues.h]\\ngrouped = true\\ntenant_rate = \"1/s\"' | p apply - --dry-run", &["does not support tenants"]),
        ("p schedule add s --queue q --cron @yearly --tenant acme; p schedule show s; p export", &["tenant    acme", "tenant = \"acme\"", "rate = \"500/s\""]),
    ]).await;
}

#[tokio::test]
async fn a_program_snoozes_by_its_exit_code_and_its_worker_waits_for_what_a_limit_holds_back() {
    let work = "p work q --until-empty --exit-code --snooze-on 75";
    #[rustfmt::skip]
    follow(&[
        ("p queue create q --max-deliveries 1 --tenant-rate 4/s; seq 4 | p send q - --tenant acme", &[]),
        (&format!("{work} --snooze 100ms --hold-tenant -- sh -c 'test -e seen || {{ touch seen; exit 75; }}; echo $POSTHASTE_TENANT $POSTHASTE_ATTEMPT >> log' && uniq -c log"), &["is snoozed for 100ms", "4 acme 1"]),
        (&format!("p send q x; p send q y; {work} --snooze 1h --hold-tenant -- sh -c 'exit 75' & until p doctor | grep wake; do sleep 0.1; done; p tenant wake q; wait $!"), &["`posthaste tenant wake q`", "2 job(s) were snoozed", "exit 1"]),
        (&format!("{work} --reject-on 75 -- true"), &["in both", "exit 2"]),
        ("p queue create g --grouped --rate 4/s; seq 3 | p send g - --group a; p work g --until-empty -- cat", &["123"]),
    ]).await;
}

#[tokio::test]
async fn http_and_the_groups_of_sqs_and_sns_name_tenants() {
    let url = r#""QueueUrl":"http://x/000000000000/q""#;
    let one = url.replace("/q", "/one");
    let topic = "-d TopicArn=arn:aws:sns:us-east-1:000000000000:t";
    #[rustfmt::skip]
    follow(&[
        (r#"http /queues/q -X PUT -d '{"tenant_concurrency": 1, "rate": "90/s,burst=99"}'"#, &[r#""rate":"90/s,burst=99""#]),
        ("http '/queues/q/messages?tenant=a%2Fb&header=k=v' -d 1; http '/queues/q/messages?tenant=' -d 1", &["invalid_argument"]),
        (&format!(r#"sqs SendMessage '{{{url},"MessageBody":"2","MessageGroupId":"sqs"}}'"#), &["MessageId"]),
        (&format!("p subscribe q t; sns Publish {topic} -d Message=3 -d MessageGroupId=sns"), &["MessageId"]),
        ("http '/queues/q/tenants?max=2'; http '/queues/q/tenants?after=sns'", &[r#""tenant":"a/b""#, r#""next":"sns""#, r#""tenant":"sqs""#]),
        (r#"http /queues/q/tenants/sns -X PATCH -d '{"concurrency": 0}'; http /queues/q/tenants/sns"#, &[r#""by":"tenant_pause""#]),
        (&format!(r#"sqs ReceiveMessage '{{{url},"MessageSystemAttributeNames":["All"]}}'"#), &[r#""MessageGroupId":"a/b""#]),
        (r#"h=$(p receive q | cut -f1); http "/queues/q/nack?handle=$h&snooze=1h&hold_tenant" -d ''; http /queues/q/tenants/sqs"#, &["done", "tenant_snooze"]),
        ("http '/queues/q/wake?tenant=sqs' -d ''; http /queues/q/tenants/sqs", &[r#""held_back":null"#]),
        (&format!(r#"p queue create one --concurrency 1; p send one 1
            h=$(sqs ReceiveMessage '{{{one},"VisibilityTimeout":1}}' | grep -o '"ReceiptHandle":"[^"]*"')
            p send one 2 --priority 1; p receive one --wait 9s
            sqs ChangeMessageVisibility '{{{one},"VisibilityTimeout":60,'"$h}}""#), &["not available for visibility timeout change"]),
        ("http '/queues/q/nack?handle=1.0.1&hold_tenant' -d ''", &["needs a `snooze`"]),
        ("http /queues/q; http /queues/q/tenants/sns -X DELETE; http /queues/q/receive -d ''", &["tenant_pause", r#""body":"3""#]),
    ]).await;
}

#[tokio::test]
async fn a_handler_snoozes_more_often_than_it_may_fail() {
    let node = Node::start().await;
    let (queue, mut settings) = (node.client.queue("q"), QueueSettings::default());
    settings.retention.max_deliveries = Some(1);
    queue.create(settings).await.unwrap();
    queue.send(NewMessage::default().tenant("acme"), SendOptions::default()).await.unwrap();
    let attempts = Arc::new(Mutex::new(Vec::new()));
    let stop = until("it has run four times", async || {
        tokio::time::sleep(Duration::from_millis(10)).await;
        attempts.lock().unwrap().len() == 4
    });
    let handler = |it: client::Delivery| {
        let (mut all, delay) = (attempts.lock().unwrap(), Duration::from_millis(20));
        all.push(it.attempt);
        std::future::ready(match all.len() {
            1 => JobEnd::Snooze(Duration::ZERO),
            2 | 3 => JobEnd::SnoozeTenant(delay),
            _ => JobEnd::Succeeded,
        })
    };
    queue.run_jobs(WorkOptions::default(), stop, handler).await.unwrap();
    assert_eq!(*attempts.lock().unwrap(), [1; 4]);
}

#[tokio::test]
async fn concurrent_changes_of_a_tenants_limits_are_all_kept() {
    let node = Node::start().await;
    let queue = node.client.queue("q");
    queue.create(QueueSettings::default()).await.unwrap();
    let (first, second) = tokio::join!(
        queue.limit_tenant("acme", |it| it.concurrency = Some(2)),
        queue.limit_tenant("acme", |it| it.rate = Some(Rate::per_second(3))),
    );
    assert_ne!(first.unwrap(), second.unwrap());
    let limits = queue.tenant("acme").await.unwrap().limits;
    assert_eq!((limits.concurrency, limits.rate), (Some(2), Some(Rate::per_second(3))));
}

#[tokio::test]
async fn listing_tenants_needs_the_permission_to_browse_and_changing_them_that_to_manage() {
    let cluster = start_secured(1);
    connect(&cluster).await.queue("q").create(QueueSettings::default()).await.unwrap();
    for (right, expected) in [
        ("send", [false; 3]),
        ("receive", [false; 3]),
        ("browse", [true, false, false]),
        ("manage", [true; 3]),
    ] {
        let (flag, file) = (format!("--{right}"), cluster.file(right));
        run_ok_as_user(&pass_file(&cluster), &["user", "add", right, &flag, "q", "--out", &file]);
        let pass = Pass::read(file.as_ref()).unwrap();
        let queue = Client::connect_as(pass, Options::default()).await.unwrap().queue("q");
        let errors = [
            queue.tenants().await.err(),
            queue.limit_tenant("acme", |it| it.concurrency = Some(1)).await.err(),
            queue.wake(None).await.err(),
        ];
        errors[1].iter().for_each(|it| assert_contains(&it.to_string(), "manage"));
        let kinds = errors.map(|it| it.map(|error| error.kind()));
        assert_eq!(
            kinds,
            expected.map(|may| (!may).then_some(ErrorKind::PermissionDenied)),
            "{right}"
        );
        assert_eq!(queue.held_back().await, Ok(None));
    }
}
