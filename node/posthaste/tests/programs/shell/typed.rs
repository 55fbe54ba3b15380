//! Durations, sizes, dates and addresses, as people type them.

use super::{run, sh};
use crate::fake_cluster::FakeCluster;
use crate::support::{self, assert_contains, stdout_of_success};
use client::SeekTo;
use node::cli::schedule_forms::parse_date;
use node::cli::topic_forms::parse_seek;
use node::definitions::Definitions;
use node::settings::{Size, Span};
use std::time::Duration;

#[test]
fn durations_take_fractions_spaces_and_long_units() {
    let seconds = |text: &str| text.parse::<Span>().map(|it| Duration::from(it).as_secs_f64());
    for text in ["1.5h", "1h 30m", "30m1h", "90 minutes", "5400sec", " 90min "] {
        assert_eq!(seconds(text), Ok(5_400.0), "{text}");
    }
    assert_eq!(["1.5d", "1w", "0.25s"].map(seconds), [Ok(129_600.0), Ok(604_800.0), Ok(0.25)]);
    for text in ["0", "90", "1M", "1 30m", "1,5h", "1ns", "-1s", "600000y"] {
        assert_contains(&seconds(text).unwrap_err(), "is not a duration");
    }
}

#[test]
fn sizes_take_fractions_and_the_units_of_kubernetes() {
    let bytes = |text: &str| text.parse::<Size>().map(|it| it.0);
    for text in ["1.5G", "1.5Gi", "1536Mi", "1.5 GiB", "1536m", "1572864Ki", "1610612736"] {
        assert_eq!(bytes(text), Ok(3 << 29), "{text}");
    }
    assert_eq!(["1.1GB", "0.1k", "0"].map(bytes), [Ok(1_100_000_000), Ok(102), Ok(0)]);
    for text in ["65.536", "1.5B", "1,5G", "1.2.3G", "0.0001k", "G", ".G", "-1k", "16777216T"] {
        assert_contains(&bytes(text).unwrap_err(), "is not a size");
    }
}

#[test]
fn a_date_is_a_day_in_utc_or_a_time_with_its_offset() {
    let midnight = 1_799_107_200_000;
    for text in [
        "2027-01-05",
        "2027-01-05T00:00:00Z",
        "2027-01-05t00:00z",
        "2027-01-05T01:00:00+0100",
        "2027-01-05 01:00:00 +0100",
        "2027-01-04 19:00:00-05",
        "2027-01-05 00:00:00 UTC",
    ] {
        assert_eq!(parse_date(text), Ok(midnight), "{text}");
        assert_eq!(parse_seek(text), Ok(SeekTo::UnixMillis(midnight)), "{text}");
    }
    assert_eq!(parse_date("2027-01-05T00:00:00.0001Z"), Ok(midnight + 1));
    assert_eq!(parse_date("9999-12-31T23:59:59Z"), Ok(253_402_300_799_000));
    assert_eq!(parse_date("1969-12-31"), Ok(0));
    for text in ["2027-01-05T09:00:00", "2027-01-05[Europe/Berlin]"] {
        assert_contains(&parse_date(text).unwrap_err(), "it has no offset from UTC");
    }
    for text in ["01/05/2027", "2027-02-30", "1799107200"] {
        assert_contains(&parse_date(text).unwrap_err(), "write it like 2027-01-31 (midnight UTC)");
    }
}

#[test]
fn definitions_take_the_same_values_and_stay_empty_with_a_byte_order_mark() {
    let read = |age: &str, size: &str| {
        let file = format!("\u{feff}[queues.q]\nmax_age = '{age}'\nmax_bytes = '{size}'");
        Definitions::parse(file.as_bytes()).unwrap().to_string()
    };
    assert_eq!(read("1.5h", "1Gi"), read("90m", "1GiB"));
    assert!(Definitions::parse("\u{feff}\r\n".as_bytes()).is_err());
}

#[tokio::test]
async fn commas_and_spaces_separate_the_nodes_in_a_flag_and_in_a_variable() {
    let cluster = FakeCluster::start().await;
    for separator in [" ", ", ", "\n"] {
        let list = [&cluster.addresses[..], &cluster.addresses[..1]].concat().join(separator);
        run(&cluster, &format!("posthaste send q flag --nodes '{list}'")).await.expect_code(0);
        sh(&[list], "posthaste send q variable").await.expect_code(0);
    }
    assert_eq!(cluster.shared_state().bodies("q").len(), 6);
}

#[test]
fn commas_and_spaces_separate_the_members() {
    let home = tempfile::tempdir().unwrap();
    let lists = ["1=127.0.0.1:1, 2=127.0.0.1:2,", "1=127.0.0.1:1 2=127.0.0.1:2"];
    for (number, list) in lists.into_iter().enumerate() {
        let data = home.path().join(number.to_string());
        let common = ["--data", data.to_str().unwrap(), "--node", "2", "--member", list];
        for command in [&["start", "--check", "--cluster", "c"][..], &["init", "--cluster", "new"]]
        {
            stdout_of_success(&support::run(&[command, &common].concat()));
        }
    }
}
