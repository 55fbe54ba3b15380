//! Sending from pipes and files.

use super::run;
use crate::fake_cluster::{FakeCluster, LeaderBehavior};
use crate::support::assert_contains;

#[tokio::test]
async fn piped_input_is_sent_as_one_message_without_its_trailing_newline() {
    let cluster = FakeCluster::start().await;
    for line in [
        "echo hello | posthaste send q",
        r"printf 'two\nlines\n' | posthaste send q",
        "posthaste send q",
        "posthaste send q given",
    ] {
        let sent = run(&cluster, line).await;
        assert_eq!(sent.code, Some(0), "{line}: {}", sent.err);
    }
    assert_eq!(cluster.shared_state().bodies("q"), ["hello", "two\nlines", "", "given"]);
}

#[tokio::test]
async fn a_file_is_one_message_and_comes_out_as_it_went_in() {
    let cluster = FakeCluster::start().await;
    let home = tempfile::tempdir().unwrap();
    let line = format!(
        r#"cd {} && printf '{{\n "a": 1\r\n}}\n\000\377' > in &&
        posthaste send q --file in --json > receipt && posthaste send q --file - < in > /dev/null &&
        posthaste get q $(sed 's/.*"id":"\([^"]*\)".*/\1/' receipt) --raw | cmp - in &&
        posthaste receive q --ack --raw | cmp - in && posthaste receive q --take --raw | cmp - in"#,
        home.path().display()
    );
    run(&cluster, &line).await.expect_code(0);

    let missing = run(&cluster, "posthaste send q --file /no/such/file").await.expect_code(6);
    assert_contains(&missing.err, "cannot read /no/such/file");
}

#[tokio::test]
async fn windows_line_endings_are_accepted_and_utf_16_is_refused_by_name() {
    let cluster = FakeCluster::start().await;
    run(&cluster, r"printf '\357\273\277one\r\ntwo\r\n' | posthaste send q -").await.expect_code(0);
    let refused =
        run(&cluster, r"printf '\377\376o\000\n\000' | posthaste send q -").await.expect_code(6);
    assert_contains(&refused.err, "UTF-16");
    assert_eq!(cluster.shared_state().bodies("q"), ["one", "two"]);
}

#[tokio::test]
async fn blank_lines_at_the_end_are_no_messages() {
    let cluster = FakeCluster::start().await;
    for text in [r"a\n\nb\n\n", r"c\r\n\r\n\r\n", r"\n"] {
        run(&cluster, &format!("printf '{text}' | posthaste send q -")).await.expect_code(0);
    }
    assert_eq!(cluster.shared_state().bodies("q"), ["a", "", "b", "c"]);
}

#[tokio::test]
async fn a_line_that_is_refused_is_named_and_all_others_are_stored_with_their_receipts() {
    let cluster = FakeCluster::start().await;
    let lines = "(echo 1; head -c 2000000 /dev/zero | tr '\\0' x; echo; echo 3; echo 4)";
    let sent = run(&cluster, &format!("{lines} | posthaste send q -")).await.expect_code(7);
    assert_eq!(cluster.shared_state().bodies("q"), ["1", "3", "4"]);
    assert_eq!(sent.out.lines().count(), 3, "{}", sent.out);
    assert_contains(&sent.err, "line 2: rejected");
    assert_contains(&sent.err, "3 of 4 lines are stored, all but line 2");

    let sent = run(&cluster, &format!("{lines} | posthaste send q - --json")).await;
    let told: Vec<serde_json::Value> =
        sent.err.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert_eq!((&told[0]["line"], &told[0]["exit_code"]), (&2.into(), &1.into()));
    assert_eq!(told[1]["exit_code"], 7);
}

#[tokio::test]
async fn all_lines_are_sent_though_nobody_reads_the_receipts() {
    let cluster = FakeCluster::start().await;
    let sent = run(&cluster, "seq 1 3000 | posthaste send q - | head -n 1").await;
    assert_eq!(sent.out.lines().count(), 1, "{}", sent.err);
    assert_eq!(cluster.shared_state().bodies("q").len(), 3_000);

    let sent = run(&cluster, "seq 1 5 | posthaste send full - > /dev/full").await;
    assert_eq!(sent.code, Some(6), "the receipts are lost, and that is said: {}", sent.err);
    assert_eq!(cluster.shared_state().bodies("full").len(), 5);
}

#[tokio::test]
async fn a_send_with_an_unknown_outcome_can_be_retried_with_the_printed_id() {
    let cluster = FakeCluster::start().await;
    cluster.shared_state().mood = LeaderBehavior::AppliesAndHangsUp;
    let unknown = run(&cluster, "posthaste send q boots --timeout 500ms").await.expect_code(3);
    let id = unknown.err.split("--id ").nth(1).unwrap().split(',').next().unwrap();
    cluster.shared_state().mood = LeaderBehavior::Serves;
    let again = run(&cluster, &format!("posthaste send q boots --id {id}")).await;
    assert!(again.out.contains("sent before"), "{}{}", again.out, again.err);
    assert_eq!(cluster.shared_state().bodies("q"), ["boots"]);

    cluster.shared_state().mood = LeaderBehavior::AppliesAndHangsUp;
    let unknown =
        run(&cluster, "seq 1 3 | posthaste send lines - --timeout 500ms").await.expect_code(3);
    assert!(unknown.err.contains("line 1: ") && unknown.err.contains("--id "), "{}", unknown.err);
}

#[tokio::test]
async fn only_piped_text_loses_its_last_line_ending() {
    let cluster = FakeCluster::start().await;
    let home = tempfile::tempdir().unwrap();
    for (bytes, send) in [
        (r"\377\330\r\n", "cat in | posthaste send q"),
        (r"\010\n", "cat in | posthaste send q"),
        (r"\377\n", "posthaste send q < in"),
        (r"text\n", "posthaste send q < in"),
    ] {
        let line = format!(
            "cd {} && printf '{bytes}' > in && {send} && posthaste receive q --take --raw | cmp - in",
            home.path().display()
        );
        run(&cluster, &line).await.expect_code(0);
    }
}

#[tokio::test]
async fn a_line_without_end_is_an_error_after_16_mib() {
    let cluster = FakeCluster::start().await;
    let line = r"(echo first; tr '\0' x < /dev/zero) | timeout 60 posthaste send q -";
    assert_contains(
        &run(&cluster, line).await.expect_code(7).err,
        "line 2: it has no end within 16MiB",
    );
    assert_eq!(cluster.shared_state().bodies("q"), ["first"]);
}
