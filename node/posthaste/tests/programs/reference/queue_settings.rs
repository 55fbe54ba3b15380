//! Generates the reference page of queue and topic settings from their tables.

use super::table;
use client::{QueueSettings, TopicSettings};
use node::cli::setting_table::SettingTable;

fn rows<S: SettingTable>() -> String {
    let rows = S::SETTINGS.iter().map(|it| {
        let kind = (it.field)(&mut S::default()).value_name().to_lowercase();
        [format!("`{}`", it.name), kind, format!("`{}`", it.json_name), it.help.to_owned()]
    });
    table(["name", "value", "field in JSON output", "effect"], rows)
}

pub(super) fn page() -> String {
    format!(
        "# Queue and topic settings\n\n\
        A setting has the same name as a flag (`--max-age 48h`), in a [definitions file](../guide/definitions.md) (`max_age = \"48h\"`)\n\
        and in an [HTTP](../guide/http.md) request (`{{\"max_age\": \"48h\"}}`). JSON output has durations in milliseconds and sizes in\n\
        bytes, and HTTP requests accept that form too.\n\n\
        All settings are unset by default. `posthaste queue change`, `posthaste topic change` and HTTP `PATCH` change the given\n\
        settings and keep the others. To remove one, use `--unset max-age`, or in JSON `null` (`false` for a boolean).\n\n\
        ## Queues\n{}\n\
        A queue also has `tags`, and a [delivery order](../guide/time.md#ordering-by-send-time), which `order` and `window` set.\n\n\
        ## Topics\n{}\n\
        A topic also has `tags`, and can [`isolate`](../guide/topics.md#slow-or-missing-subscribers) its subscribers.\n",
        rows::<QueueSettings>(),
        rows::<TopicSettings>()
    )
}
