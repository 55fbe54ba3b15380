//! Metrics of refused connections, denied calls and unauthenticated clients.

use engine::wire::access::Denial;
use std::sync::atomic::{AtomicU64, Ordering};

/// The values of the label `reason`.
const REFUSAL_REASON_LABELS: [&str; 4] =
    ["no_pass", "no_such_user", "wrong_token", "wrong_certificate"];

/// Counters of refused connections and denied calls since the process started, and of unauthenticated clients.
#[derive(Debug, Default)]
pub struct SecurityCounters {
    refused: [AtomicU64; REFUSAL_REASON_LABELS.len()],
    denied: AtomicU64,
    strangers: AtomicU64,
}

/// A snapshot of the security counters.
#[derive(Debug)]
pub struct SecurityCountsSnapshot {
    /// Connections that were refused, by reason.
    pub refused: Vec<(&'static str, u64)>,
    /// Calls that were denied.
    pub denied: u64,
    /// Unauthenticated clients that are connected now.
    pub strangers: u64,
}

impl SecurityCounters {
    /// Counts a refused connection.
    pub fn count_refusal(&self, denial: &Denial) {
        let reason = match denial {
            Denial::NoSuchUser { .. } => 1,
            Denial::WrongToken { .. } | Denial::OldToken { .. } => 2,
            Denial::WrongCertificate | Denial::OtherCertificate { .. } => 3,
            _ => 0,
        };
        self.refused[reason].fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn record_denial(&self) {
        self.denied.fetch_add(1, Ordering::Relaxed);
    }

    /// Sets the number of unauthenticated clients.
    pub(crate) fn set_unauthenticated(&self, count: u64) {
        self.strangers.store(count, Ordering::Relaxed);
    }

    /// Reads the counts.
    pub fn read(&self) -> SecurityCountsSnapshot {
        let refused = REFUSAL_REASON_LABELS.iter().zip(&self.refused);
        let refused = refused.map(|(reason, count)| (*reason, count.load(Ordering::Relaxed)));
        let [denied, strangers] =
            [&self.denied, &self.strangers].map(|count| count.load(Ordering::Relaxed));
        SecurityCountsSnapshot { refused: refused.collect(), denied, strangers }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_users_certificate_is_a_wrong_certificate() {
        let counts = SecurityCounters::default();
        counts.count_refusal(&Denial::OtherCertificate { user: "shop".to_owned() });
        assert!(counts.read().refused.contains(&("wrong_certificate", 1)));
    }
}
