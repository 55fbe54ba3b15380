//! What is exported can be applied, and gives the same cluster.

use super::{Site, sns, sqs};
use crate::support::assert_contains;
use client::{
    Client, Condition, QueueSettings, Rights, SubscriptionSettings, SubscriptionsOf, TopicSettings,
};
use serde_json::json;
use std::fmt::Debug;

pub(super) const EVERYTHING: &str = include_str!("everything.toml");

/// Asserts that no field of `set` has the value that it has in `default`.
#[track_caller]
fn assert_every_field_differs<T: Debug>(set: &T, default: &T) {
    let (set, default) = (format!("{set:#?}"), format!("{default:#?}"));
    let fields = default.lines().filter(|line| line.contains(": ") && line.ends_with(','));
    let same = Vec::from_iter(fields.filter(|line| set.lines().any(|other| other == *line)));
    assert!(same.is_empty(), "give these a key in `definitions` and in everything.toml: {same:?}");
}

#[tokio::test]
async fn the_file_covers_every_setting_and_is_exported_as_it_was_applied() {
    let site = Site::secured().await;
    let before = site.client.admin().agreement().await.unwrap().agreement.settings;
    site.applied(EVERYTHING, &[]);
    let client = &site.client;
    let mut queue = client.queue("all").describe().await.unwrap().settings;
    // A grouped queue cannot have these.
    let other = client.queue("limited").describe().await.unwrap().settings;
    (queue.tenant_concurrency, queue.tenant_rate) = (other.tenant_concurrency, other.tenant_rate);
    assert_every_field_differs(&queue, &QueueSettings::default());
    let topic = client.topic("all").describe().await.unwrap().settings;
    assert_every_field_differs(&topic, &TopicSettings::default());
    let subscription = &client.topic("all").subscriptions().await.unwrap()[0].settings;
    assert_every_field_differs(subscription, &SubscriptionSettings::to_queue("all"));
    assert_every_field_differs(
        &client.admin().users().await.unwrap()[0].rights,
        &Rights::default(),
    );
    assert_every_field_differs(
        &client.admin().agreement().await.unwrap().agreement.settings,
        &before,
    );

    assert_eq!(site.export(), EVERYTHING);
    let revision = client.queue("all").describe().await.unwrap().revision;
    assert_eq!(site.applied(EVERYTHING, &["--prune"]), "nothing to change\n");
    assert_eq!(client.queue("all").describe().await.unwrap().revision, revision);
}

/// All settings of queues, topics and subscriptions, as the library reads them.
async fn contents(client: &Client) -> Vec<String> {
    let mut all = Vec::new();
    for queue in client.list().await.unwrap() {
        let settings = client.queue(&queue.name).describe().await.unwrap().settings;
        all.push(format!("{:?} {settings:?}", queue.name));
    }
    for topic in client.topics().await.unwrap() {
        let settings = client.topic(&topic.name).describe().await.unwrap().settings;
        all.push(format!("{:?} {settings:?}", topic.name));
    }
    let subscriptions = client.subscriptions(SubscriptionsOf::Cluster).await.unwrap();
    all.extend(subscriptions.iter().map(|it| format!("{:?} {:?}", it.topic, it.settings)));
    all.sort();
    all.dedup();
    all
}

