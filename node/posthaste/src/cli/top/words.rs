//! Compact formatting of values.

use crate::cli::values::escape;
use engine::hlc::Hlc;

/// Escapes untrusted text, so that it cannot send control sequences to the terminal.
pub(super) fn escape_for_terminal(text: &str) -> String {
    escape(text.as_bytes())
}

pub(super) fn format_time_of_day(millis: u64) -> String {
    format!("{}Z", &Hlc::from_millis(millis).to_rfc3339()[11..19])
}

pub(super) fn age(now: u64, then: u64) -> String {
    match now.saturating_sub(then) / 1_000 {
        seconds @ ..120 => format!("{seconds}s"),
        seconds @ 120..7_200 => format!("{}m", seconds / 60),
        seconds @ 7_200..172_800 => format!("{}h", seconds / 3_600),
        seconds => format!("{}d", seconds / 86_400),
    }
}

pub(super) fn count(count: u64) -> String {
    match count {
        ..100_000 => count.to_string(),
        100_000..10_000_000 => format!("{}k", count / 1_000),
        _ => format!("{}M", count / 1_000_000),
    }
}

pub(super) fn rate(rate: f32) -> String {
    if rate > 0.0 && rate < 10.0 { format!("{rate:.1}") } else { count(rate.round() as u64) }
}

pub(super) fn peak(rates: &[f32]) -> f32 {
    rates.iter().copied().fold(0.0, f32::max)
}

/// A sparkline of at most `width` characters, whose full height is `top`.
pub(super) fn sparkline(rates: &[f32], top: f32, width: usize) -> String {
    const BARS: [char; 9] = [' ', '▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];
    let parts = rates.chunks(rates.len().div_ceil(width).max(1));
    parts.map(|part| BARS[((8.0 * peak(part) / top).ceil() as usize).min(8)]).collect()
}
