//! `[queues.NAME]`: a queue's settings and its order of delivery.

use super::attributes::{self, Attributes, AwsSettings, Tables};
use super::declared;
use super::entries::{Entries, quoted, span};
use super::field::{Field, Parsed};
use client::tasks::marks;
use client::{Invalid, Overflow, QueueInfo, QueueSettings, Refusal};
use engine::limits::QUEUE_LABELS_BYTES_MAX;
use engine::state_machine::StateMachine;
use gateway::sqs;
use queues::{
    Action, ORDER_WINDOW_MILLIS_MAX, ORDERED_NAME_BYTES_MAX, Operation, Queues, Reply,
    reorder_buffer_list_cursor,
};

const OTHER_KEYS: &[&str] = &["order", "window", "tags", "sqs", "attributes"];
const FIFO: &str = "FifoQueue";
const REDRIVE_POLICY: &str = "RedrivePolicy";
/// As in `posthaste queue set`.
const WINDOW_MILLIS_DEFAULT: u64 = 200;

#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(super) struct QueueDefinition {
    pub(super) line: Option<usize>,
    pub(super) settings: QueueSettings,
    /// Whether the file has `paused`. Otherwise an operator's pause stays.
    pub(super) sets_paused: bool,
    /// The window of a queue that delivers in the order of sending.
    pub(super) window_millis: Option<u64>,
    /// The line of the attribute `RedrivePolicy`, whose target SQS checks.
    pub(super) redrive_line: Option<usize>,
}

impl QueueDefinition {
    /// Reads a queue's table. `engine` is an empty state machine, which validates settings.
    pub(super) fn read(table: Field<'_>, engine: &Queues) -> Self {
        let mut queue = Self { line: Some(table.line), ..Self::default() };
        let (name, mut fields) = (table.key, Vec::new());
        if table.ok(check(engine, name, &queue.settings)).is_none() {
            return queue;
        }
        let is_clean = table.is_read_cleanly(|| {
            fields = table.known_fields(&declared::keys::<QueueSettings>(OTHER_KEYS));
            // The engine checks the settings after each key, so that its error gets that line.
            for field in &fields {
                let mut tried = queue.settings.clone();
                let read = read_setting(*field, &mut tried).and_then(|()| {
                    let mut limited = tried.clone();
                    limited.retention.max_deliveries.get_or_insert(1);
                    check(engine, name, &limited)
                });
                if field.ok(read).is_some() {
                    queue.settings = tried;
                }
            }
            queue.window_millis = read_order(name, &fields);
            attributes::read(&mut queue.settings, &fields);
        });
        let find = |key| fields.iter().copied().find(|field| field.key == key);
        queue.sets_paused = find("paused").is_some();
        if is_clean {
            let of_sqs = find("sqs").map(Field::fields).unwrap_or_default();
            let line_of = |key| of_sqs.iter().find(|it| it.key == key).map(|it| it.line);
            queue.redrive_line = line_of(REDRIVE_POLICY);
            if name.ends_with(".fifo") && find("grouped").is_none() && line_of(FIFO).is_none() {
                table.report(format!(
                    "{name}: SQS clients treat this name as a FIFO queue; add `grouped = true`, or `grouped = false`"
                ));
            }
            let is_unlimited = queue.settings.retention.max_deliveries.is_none();
            let culprit = find("dead_letter").filter(|_| is_unlimited).unwrap_or(table);
            culprit.ok(check(engine, name, &queue.settings));
        }
        queue
    }

    /// The settings that a queue gets which now has `current`.
    pub(super) fn settings_over(&self, current: &QueueSettings) -> QueueSettings {
        let mut settings = self.settings.clone();
        if !self.sets_paused {
            settings.paused = current.paused;
        }
        settings.overflow = match (settings.overflow, current.overflow) {
            (Overflow::Unset, Overflow::Unset) if settings.retention.has_size_limit() => {
                Overflow::Reject
            }
            (Overflow::Unset, policy) | (policy, _) => policy,
        };
        marks::carry_over(current, &mut settings);
        settings
    }

    /// Checks the target of a redrive policy as SQS does.
    pub(super) fn check_redrive(&self, name: &str, target: &QueueSettings) -> Parsed<()> {
        sqs::check_redrive_target(name, &self.settings, target)
            .map_err(|reason| format!("{REDRIVE_POLICY}: {reason}"))
    }

    pub(super) fn order_entries(window_millis: Option<u64>) -> Entries {
        let mut entries = Entries::default();
        entries.text("order", window_millis.map(|_| "sent-at"));
        entries.millis("window", window_millis);
        entries
    }

    /// The lines of an export. `dead_letter` is the queue of that setting.
    pub(super) fn export(&self, name: &str, dead_letter: Option<&Self>) -> Entries {
        let mut tables = Tables::of(&self.settings);
        if dead_letter.is_some_and(|it| self.check_redrive(name, &it.settings).is_err()) {
            tables.move_to_unchecked(REDRIVE_POLICY);
        }
        let mut entries = Self::order_entries(self.window_millis);
        if self.settings.grouped && !tables.aws.is_empty() {
            tables.aws.insert(FIFO.to_owned(), true.to_string());
        } else if !self.settings.grouped && name.ends_with(".fifo") {
            entries.flag("grouped", false);
        }
        entries.append(tables.export(&self.settings, QueueSettings::default()));
        entries
    }
}