fn create_through_amazons_apis(http: &str) {
    let arn = |queue: &str| format!("arn:aws:sqs:us-east-1:000000000000:{queue}");
    let redrive = |queue| json!({"deadLetterTargetArn": arn(queue), "maxReceiveCount": "3"});
    let standard = json!({
        "VisibilityTimeout": "007", "DelaySeconds": "5", "MaximumMessageSize": "2048", "MessageRetentionPeriod": "61",
        "ReceiveMessageWaitTimeSeconds": "2", "PosthasteShareBytes": "100000", "SqsManagedSseEnabled": "true",
        "Policy": "{\r\n  \"Id\": \"it's\"\n}", "RedrivePolicy": redrive("dead").to_string(),
    });
    let fifo = json!({
        "FifoQueue": "true", "DeduplicationScope": "messageGroup", "FifoThroughputLimit": "perMessageGroupId",
    });
    let closing = json!({"RedrivePolicy": redrive("closed").to_string()});
    let queues = [
        ("dead", json!({})),
        ("closed", json!({})),
        ("a", standard),
        ("b.fifo", fifo),
        ("c", closing),
    ];
    for (name, attributes) in queues {
        sqs(
            http,
            "CreateQueue",
            json!({"QueueName": name, "Attributes": attributes, "tags": {"a b": "1"}}),
        );
    }
    // No single request could give these queues their attributes.
    let deny = json!({"RedriveAllowPolicy": r#"{"redrivePermission":"denyAll"}"#});
    for (queue, attributes) in [("a", json!({"KmsMasterKeyId": "key"})), ("closed", deny)] {
        sqs(http, "SetQueueAttributes", json!({"QueueUrl": queue, "Attributes": attributes}));
    }

    let attribute = |number, name, value: &str| {
        let entry = format!("Attributes.entry.{number}");
        [format!("{entry}.key={name}"), format!("{entry}.value={value}")]
    };
    let call = |action, plain: &[&str], attributes: &[[String; 2]]| {
        let attributes = attributes.iter().flatten().map(String::as_str);
        sns(http, action, &Vec::from_iter(plain.iter().copied().chain(attributes)));
    };
    let fifo =
        [attribute(1, "FifoTopic", "true"), attribute(2, "ContentBasedDeduplication", "true")];
    call("CreateTopic", &["Name=t.fifo"], &fifo);
    let target = json!({"deadLetterTargetArn": arn("dead")}).to_string();
    let subscriptions = [
        ("a", vec![attribute(1, "FilterPolicy", r#"{"kind": ["paid"]}"#)]),
        (
            "b.fifo",
            vec![
                attribute(1, "RawMessageDelivery", "true"),
                attribute(2, "RedrivePolicy", &target),
            ],
        ),
        ("absent", vec![attribute(1, "FilterPolicyScope", "MessageBody")]),
    ];
    for (queue, attributes) in subscriptions {
        let topic = "TopicArn=arn:aws:sns:us-east-1:000000000000:t.fifo";
        call(
            "Subscribe",
            &[topic, "Protocol=sqs", &format!("Endpoint={}", arn(queue))],
            &attributes,
        );
    }
}

async fn create_with_odd_names(client: &Client) {
    let long = "é".repeat(127);
    let names = [
        "a.b",
        "x.fifo",
        " ",
        "'\"\\",
        "\0\n\r\t\u{1b}[2J\u{7f}\u{9b}\u{2028}",
        "[#]=",
        "1",
        "🐌\u{feff}",
        &long,
    ];
    for name in names {
        let labels = [(name, name), ("", ""), ("VisibilityTimeout", name), ("FifoTopic", "no")];
        let labels = labels.map(|(key, value)| (key.to_owned(), value.to_owned()));
        let (mut queue, mut topic) = (QueueSettings::default(), TopicSettings::default());
        (queue.tags, queue.attributes) = (labels.clone().into(), labels.clone().into());
        (topic.tags, topic.attributes) = (labels.clone().into(), labels.into());
        client.queue(name).create(queue).await.unwrap();
        client.topic(name).create(topic).await.unwrap();
        let conditions = [
            Condition::Equals(format!("!{name}"), name.to_owned()),
            Condition::Prefix(format!("{name}="), String::new()),
            Condition::Present(format!("{name}^")),
            Condition::Absent(format!("={name}")),
        ];
        let settings = conditions
            .into_iter()
            .fold(SubscriptionSettings::to_queue(name), |all, it| all.when(it));
        client.topic(name).subscribe(settings).await.unwrap();
    }
    // Two subscriptions that have become equal.
    let (topic, plain) = (client.topic("1"), SubscriptionSettings::to_queue("dead"));
    topic.subscribe(plain.clone()).await.unwrap();
    let second = topic.subscribe(plain.clone().matching("a")).await.unwrap();
    topic.change(second.id, plain).await.unwrap();
}

#[tokio::test]
async fn an_export_applied_to_an_empty_cluster_gives_the_same_export() {
    let (old, new) = (Site::open().await, Site::open().await);
    create_through_amazons_apis(&old.http);
    create_with_odd_names(&old.client).await;
    // The settings no longer match the attributes that SQS has stored.
    let change =
        |it: &mut QueueSettings| (it.copy_delay_millis, it.retention.max_deliveries) = (0, Some(9));
    old.client.queue("a").update(change).await.unwrap();

    let exported = old.export();
    assert_contains(&exported, "sqs.VisibilityTimeout = \"007\"\n");
    assert!(!exported.contains(|c: char| c.is_control() && c != '\n'), "{exported}");
    new.applied(&exported, &[]);
    assert_eq!(new.export(), exported);
    assert_eq!(contents(&new.client).await, contents(&old.client).await);
    assert_eq!(old.applied(&exported, &[]), "nothing to change\n");

    old.client.queue("dead").delete().await.unwrap();
    let exported = old.export();
    new.applied(&exported, &["--prune"]);
    assert_eq!(new.export(), exported, "the deleted dead-letter queue is in the file");
}

#[tokio::test]
async fn amazons_clients_see_what_the_file_says() {
    let site = Site::open().await;
    let page = include_str!("../../../../../docs/guide/definitions.md");
    for (_, text) in crate::docs::toml_files(page).filter(|(name, _)| *name != "users.toml") {
        site.applied(text, &[]);
    }
    let attributes = |queue: &str| {
        let input = json!({"QueueUrl": queue, "AttributeNames": ["All"]});
        sqs(&site.http, "GetQueueAttributes", input)["Attributes"].clone()
    };
    let (orders, payments) = (attributes("orders"), attributes("payments.fifo"));
    assert_eq!(orders["VisibilityTimeout"], "120");
    assert_eq!(orders["MessageRetentionPeriod"], "1209600");
    assert_contains(
        orders["RedrivePolicy"].as_str().unwrap(),
        r#"orders-dead","maxReceiveCount":5"#,
    );
    assert_eq!([&payments["FifoQueue"], &payments["ContentBasedDeduplication"]], ["true"; 2]);
    let invoices = site.client.queue("invoices").describe().await.unwrap().settings.retention;
    assert_eq!(
        (invoices.dead_letter.unwrap().as_str(), invoices.max_deliveries),
        ("invoices-dead", Some(3))
    );
    // An application that creates its queues itself finds them as it wants them.
    let same = json!({"QueueName": "orders", "Attributes": {"VisibilityTimeout": "120"}});
    sqs(&site.http, "CreateQueue", same);

    site.applied("[[subscriptions]]\ntopic = 'purchases'\nqueue = 'orders-dead'\nsns = {}", &[]);
    for price in ["99", "101"] {
        let (message, value) = (
            format!("Message=costs {price}"),
            format!("MessageAttributes.entry.1.Value.StringValue={price}"),
        );
        let topic = "TopicArn=arn:aws:sns:us-east-1:000000000000:purchases";
        let (name, kind) = (
            "MessageAttributes.entry.1.Name=price",
            "MessageAttributes.entry.1.Value.DataType=Number",
        );
        sns(&site.http, "Publish", &[topic, &message, name, kind, &value]);
    }
    let first_body = |queue: &str| {
        let answer =
            sqs(&site.http, "ReceiveMessage", json!({"QueueUrl": queue, "WaitTimeSeconds": 20}));
        answer["Messages"][0]["Body"].as_str().unwrap().to_owned()
    };
    assert_eq!(first_body("invoices"), "costs 101");
    assert_contains(&first_body("orders-dead"), r#""Message":"costs 99""#);
}
