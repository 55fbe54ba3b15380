//! Runs the program against real Posthaste servers: those of the variable `POSTHASTED`, or else of `PATH`.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::path::Path;
use std::process::Command;

/// The standard output after a success, and the standard error otherwise.
fn run(directory: &Path, words: &str, more: &[&str]) -> Result<String, String> {
    let mut command = Command::new(env!("CARGO_BIN_EXE_peerbench"));
    let output = command.current_dir(directory).args(words.split(' ')).args(more).output().unwrap();
    let [out, err] = [output.stdout, output.stderr].map(|it| String::from_utf8(it).unwrap());
    if output.status.success() { Ok(out) } else { Err(err) }
}

#[test]
fn each_load_gives_a_sample_and_leaves_no_data() {
    let (directory, mut samples) = (tempfile::tempdir().unwrap(), String::new());
    let system = format!(
        "--systems=posthaste={}",
        std::env::var("POSTHASTED").unwrap_or("posthasted".into())
    );
    for (load, metric) in [
        ("send --shapes 2x4", "messages_per_s"),
        ("receive --messages 1000", "messages_per_s"),
        ("delivery --rates 100 --consumers 2 --for 1s", "messages_per_s"),
        ("delivery --rates 50 --for 1s", "wakeup_latency_max_ms"),
        ("sustained --for 1s", "commits"),
        ("failover", "gap_ms"),
        ("recovery --messages 1000", "catch_up_s"),
    ] {
        let line = run(directory.path(), load, &["--passes=1", &system]).unwrap();
        let sample: serde_json::Value = serde_json::from_str(&line).unwrap();
        assert!(sample["metrics"][metric].as_f64().unwrap() > 0.0, "{line}");
        assert_eq!(directory.path().read_dir().unwrap().count(), 0);
        samples += &line;
    }
    std::fs::write(directory.path().join("samples"), samples).unwrap();
    assert!(
        run(directory.path(), "table samples", &[]).unwrap().contains("| offered_per_s | 100 |")
    );
    assert!(run(directory.path(), "plot samples", &[]).unwrap().contains("<circle"));
}

#[test]
fn the_floor_includes_the_bandwidth_and_leaves_no_data() {
    let directory = tempfile::tempdir().unwrap();
    let samples = run(directory.path(), "floor --passes=1", &[]).unwrap();
    assert!(samples.contains("megabytes_per_s") && samples.contains("latency_p50_ms"), "{samples}");
    assert_eq!(directory.path().read_dir().unwrap().count(), 0);
}

#[test]
fn bad_input_is_refused_with_its_reason() {
    let directory = tempfile::tempdir().unwrap();
    for (words, reason) in [
        ("send --shapes 0x1", "as in 16x64"),
        ("send --systems nats=./missing", "add its server to PATH"),
        ("failover --systems valkey", "elects no leader"),
        ("recovery --systems nats", "give --systems posthaste"),
        ("floor --dir missing", "cannot write to --dir"),
        ("table /dev/null", "has no samples"),
    ] {
        let error = run(directory.path(), words, &[]).unwrap_err();
        assert!(error.contains(reason), "{words}: {error}");
    }
}