fn read_setting(field: Field<'_>, settings: &mut QueueSettings) -> Parsed<()> {
    if field.key == "tags" {
        settings.tags = field.texts();
    }
    declared::read(field, settings)
}

/// Reads `order` and `window`, and returns the window.
fn read_order(name: &str, fields: &[Field<'_>]) -> Option<u64> {
    let find = |key| fields.iter().copied().find(|field| field.key == key);
    let is_by_sent_at = |order: Field<'_>| match order.text()?.as_str() {
        "log" => Ok(false),
        "sent-at" | "sent_at" if name.len() > ORDERED_NAME_BYTES_MAX => Err(format!(
            "the name of a queue that is ordered by send time is limited to {ORDERED_NAME_BYTES_MAX} bytes"
        )),
        "sent-at" | "sent_at" => Ok(true),
        other => Err(format!("`{other}` is neither \"log\" nor \"sent-at\"")),
    };
    let is_by_sent_at = find("order").map_or(Some(false), |it| it.ok(is_by_sent_at(it)))?;
    let Some(window) = find("window") else {
        return is_by_sent_at.then_some(WINDOW_MILLIS_DEFAULT);
    };
    window.ok(window.millis().and_then(|millis| match millis {
        _ if !is_by_sent_at => Err("it needs `order = \"sent-at\"`".to_owned()),
        1..=ORDER_WINDOW_MILLIS_MAX => Ok(millis),
        _ => Err(format!("it must be from 1ms to {}", span(ORDER_WINDOW_MILLIS_MAX))),
    }))
}

/// Reads the name of a queue that a setting refers to.
pub(super) fn read_name(field: Field<'_>) -> Parsed<String> {
    let name = field.text()?;
    check_not_reserved(&name).map(|()| name)
}

pub(super) fn check_not_reserved(name: &str) -> Parsed<()> {
    match name.strip_prefix(&reorder_buffer_list_cursor()) {
        Some(rest) if rest.starts_with('\0') => Err(Refusal::Reserved.to_string()),
        _ => Ok(()),
    }
}

pub(super) fn message_count(queue: &QueueInfo) -> u64 {
    queue.available + queue.leased + queue.delayed
}

/// The command that creates a queue.
pub(super) fn command(name: &str, settings: &QueueSettings) -> Vec<u8> {
    let mut bytes = Vec::new();
    Operation::new(name, Action::Create(Box::new(settings.clone()))).encode_into(&mut bytes);
    bytes
}

fn check(engine: &Queues, name: &str, settings: &QueueSettings) -> Parsed<()> {
    check_not_reserved(name)?;
    settings.check_delivery_limits().map_err(|it| it.to_string())?;
    if settings.limits_tenants_of_groups() {
        return Err(Refusal::TenantInGroups.to_string());
    }
    engine.validate(&command(name, settings)).map_err(|reply| match reply {
        Reply::Invalid(Invalid::Span { millis: 0, max }) => {
            format!("it must be from 1ms to {}", span(max))
        }
        Reply::Invalid(Invalid::Span { max, .. }) => format!("it must be at most {}", span(max)),
        Reply::Invalid(Invalid::Count { count, .. }) => {
            format!("tags and attributes are too large: {count} bytes, and the limit is {QUEUE_LABELS_BYTES_MAX}")
        }
        Reply::Invalid(Invalid::DeadLettersUnlimited) => "it needs `max_deliveries`".to_owned(),
        Reply::Invalid(invalid) => invalid.to_string(),
        other => format!("{other:?}"),
    })
}

impl AwsSettings for QueueSettings {
    const TABLE: &str = "sqs";

    fn attribute_names() -> Vec<String> {
        sqs::writable_names().map(str::to_owned).collect()
    }

    fn attributes_mut(&mut self) -> &mut Attributes {
        &mut self.attributes
    }

    fn write_attributes(&mut self, pairs: &[(&str, &str)]) -> Parsed<()> {
        // SQS takes the type only when it creates a queue.
        let (fifo, others): (Vec<_>, Vec<_>) = pairs.iter().copied().partition(|it| it.0 == FIFO);
        for (_, text) in fifo {
            let wrong = |_| format!("`{text}` is neither true nor false");
            self.grouped = text.to_lowercase().parse().map_err(wrong)?;
        }
        sqs::write_attributes(self, &others).map_err(|error| {
            let (name, message) = (others.last().map_or("", |it| it.0), error.message);
            match sqs::accepted_values(name) {
                _ if message.starts_with("Unknown") => format!("it needs `{FIFO} = true`"),
                Some(values) if message.starts_with("Invalid") => {
                    format!("{message} It takes {values}.")
                }
                _ => message,
            }
        })
    }

    fn own_entries(&self) -> Entries {
        let mut entries = declared::entries(self);
        entries.table("tags", &self.tags, quoted);
        entries
    }
}
