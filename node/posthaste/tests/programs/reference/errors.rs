//! Generates the reference page of errors from the exit codes in `--help` and from the error enums.

use super::help::{CLIENT, Help};
use super::{source, table};

/// The variants of an enum, each with its documentation.
fn variants(path: &str, name: &str) -> Vec<[String; 2]> {
    let code = source(path);
    let (_, rest) = code.split_once(&format!("enum {name} {{\n")).unwrap();
    let (mut found, mut said) = (Vec::new(), Vec::new());
    for line in
        rest.lines().take_while(|line| *line != "}").filter_map(|it| it.strip_prefix("    "))
    {
        if let Some(words) = line.strip_prefix("/// ") {
            said.push(words);
        } else if line.starts_with(char::is_uppercase) {
            let variant = line.split(|c: char| !c.is_alphanumeric()).next().unwrap();
            found.push([format!("`{variant}`"), strip_doc_links(&said.join(" "))]);
            said.clear();
        }
    }
    found
}

/// The text without rustdoc's links.
fn strip_doc_links(text: &str) -> String {
    let mut parts = text.split("](");
    let first = parts.next().unwrap_or_default().to_owned();
    let text = parts.fold(first, |all, part| all + part.split_once(')').map_or(part, |it| it.1));
    text.replace(['[', ']'], "")
}

pub(super) fn page() -> String {
    let mut page = "# Errors\n\n\
        Every error of a call has a stable code, which says whether the call took effect and whether a retry can help. Match on\n\
        the code, because the wording of a message may change.\n\n\
        ## Error codes\n\n\
        In Rust, `error.kind()` returns an `ErrorKind`, with the methods `code`, `effect` and `is_retryable`. An [HTTP error](../guide/http.md#errors)\n\
        and an error of `posthaste --json` have the fields `code`, `effect` and `retryable`, and the message in `error`. If the effect\n\
        is `unknown`, retry only an [idempotent call](../guide/retries.md). Later releases may add codes.\n"
        .to_owned();
    let kinds = client::ErrorKind::ALL.iter().map(|(kind, meaning)| {
        let retry = if kind.is_retryable() { "yes" } else { "no" };
        [&format!("`{kind}`"), kind.effect().name(), retry, meaning].map(str::to_owned)
    });
    page += &table(["code", "effect", "retryable", "meaning"], kinds);
    page += "\n## Exit codes\n\n\
        `posthasted` exits with 0 on success or after a graceful shutdown, with 2 for invalid usage, and with 1 if it could not\n\
        start or its disk failed. Its last line then suggests a fix. `posthaste` uses these exit codes:\n";
    page += &table(["code", "meaning"], Help::of(CLIENT, &[]).items("Exit codes").cloned());
    page += "\n## The Rust library\n\n[The guide](../guide/rust.md#errors-and-retries) explains when to retry.\n";
    for (name, path) in [
        ("CallError", "client/src/error.rs"),
        ("Rejected", "client/src/error.rs"),
        ("Unknown", "client/src/error.rs"),
        ("Invalid", "engine/queues/src/protocol/invalid.rs"),
        ("QueueError", "client/src/error/queue.rs"),
        ("WorkError", "client/src/worker/error.rs"),
        ("Refusal", "engine/queues/src/protocol/outcome.rs"),
    ] {
        page += &format!("\n### {name}\n{}", table(["variant", "meaning"], variants(path, name)));
    }
    let names = variants("node/gateway/src/aws/error.rs", "Kind").into_iter();
    let names: String = names.map(|[name, _]| format!("- {name}\n")).collect();
    page + "\n## SQS\n\nThe errors of SQS and SNS have the names that Amazon gives them:\n\n"
        + &names
}
