//! `posthaste map`: shows the keys, locks and leases of a replicated map, whatever its types, and revokes a lease.

mod json;
mod remote;

use super::output::{Printer, format_brief_time};
use super::{Failure, Outcome};
use clap::{Args, Subcommand};
use client::{Client, Micros};
use engine::hlc::Hlc;
use node::settings::Span;
use remote::RemoteMap;
use serde_json::{Value, json};
use std::num::NonZeroUsize;

#[derive(Subcommand, Debug)]
pub(super) enum MapCommand {
    /// List the entries in the order of their keys
    List {
        #[command(flatten)]
        keys: Prefix,
        /// Maximum number of entries
        #[arg(long, default_value = "1000")]
        max: NonZeroUsize,
    },
    /// Print the value of a key as JSON
    Get(Key),
    /// Print every change, until interrupted
    Watch {
        #[command(flatten)]
        keys: Prefix,
        /// Begin after this revision [default: the current one]
        #[arg(long, value_name = "REVISION")]
        after: Option<u64>,
        /// Exit after this many changes
        #[arg(long)]
        max: Option<NonZeroUsize>,
    },
    /// List each lock's holder, and then its waiters in order
    Locks(Prefix),
    /// List all leases, including those of locks
    Leases(Prefix),
    /// End a lease and remove its keys; a lock passes to its next waiter
    Revoke {
        #[command(flatten)]
        key: Key,
        /// Number of the lease, as `locks` and `leases` show it
        lease: u64,
    },
}

#[derive(Args, Debug)]
pub(super) struct Prefix {
    /// Only the keys that begin with this; they have to be strings
    prefix: Option<String>,
}

#[derive(Args, Debug)]
#[group(skip)]
pub(super) struct Key {
    /// The key; for a lease, its name
    #[arg(allow_negative_numbers = true)]
    key: String,
    /// The key is JSON, such as 7 or ["eu",7], and not a string
    #[arg(long)]
    json_key: bool,
}

impl Prefix {
    fn bounds(&self) -> [Value; 2] {
        let Some(prefix) = &self.prefix else { return [json!("Unbounded"), json!("Unbounded")] };
        let mut stem = prefix.trim_end_matches(char::MAX).to_owned();
        let next = stem.pop().and_then(|last| (last..=char::MAX).nth(1));
        let end =
            next.map_or(json!("Unbounded"), |next| json!({"Excluded": format!("{stem}{next}")}));
        [json!({"Included": prefix}), end]
    }
}

impl Key {
    fn parse(self) -> Result<Value, Failure> {
        if !self.json_key {
            return Ok(self.key.into());
        }
        serde_json::from_str(&self.key).map_err(|error| {
            Failure::Usage(format!("the key is not JSON: {error}; for a string, omit --json-key"))
        })
    }
}

pub(super) async fn run(client: &Client, command: MapCommand, printer: Printer) -> Outcome {
    let map = &RemoteMap::new(client)?;
    match command {
        MapCommand::List { keys, max } => list(map, &keys, max.get(), printer).await,
        MapCommand::Get(key) => get(map, key.parse()?, printer).await,
        MapCommand::Watch { keys, after, max } => {
            watch(map, &keys, after, max.map_or(usize::MAX, NonZeroUsize::get), printer).await
        }
        MapCommand::Locks(names) => {
            let mut all = leases(map, &names).await?;
            all.retain(|it| it["kind"] != "Plain");
            print_leases(all, "locks", printer)
        }
        MapCommand::Leases(names) => print_leases(leases(map, &names).await?, "leases", printer),
        MapCommand::Revoke { key, lease } => revoke(map, key.parse()?, lease, printer).await,
    }
}

fn items(array: &Value) -> &[Value] {
    array.as_array().map_or(&[], Vec::as_slice)
}

fn entry_json(key: &Value, entry: &Value) -> Value {
    let fields =
        ["value", "revision", "expires_at_millis", "lease"].map(|it| (it, entry[it].clone()));
    [("key", key.clone())].into_iter().chain(fields).collect()
}

fn expiry(item: &Value) -> String {
    item["expires_at_millis"]
        .as_u64()
        .map(|it| format_brief_time(Hlc::from_millis(it)))
        .unwrap_or_default()
}

async fn scan(
    map: &RemoteMap<'_>,
    [start, end]: &[Value; 2],
    max: usize,
) -> Result<Value, Failure> {
    map.query(&json!({"Scan": {"start": start, "end": end, "max": max}}), "Scanned").await
}

