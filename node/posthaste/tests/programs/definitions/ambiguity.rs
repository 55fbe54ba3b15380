//! Conditions, patterns and cron expressions that mean something else in other systems.

use super::Site;
use crate::secured::curl;
use crate::support::{
    assert_contains, parse_json_lines, stderr_of, stderr_of_failure, stdout_of_success,
};
use client::ambiguity::{check_cron, unambiguous_cron};
use client::{Condition, Hlc, ScheduleSettings, SubscriptionSettings};
use node::definitions::Definitions;
use queues::{Action, Operation, ScheduleAction};
use serde_json::json;

/// As release 0.1.3 exports it.
const OLD_FILE: &str = r#"
[[subscriptions]]
topic = "t"
queue = "q"
match = "eu.>"
where = ["price>100"]

[[schedules]]
name = "s"
queue = "q"
cron = "0 3 */2 * MON"
"#;

fn ticks(cron: &str) -> Vec<Hlc> {
    let ticks = ScheduleSettings::new(cron).ticks_after(Hlc::from_millis(1_800_000_000_000));
    ticks.unwrap().take(40).collect()
}

/// What a message has between backticks.
fn quoted_parts(text: &str) -> Vec<&str> {
    text.split('`').skip(1).step_by(2).collect()
}

#[tokio::test]
async fn an_ambiguous_cron_expression_is_refused_with_a_spelling_of_each_meaning() {
    let site = Site::open().await;
    let url = format!("http://{}/queues/q/schedules/s", site.http);
    let add = |cron| site.run(&["schedule", "add", "s", "--queue=q", "--replace", "--cron", cron]);
    for (cron, spellings) in [
        ("0 3 */2 * MON", &["0 3 1-31/2 * MON", "0 3 */2 * +MON"][..]),
        ("0 0 1-7 * */7", &["0 0 1-7 * SUN-SAT/7", "0 0 1-7 * +SUN-SAT/7"]),
        ("0 0 12 ? * 2", &["0 0 12 ? * TUE", "0 0 12 ? * MON"]),
        ("0 12 * * 6#3", &["0 12 * * SAT#3", "0 12 * * FRI#3"]),
        ("0 0 12 ? * 6L", &["0 0 12 ? * SATL", "0 0 12 ? * FRIL"]),
        ("*/5 * * * * 0", &["*/5 * * * * SUN", "0 */5 * * * *"]),
    ] {
        let file = format!("[[schedules]]\nname = 's'\nqueue = 'q'\ncron = '{cron}'");
        let rust = site.client.queue("q").schedule("s").set(ScheduleSettings::new(cron)).await;
        let refusal = rust.unwrap_err().to_string();
        assert_eq!(quoted_parts(&refusal), spellings);
        let advice = &refusal[refusal.find("write").unwrap()..];
        assert_contains(&stderr_of_failure(1, &add(cron)), advice);
        assert_contains(&stderr_of_failure(1, &site.apply(&file, &["--dry-run"])), advice);
        let http = curl(&["-X", "PUT", "--data", &json!({"cron": cron}).to_string(), &url]);
        assert!(http.contains(advice) && http.ends_with(" 400"), "{http}");
        spellings.iter().for_each(|it| drop(stdout_of_success(&add(it))));
    }
    for cron in
        ["0 3 */2 * *", "0 9 1 * 1-5", "*/10 * * * * *", "0 30 9 * * 1", "0 0 9 ? * 0-3", "@daily"]
    {
        assert_eq!(check_cron(cron), Ok(()));
    }
}

#[test]
fn the_unambiguous_spelling_has_the_same_ticks() {
    let weekdays = "0 1 7 07 1-5 0-7 0-0 1-7 5-7 1,3,7 */2 */7 2/2 7/2 1-5/2 +1 +*/3 5L 7l 7#2 mon-5 sun-7 fri#3";
    let mut respelt = 0;
    for start in
        ["0 3 *", "0 3 ?", "0 3 */2", "0 3 1-7", "0 3 L", "0 0 3 ?", "0 0 3 *", "0 0 3 */5"]
    {
        for weekday in weekdays.split(' ') {
            let cron = format!("{start} * {weekday}");
            if check_cron(&cron).is_err() {
                let spelling = unambiguous_cron(&cron);
                assert_eq!(check_cron(&spelling), Ok(()), "{cron}");
                assert_eq!(ticks(&spelling), ticks(&cron), "{cron} as {spelling}");
                respelt += 1;
            }
        }
    }
    assert!(respelt > 60, "{respelt}");
}

