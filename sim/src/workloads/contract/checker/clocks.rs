//! What wrong clocks excuse: no more than their error, and only while it can last.

use super::facts::Span;

/// While `span` lasts, deadlines may come this much early or late, in milliseconds.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ClockError {
    pub(crate) span: Span,
    pub(crate) early_ms: u64,
    pub(crate) late_ms: u64,
    /// Whether log time may run too fast without a jump, which the cluster cannot take for an outage.
    pub(crate) is_gradual: bool,
}

#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct ClockErrors<'a>(pub(crate) &'a [ClockError]);

impl ClockErrors<'_> {
    pub(super) fn is_empty(self) -> bool {
        self.0.is_empty()
    }

    fn total(self, from: u64, to: u64, size: impl Fn(&ClockError) -> u64) -> u64 {
        let during = self.0.iter().filter(|it| it.span.from <= to && from <= it.span.to);
        during.map(size).fold(0, u64::saturating_add)
    }

    /// How early a deadline may come that runs between these times.
    pub(super) fn early_ms(self, from: u64, to: u64) -> u64 {
        self.total(from, to, |it| it.early_ms)
    }

    pub(super) fn late_ms(self, from: u64, to: u64) -> u64 {
        self.total(from, to, |it| it.late_ms)
    }

    /// Whether a deduplication window may end early. No jump of the clock does that.
    pub(super) fn may_shorten_window(self, from: u64, to: u64) -> bool {
        self.total(from, to, |it| it.is_gradual.into()) > 0
    }
}
