//! The route that searches a queue's messages. There is no index: each request reads one bounded page from the
//! cluster, and says where the next request goes on.

use super::answer::{Answer, bad_request, ok};
use super::browse;
use super::call::Call;
use super::details;
use crate::search::is_match;

/// The most messages that one request looks at. The cluster bounds their bytes.
const SCANNED_MAX: u32 = 1_000;
const MATCHES_DEFAULT: u32 = 100;
const TEXT_BYTES_MAX: usize = 1_024;

pub(super) async fn search(call: Call<'_>) -> Answer {
    let text = call.parameters.text("text").unwrap_or_default().to_lowercase();
    if !(1..=TEXT_BYTES_MAX).contains(&text.len()) {
        return Err(bad_request(format!(
            "text: invalid length of {} bytes; search for 1 to {TEXT_BYTES_MAX} bytes with ?text=TEXT",
            text.len()
        )));
    }
    let max = call.parameters.number("max", 1..=SCANNED_MAX)?.unwrap_or(MATCHES_DEFAULT) as usize;
    let body_max = browse::body_max(&call)?;
    let (found, mut page) = browse::fetch_queue_page(&call, SCANNED_MAX).await?;
    let (mut matches, mut scanned, count) = (Vec::new(), 0, found.len());
    let details = details::of_stored(&call, &found).await?;
    for (stored, details) in found.into_iter().zip(details) {
        scanned += 1;
        let place = stored.place;
        if is_match(&stored, details.failure.as_ref(), &text) {
            matches.push(stored);
        }
        if matches.len() == max && scanned < count {
            page["next"] = place.to_string().into();
            break;
        }
    }
    page["scanned"] = scanned.into();
    page["messages"] = browse::messages_json_with_leases(&call, &matches, body_max).await?.into();
    ok(&page)
}
