//! The route that lists users and their rights, in the fields of `posthaste users --json`.

use super::answer::{Answer, ok};
use super::call::Call;
use engine::access::User;
use engine::access::as_topic_pattern;
use serde_json::{Value, json};

const PAGE_SIZE_MAX: u32 = 100;

pub(super) async fn list(call: Call<'_>) -> Answer {
    let _memory = call.caller.admit_listing().await?;
    let max = call.parameters.number("max", 1..=PAGE_SIZE_MAX)?.unwrap_or(PAGE_SIZE_MAX) as usize;
    let after = call.parameters.text("after").unwrap_or_default();
    let mut users = call.caller.client.admin().users().await?;
    users.retain(|user| user.name.as_str() > after);
    users.sort_unstable_by(|a, b| a.name.cmp(&b.name));
    ok(&json!({
        "next": (users.len() > max).then(|| &users[max - 1].name),
        "users": Value::from_iter(users.iter().take(max).map(user_json)),
    }))
}

fn user_json(User { name, rights, .. }: &User) -> Value {
    let mut value = json!({
        "user": name,
        "observe": rights.observe,
        "administer": rights.administer,
        "certificates": rights.certificates,
        "read_key": rights.read_keys,
        "write_key": rights.write_keys,
    });
    for (on_queues, on_topics, patterns) in [
        ("send", "publish", &rights.send),
        ("receive", "subscribe", &rights.receive),
        ("browse", "browse_topic", &rights.browse),
        ("manage", "manage_topic", &rights.manage),
    ] {
        let patterns = patterns.iter().map(String::as_str);
        value[on_queues] = patterns.clone().filter(|it| as_topic_pattern(it).is_none()).collect();
        value[on_topics] = patterns.filter_map(as_topic_pattern).collect();
    }
    value
}
