//! Message metadata that takes extra requests: the timestamp, its accuracy, and whether the sender is verified.

use super::output::{Printer, format_timestamp};
use super::time::{annotate_error_bound, stamp_bounds};
use super::users::{annotate_sender, verified_senders};
use client::{Client, Delivery};
use engine::access::VerifiedSenders;
use engine::hlc::Hlc;
use engine::ids::Position;
use engine::timekeeping::StampBounds;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::Duration;

/// Timeout for fetching message timestamps; after it, messages are printed without them.
const STAMP_FETCH_TIMEOUT: Duration = Duration::from_millis(300);

#[derive(Default)]
pub(super) struct Metadata {
    bounds: Option<StampBounds>,
    senders: Option<VerifiedSenders>,
    /// The timestamps of delivered messages, by log position. A delivery does not include its timestamp.
    stamps: BTreeMap<Position, Hlc>,
}

/// The metadata of one message, as text.
pub(super) struct MetadataText {
    /// The error bound of the message's timestamp.
    pub(super) within: String,
    /// Whether the message's sender is verified.
    pub(super) sender: &'static str,
}

impl Metadata {
    pub(super) async fn fetch(client: &Client) -> Self {
        let (bounds, senders) = tokio::join!(stamp_bounds(client), verified_senders(client));
        Self { bounds, senders, stamps: BTreeMap::new() }
    }

    /// As `fetch`, and also fetches the timestamps of these deliveries.
    pub(super) async fn fetch_with_timestamps(client: &Client, deliveries: &[Delivery]) -> Self {
        let patient = client.with_timeout(client.extend_timeout_for_latency(STAMP_FETCH_TIMEOUT));
        let (metadata, stamps) =
            tokio::join!(Self::fetch(client), patient.admin().stamps(deliveries));
        let positions = deliveries.iter().map(|delivery| delivery.handle.0.position);
        let stamps = positions.zip(stamps.unwrap_or_default());
        let stamps = stamps.filter_map(|(position, stamp)| Some((position, stamp?))).collect();
        Self { stamps, ..metadata }
    }

    /// Adds a delivery's metadata to `value`, using the fetched timestamp.
    pub(super) fn annotate(&self, printer: Printer, position: Position, value: &mut Value) {
        self.annotate_with_timestamp(
            position,
            self.stamps.get(&position).map(|stamp| printer.utc(*stamp)),
            value,
        );
    }

    /// Adds a message's metadata to `value`, and returns it as text. `stamp` is in UTC.
    pub(super) fn annotate_with_timestamp(
        &self,
        position: Position,
        stamp: Option<Hlc>,
        value: &mut Value,
    ) -> MetadataText {
        let mut within = String::new();
        if let Some(stamp) = stamp {
            value["stored_at"] = json!(format_timestamp(stamp));
            value["stored_at_millis"] = json!(stamp.millis());
            within = annotate_error_bound(self.bounds.as_ref(), position.index, value);
        }
        MetadataText { within, sender: annotate_sender(self.senders.as_ref(), position, value) }
    }
}
