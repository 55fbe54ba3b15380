//! Checks that the generated pages of docs/reference match the code. `UPDATE_REFERENCE=1` regenerates them.

mod errors;
mod help;
mod limits;
mod queue_settings;
mod routes;

use crate::support::{Cluster, free_addresses};
use client::NewMessage;
use std::io::{Read, Write};
use std::path::{Path, PathBuf};

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

fn source(path: &str) -> String {
    std::fs::read_to_string(root().join(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// Formats a Markdown table, preceded by an empty line.
fn table<const N: usize>(heads: [&str; N], rows: impl IntoIterator<Item = [String; N]>) -> String {
    let line = |cells: [String; N]| {
        format!("| {} |\n", cells.map(|cell| cell.replace('|', "\\|")).join(" | "))
    };
    let rows: String = rows.into_iter().map(line).collect();
    assert!(!rows.is_empty(), "nothing was found for {heads:?}");
    format!("\n{}|{}\n{rows}", line(heads.map(str::to_owned)), "---|".repeat(N))
}

fn check(page: &str, text: &str) {
    let path = format!("docs/reference/{page}.md");
    let text = format!("<!-- Generated from the code; see ../CONTRIBUTING.md. -->\n\n{text}");
    if std::env::var_os("UPDATE_REFERENCE").is_some() {
        std::fs::write(root().join(&path), &text).unwrap();
    }
    let written = source(&path);
    let first = text.lines().zip(written.lines()).find(|(code, page)| code != page);
    assert!(
        text == written,
        "{path} is outdated, at {first:?}; run this test with UPDATE_REFERENCE=1"
    );
}

#[test]
fn the_page_of_queue_settings_is_current() {
    check("queue-settings", &queue_settings::page());
}

#[test]
fn the_page_of_settings_is_current() {
    check("settings", &help::settings());
}

#[test]
fn the_page_of_commands_is_current() {
    check("commands", &help::commands());
}

#[test]
fn the_page_of_routes_is_current() {
    check("routes", &routes::page());
}

#[test]
fn the_page_of_limits_is_current() {
    check("limits", &limits::page());
}

#[test]
fn the_page_of_errors_is_current() {
    check("errors", &errors::page());
}

/// A node omits metrics that have no value yet, so the full list is read from the source code.
#[tokio::test]
async fn the_page_of_metrics_is_current_and_has_all_that_a_node_shows() {
    let code = ["sample", "queues"].map(|it| source(&format!("node/server/src/metrics/{it}.rs")));
    let code = code.concat();
    let rows = code.split("(\"posthaste_").skip(1).map(|row| {
        let texts: Vec<&str> = row.split('"').collect();
        [format!("`posthaste_{}`", texts[0]), texts[2].to_owned()]
    });
    let mut rows = Vec::from_iter(rows);
    rows.sort();
    let page = "# Metrics\n\n\
        A node that was started with `--metrics` shows these at `/metrics`, and leaves out those whose values it does not know.\n\
        Names that end in `_total` are counters, those in `_duration_seconds` are histograms, and all others are gauges. Those of a\n\
        queue have the label `queue`, those of a topic `topic`, those of a pool `pool`, slow commits `cause`, and refused connections `reason`.\n\
        [Monitoring](../guide/monitoring.md) has the alerts and the dashboard.\n"
        .to_owned()
        + &table(["metric", "meaning"], rows);
    check("metrics", &page);

    let address = free_addresses(1).remove(0);
    let (_cluster, client) = Cluster::with_client(1, &["--metrics", &address]).await;
    client.queue("q").send(NewMessage::default(), Default::default()).await.unwrap();
    let (mut stream, mut shown) = (std::net::TcpStream::connect(address).unwrap(), String::new());
    stream.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").unwrap();
    stream.read_to_string(&mut shown).unwrap();
    let names = shown.lines().filter(|line| line.starts_with("posthaste_"));
    let names = Vec::from_iter(names.filter_map(|line| line.split([' ', '{']).next()));
    assert!(names.contains(&"posthaste_queue_sent_total"), "{shown}");
    for name in names {
        let of_histogram = ["_bucket", "_sum", "_count"].map(|part| name.strip_suffix(part));
        let name = of_histogram.into_iter().flatten().next().unwrap_or(name);
        assert!(page.contains(&format!("`{name}`")), "{name}");
    }
}
