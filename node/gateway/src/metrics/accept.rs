//! Which text format a scraper wants, by its `Accept` header (RFC 9110, section 12.5.1).

use hyper::HeaderMap;
use hyper::header::ACCEPT;
use server::metrics::Format;

/// Chooses OpenMetrics if it is named with at least the quality of `text/plain`, and also, for compatibility, if there
/// is no `Accept` header.
pub(super) fn format_for(headers: &HeaderMap) -> Format {
    let mut accepts = headers.get_all(ACCEPT).iter().peekable();
    if accepts.peek().is_none() {
        return Format::OpenMetrics;
    }
    let ranges: Vec<(String, f32)> = accepts
        .filter_map(|accept| accept.to_str().ok())
        .flat_map(|accept| accept.split(','))
        .map(parse_media_range)
        .collect();
    let quality = |kind: &str| {
        let named = ranges.iter().filter(|(range, _)| range == kind);
        named.map(|(_, quality)| *quality).fold(0.0, f32::max)
    };
    let open_metrics = quality("application/openmetrics-text");
    if open_metrics > 0.0 && open_metrics >= quality("text/plain") {
        Format::OpenMetrics
    } else {
        Format::Prometheus
    }
}

/// A media range without its parameters, and its quality value.
fn parse_media_range(range: &str) -> (String, f32) {
    let mut parts = range.split(';').map(str::trim);
    let kind = parts.next().unwrap_or_default().to_ascii_lowercase();
    let quality = parts.find_map(|part| part.strip_prefix("q=").or(part.strip_prefix("Q=")));
    (kind, quality.map_or(1.0, |quality| quality.parse().unwrap_or(1.0)))
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may fail")]
mod tests {
    use super::*;

    #[test]
    fn scrapers_get_the_format_that_they_ask_for() {
        let prometheus_3 = "application/openmetrics-text;version=1.0.0;escaping=allow-utf-8;q=0.5,\
                            text/plain;version=0.0.4;q=0.3,*/*;q=0.2";
        let victoria_metrics = "text/plain;version=0.0.4;q=1,*/*;q=0.1";
        for (accept, expected) in [
            (None, Format::OpenMetrics),
            (Some(prometheus_3), Format::OpenMetrics),
            (Some("application/openmetrics-text"), Format::OpenMetrics),
            (Some("Application/OpenMetrics-Text; version=1.0.0, text/plain"), Format::OpenMetrics),
            (Some("application/openmetrics-text;q=0.1,text/plain"), Format::Prometheus),
            (Some("application/openmetrics-text;q=0"), Format::Prometheus),
            (Some(victoria_metrics), Format::Prometheus),
            (Some("text/plain"), Format::Prometheus),
            (Some("*/*"), Format::Prometheus),
            (Some("text/html,*/*;q=0.8"), Format::Prometheus),
        ] {
            let mut headers = HeaderMap::new();
            if let Some(accept) = accept {
                headers.insert(ACCEPT, accept.parse().unwrap());
            }
            assert_eq!(format_for(&headers), expected, "{accept:?}");
        }
    }
}
