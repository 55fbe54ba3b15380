//! The recent claims of one time source: another member, or a time server.

use crate::time::Micros;
use crate::time::claim::{Claim, Rate};
use alloc::collections::VecDeque;

/// Claims kept per source. The fastest replies give the narrowest claims, so intersecting a few acts as a filter.
const REMEMBERED: usize = 8;

/// A source's latest claims, each with its arrival time on the local steady clock.
#[derive(Clone, Debug, Default)]
pub(super) struct Source {
    claims: VecDeque<(Micros, Claim)>,
    /// Whether the claims come from time servers, and not just the source's wall clock.
    is_known: bool,
}

impl Source {
    /// Records a claim. Drops older claims that contradict it: a clock was set, or a server was fixed. A claim that
    /// ends before it begins contradicts itself too, so it never reaches `agree`.
    pub(super) fn record(&mut self, at: Micros, claim: Claim, is_known: bool, rate: &Rate) {
        if is_known != self.is_known {
            self.claims.clear();
            self.is_known = is_known;
        }
        self.claims.push_back((at, claim));
        if self.claims.len() > REMEMBERED {
            self.claims.pop_front();
        }
        let mut all = claim;
        let agreeing = self.claims.iter().rev().take_while(|(said_at, claim)| {
            let both = all.meet(&claim.aged(at.since(*said_at), rate));
            both.inspect(|both| all = *both).is_some()
        });
        let contradicting = self.claims.len() - agreeing.count();
        self.claims.drain(..contradicting);
    }

    /// The intersection of the claims no older than `age_max`, aged to `now`.
    pub(super) fn claim(&self, now: Micros, age_max: Micros, rate: &Rate) -> Option<Claim> {
        let lately = self.claims.iter().rev().take_while(|(at, _)| now.since(*at) <= age_max);
        let aged = lately.map(|(at, claim)| claim.aged(now.since(*at), rate));
        // Rounding may separate two claims that only just touched.
        aged.reduce(|all, claim| all.meet(&claim).unwrap_or(all))
    }

    pub(super) fn has_claims(&self) -> bool {
        !self.claims.is_empty()
    }

    pub(super) fn is_known(&self) -> bool {
        self.is_known
    }

    pub(super) fn forget(&mut self) {
        self.claims.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RATE: Rate = Rate::unknown(200);
    const EVER: Micros = Micros::MAX;

    fn claim(earliest: u64, latest: u64) -> Claim {
        Claim::between(Micros(earliest), Micros(latest))
    }

    #[test]
    fn the_narrowest_answers_count_until_a_newer_one_contradicts_them() {
        let mut source = Source::default();
        source.record(Micros(0), claim(100, 200), true, &RATE);
        source.record(Micros(0), claim(150, 400), true, &RATE);
        assert_eq!(source.claim(Micros(0), EVER, &RATE), Some(claim(150, 200)));
        source.record(Micros(0), claim(300, 350), true, &RATE);
        assert_eq!(source.claim(Micros(0), EVER, &RATE), Some(claim(300, 350)));
        source.record(Micros(0), claim(0, 1_000), false, &RATE);
        assert_eq!(source.claim(Micros(0), EVER, &RATE), Some(claim(0, 1_000)));
        assert!(!source.is_known());
    }

    #[test]
    fn what_was_said_long_ago_counts_no_more() {
        let mut source = Source::default();
        source.record(Micros(0), claim(0, 10), true, &RATE);
        assert!(source.claim(Micros(100), Micros(100), &RATE).is_some());
        assert_eq!(source.claim(Micros(101), Micros(100), &RATE), None);
    }

    #[test]
    fn a_claim_that_ends_before_it_begins_is_not_kept() {
        let mut source = Source::default();
        source.record(Micros(0), claim(200, 100), true, &RATE);
        assert_eq!(source.claim(Micros(0), EVER, &RATE), None);
    }
}
