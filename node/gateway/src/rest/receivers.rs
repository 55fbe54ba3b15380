//! The route that lists a queue's receivers, as the leader knows them.

use super::answer::{Answer, ok};
use super::call::Call;
use serde_json::{Value, json};

pub(super) async fn list(call: Call<'_>) -> Answer {
    let found = call.caller.client.admin().receivers(call.queue.name()).await?;
    let receivers = found.listed.iter().map(|(client, it)| {
        json!({
            "user": client.user,
            "address": client.address,
            "waiting": it.waiting,
            "leased": it.leased,
            "first_expiry_millis": it.first_expiry.map(|until| call.caller.utc_millis(until)),
        })
    });
    ok(&json!({
        "receivers": Value::from_iter(receivers),
        "total": found.total,
        "leased_by_unknown": found.leased_by_unknown,
    }))
}