async fn list(map: &RemoteMap<'_>, keys: &Prefix, max: usize, printer: Printer) -> Outcome {
    let (mut bounds, mut count) = (keys.bounds(), 0);
    while count < max {
        let page = scan(map, &bounds, max - count).await?;
        let entries = items(&page["entries"]);
        let rows = entries.iter().map(|pair| {
            let it = entry_json(&pair[0], &pair[1]);
            let lease = it["lease"].as_u64().map(|it| it.to_string()).unwrap_or_default();
            let cells = vec![
                it["key"].to_string(),
                it["revision"].to_string(),
                lease,
                expiry(&it),
                it["value"].to_string(),
            ];
            (it, cells)
        });
        printer.table_truncated(&["key", "revision", "lease", "expires", "value"], rows)?;
        count += entries.len();
        match entries.last().filter(|_| page["has_more"] == true) {
            Some(last) => bounds[0] = json!({"Excluded": last[0]}),
            None if count == 0 => return Err(Failure::Nothing("no keys were found".to_owned())),
            None => return Ok(()),
        }
    }
    printer.print_note(
        &json!({"shown": count}),
        &format!("{count} entries are shown; raise --max for more"),
    );
    Ok(())
}

async fn get(map: &RemoteMap<'_>, key: Value, printer: Printer) -> Outcome {
    match map.query(&json!({"Get": {"key": key}}), "Found").await? {
        Value::Null => Err(Failure::Nothing(format!("the map has no key {key}"))),
        entry if printer.is_json() => Ok(printer.print_result(&entry_json(&key, &entry), "")?),
        entry => Ok(Printer::new(true).print_result(&entry["value"], "")?),
    }
}

async fn watch(
    map: &RemoteMap<'_>,
    keys: &Prefix,
    after: Option<u64>,
    mut left: usize,
    printer: Printer,
) -> Outcome {
    let bounds @ [start, end] = &keys.bounds();
    let mut after = match after {
        Some(revision) => revision.into(),
        None => scan(map, bounds, 0).await?["revision"].clone(),
    };
    printer.print_note(
        &json!({"event": "watching", "after": after}),
        &format!("watching after revision {after}"),
    );
    while left > 0 {
        let query = json!({"Changes": {"start": start, "end": end, "after": after}});
        map.wait(&query).await?;
        let page = map.query(&query, "Changes").await?;
        for change in items(&page["changes"]).iter().take(left) {
            let [key, revision, entry] = ["key", "revision", "entry"].map(|it| &change[it]);
            let (record, what) = match entry {
                Value::Null => (
                    json!({"key": key, "revision": revision, "removed": true}),
                    "removed".to_owned(),
                ),
                _ => (entry_json(key, entry), format!("= {}", entry["value"])),
            };
            printer.print_result(&record, &format!("{revision}  {key} {what}"))?;
            left -= 1;
        }
        after = page["revision"].clone();
    }
    Ok(())
}

async fn leases(map: &RemoteMap<'_>, names: &Prefix) -> Result<Vec<Value>, Failure> {
    let ([start, end], mut all, mut next) = (names.bounds(), Vec::new(), Some(0));
    while let Some(from) = next {
        let page = map
            .query(&json!({"Leases": {"start": start, "end": end, "from": from}}), "Leases")
            .await?;
        all.extend_from_slice(items(&page["leases"]));
        next = page["next"].as_u64();
    }
    Ok(all)
}

fn print_leases(mut all: Vec<Value>, what: &str, printer: Printer) -> Outcome {
    if all.is_empty() {
        return Err(Failure::Nothing(format!("no {what} were found")));
    }
    all.sort_by_cached_key(|it| it["id"]["name"].to_string());
    let rows = all.iter().map(|it| {
        let (key, lease) = (&it["id"]["name"], &it["id"]["number"]);
        let kind = it["kind"].as_str().unwrap_or_default().to_lowercase();
        let mut record = json!({"key": key, "lease": lease, "kind": kind});
        for field in ["value", "ttl_millis", "expires_at_millis", "key_count"] {
            record[field] = it[field].clone();
        }
        let ttl = Span(Micros::from_millis(it["ttl_millis"].as_u64().unwrap_or_default()));
        let value = if kind == "plain" { String::new() } else { it["value"].to_string() };
        (
            record,
            vec![
                key.to_string(),
                lease.to_string(),
                kind,
                ttl.to_string(),
                expiry(it),
                it["key_count"].to_string(),
                value,
            ],
        )
    });
    Ok(printer
        .table_truncated(&["key", "lease", "kind", "ttl", "expires", "keys", "value"], rows)?)
}

async fn revoke(map: &RemoteMap<'_>, key: Value, lease: u64, printer: Printer) -> Outcome {
    let command = json!({"RevokeLease": {"name": key, "number": lease}});
    if map.command(&command, "Removed").await? != true {
        return Err(Failure::Nothing(format!(
            "the key {key} has no lease {lease}; see `posthaste map leases`"
        )));
    }
    Ok(printer.print_result(
        &json!({"key": key, "revoked": lease}),
        &format!("{key}: revoked lease {lease}"),
    )?)
}