#[tokio::test]
async fn an_ambiguous_condition_or_pattern_is_refused_and_each_advised_spelling_matches() {
    let site = Site::open().await;
    // What is typed, and a message that each of the two advised spellings matches.
    for (number, (flag, typed, advised_flag, headers)) in [
        ("where", "price>100", "filter", ["price=101", "price>100=x"]),
        ("where", "price <= 1.5", "filter", ["price=1", "price <= 1.5"]),
        ("where", "kind==paid", "where", ["kind=paid", "kind==paid"]),
        ("where", "kind = paid", "where", ["kind=paid", "kind = paid"]),
        ("where", "kind='paid'", "where", ["kind=paid", "kind='paid'"]),
        ("where", "kind=pa*", "where", ["kind=paid", "kind=pa*"]),
        ("match", "eu.>", "match", ["posthaste:subject=eu.de.b", "posthaste:subject=eu.>"]),
        ("match", "eu.+", "match", ["posthaste:subject=eu.de", "posthaste:subject=eu.+"]),
    ]
    .into_iter()
    .enumerate()
    {
        let refused = site.run(&["subscribe", "q", "t", &format!("--{flag}={typed}")]);
        assert!(!refused.status.success(), "{typed}");
        let refusal = stderr_of(&refused);
        let advice = refusal[refusal.find("write").unwrap()..].lines().next().unwrap();

        let file =
            format!("[[subscriptions]]\ntopic = 't'\nqueue = 'q'\n{flag} = {}", json!(typed));
        assert_contains(&stderr_of_failure(1, &site.apply(&file, &["--dry-run"])), advice);
        let body = json!({"queue": "q", flag: if flag == "where" { json!([typed]) } else { json!(typed) }});
        let http = curl(&[
            "--data",
            &body.to_string(),
            &format!("http://{}/topics/t/subscriptions", site.http),
        ]);
        assert!(http.contains("ambiguous") && http.ends_with(" 400"), "{http}");

        for (at, (flag, spelling)) in
            [advised_flag, flag].into_iter().zip(quoted_parts(advice)).enumerate()
        {
            let topic = format!("t{number}-{at}");
            stdout_of_success(&site.run(&[
                "subscribe",
                "q",
                &topic,
                &format!("--{flag}={spelling}"),
            ]));
            let copies = |header| {
                let published = site.run(&["publish", &topic, "x", "--json", "--header", header]);
                parse_json_lines(&stdout_of_success(&published))[0]["copies"].clone()
            };
            assert_eq!([copies(headers[at]), copies("other=x")], [1, 0], "{spelling}");
        }
    }
    let settings = SubscriptionSettings::to_queue("q").matching("eu.>");
    assert_contains(
        &site.client.topic("t").subscribe(settings).await.unwrap_err().to_string(),
        "NATS",
    );
}

#[tokio::test]
async fn stored_ones_keep_their_meaning_and_survive_a_start_and_an_export() {
    let mut site = Site::open().await;
    let settings = SubscriptionSettings::to_queue("q").matching(r"eu.\>");
    let settings = settings.when(Condition::Present("price>100".into()));
    let id = site.client.topic("t").subscribe(settings).await.unwrap().id;
    // As an older client stores it.
    let action = ScheduleAction::Set(ScheduleSettings::new("0 3 */2 * MON").into());
    let mut command = Vec::new();
    Operation::new("q", Action::Schedule { name: "s".into(), action }).encode_into(&mut command);
    let _reply = site.client.typed_command(command.into()).await;

    let findings = site.ran("doctor");
    for spelling in ["`eu.*.#`", r#"`{"price":[{"numeric":[">",100]}]}`"#, "`0 3 */2 * +MON`"] {
        assert_contains(&findings, spelling);
    }
    let topic = site.client.topic("t");
    topic.change(id, topic.subscription(id).await.unwrap().settings).await.unwrap();
    // Clusters know an applied file by a hash of this text.
    assert_contains(&Definitions::parse(OLD_FILE.as_bytes()).unwrap().to_string(), OLD_FILE);
    site.restart_with(OLD_FILE, "definitions applied");
    assert_contains(&site.applied(OLD_FILE, &[]), "nothing to change");

    let (export, copy) = (site.export(), Site::open().await);
    for site in [&copy, &site] {
        site.applied(&export, &[]);
        assert_eq!(site.export(), export);
        let published = site.ran("publish t x --subject eu.> --header price>100=x");
        assert_contains(&published, "1 copy");
    }
    let stored = copy.client.queue("q").schedule("s").describe().await.unwrap().settings.cron;
    assert_eq!(ticks(&stored), ticks("0 3 */2 * MON"));
}
