//! What is known of the terms in one log, which may have holes.
//!
//! Two logs are identical up to an entry that both have (§5.3). One leader appends all entries of a term, so it is
//! enough that both have some entry of that term. They are also identical as far as both are committed. That lets a
//! member recognise an entry of its own lost log on another's disk. Next: `log_repair`.

use crate::ids::{LogIndex, LogPosition, Term};
use alloc::vec::Vec;
use bincode::{Decode, Encode};

/// The most terms that an outline has in a message.
const OUTLINE_TERMS_MAX: usize = 256;

/// All entries from `first` to `last` have this term. The ones around them may have it too.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Encode, Decode)]
struct Run {
    term: Term,
    first: LogIndex,
    last: LogIndex,
}

#[derive(Clone, PartialEq, Eq, Default, Debug, Encode, Decode)]
pub(crate) struct LogOutline {
    /// Terms and indices ascend strictly.
    runs: Vec<Run>,
    /// The entries up to here are committed, whether or not their terms are known.
    commit: LogIndex,
}

impl LogOutline {
    /// The log that ends with this entry.
    pub(crate) fn ending_at(last: LogPosition) -> Self {
        let mut outline = Self::default();
        outline.insert(last);
        outline
    }

    /// Adds the entries up to `last` of a log without holes, given the first index of each term.
    pub(crate) fn insert_runs(&mut self, firsts: &[(LogIndex, Term)], last: LogIndex) {
        let lasts = firsts.iter().skip(1).map(|(next, _)| next.previous()).chain([last]);
        for (&(first, term), last) in firsts.iter().zip(lasts) {
            self.insert_run(Run { term, first, last });
        }
    }

    /// Adds an entry. Returns false, and changes nothing, if it contradicts the others.
    #[inline]
    pub(crate) fn insert(&mut self, LogPosition { term, index }: LogPosition) -> bool {
        self.insert_run(Run { term, first: index, last: index })
    }

    fn insert_run(&mut self, run: Run) -> bool {
        let at = self.runs.partition_point(|it| it.term < run.term);
        let same = self.runs.get(at).filter(|it| it.term == run.term).copied();
        let next = self.runs.get(at + usize::from(same.is_some()));
        let fits = run.is_sound()
            && self.runs[..at].last().is_none_or(|it| it.last < run.first)
            && next.is_none_or(|it| run.last < it.first);
        match same {
            _ if !fits => {}
            Some(Run { term, first, last }) => {
                self.runs[at] = Run { term, first: first.min(run.first), last: last.max(run.last) };
            }
            None => self.runs.insert(at, run),
        }
        fits
    }

    pub(crate) fn note_committed(&mut self, index: LogIndex) {
        self.commit = self.commit.max(index);
    }

    /// Forgets the entries after `last`.
    pub(crate) fn truncate_after(&mut self, last: LogIndex) {
        self.runs.truncate(self.runs.partition_point(|it| it.first <= last));
        if let Some(run) = self.runs.last_mut() {
            run.last = run.last.min(last);
        }
        self.commit = self.commit.min(last);
    }

    /// The last entry whose term is known.
    pub(crate) fn last(&self) -> LogPosition {
        self.runs.last().map(|it| LogPosition { term: it.term, index: it.last }).unwrap_or_default()
    }

    pub(crate) fn term_at(&self, index: LogIndex) -> Option<Term> {
        let run = self.runs.get(self.runs.partition_point(|it| it.last < index))?;
        (run.first <= index).then_some(run.term)
    }

    pub(crate) fn contains(&self, entry: LogPosition) -> bool {
        entry.index == LogIndex::ZERO || self.term_at(entry.index) == Some(entry.term)
    }

    /// The last index up to which both logs are certainly identical.
    pub(crate) fn common_prefix(&self, other: &Self) -> LogIndex {
        let in_shared_term = self.runs.iter().rev().find_map(|own| {
            let at = other.runs.binary_search_by_key(&own.term, |it| it.term).ok()?;
            Some(own.last.min(other.runs[at].last))
        });
        in_shared_term.unwrap_or_default().max(self.commit.min(other.commit))
    }

    /// Adds what `other` knows of the common prefix, unless that is contradictory. Returns whether anything is new.
    pub(crate) fn learn_from(&mut self, other: &Self) -> bool {
        let (mut common, mut merged) = (other.clone(), self.clone());
        common.truncate_after(self.common_prefix(other));
        merged.note_committed(common.commit);
        let is_new = common.runs.iter().all(|run| merged.insert_run(*run)) && merged != *self;
        if is_new {
            *self = merged;
        }
        is_new
    }

    /// What one of the `others` teaches may connect this log with another of them.
    pub(crate) fn learn_from_all<'a>(&mut self, others: impl Iterator<Item = &'a Self> + Clone) {
        while others.clone().filter(|other| self.learn_from(other)).count() > 0 {}
    }

    /// The part for a message about the entries from `first` on. It keeps the last entry, which identifies the log.
    pub(crate) fn excerpt(&self, first: LogIndex) -> Self {
        let Some((last, earlier)) = self.runs.split_last() else { return self.clone() };
        let needed = earlier.iter().filter(|it| it.last.next() >= first);
        let runs = needed.take(OUTLINE_TERMS_MAX - 1).chain([last]).copied().collect();
        Self { runs, commit: self.commit }
    }

    /// Whether a decoded outline is one that a member may have sent.
    pub(crate) fn is_sound(&self) -> bool {
        self.runs.len() <= OUTLINE_TERMS_MAX
            && self.runs.iter().all(Run::is_sound)
            && self.runs.is_sorted_by(|a, b| a.term < b.term && a.last < b.first)
    }
}

impl Run {
    fn is_sound(&self) -> bool {
        self.term > Term::ZERO
            && (LogIndex(1)..=self.last).contains(&self.first)
            && self.last.0 < u64::MAX >> 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(term: u64, index: u64) -> LogPosition {
        LogPosition { term: Term(term), index: LogIndex(index) }
    }

    /// One digit for the term of each entry; 0 is a hole.
    fn outline(terms: &str, commit: u64) -> LogOutline {
        let mut outline = LogOutline { runs: Vec::new(), commit: LogIndex(commit) };
        for (index, digit) in (1..).zip(terms.bytes()) {
            assert_eq!(outline.insert(at((digit - b'0').into(), index)), digit != b'0');
        }
        outline
    }

    #[test]
    fn a_hole_between_two_terms_is_filled_only_from_a_log_that_provably_matches() {
        for (other, commit, expected) in [
            ("1111", 0, "1003"),
            ("122", 0, "1003"),
            ("122", 3, "1203"),
            ("02003", 0, "1203"),
            ("113", 0, "1133"),
            ("2223", 0, "1003"),
        ] {
            let mut own = outline("1003", 2);
            own.learn_from(&outline(other, commit));
            assert_eq!(own, outline(expected, 2), "{other}, committed up to {commit}");
        }
    }

    #[test]
    fn one_log_connects_another() {
        let mut own = LogOutline::ending_at(at(3, 4));
        own.learn_from_all([outline("12", 0), outline("0023", 0)].iter());
        assert_eq!(own, outline("1223", 0));
    }

    #[test]
    fn an_excerpt_of_many_terms_keeps_the_next_entries_and_the_last() {
        let mut long = LogOutline::default();
        assert!((1..1_000).all(|it| long.insert(at(it, it))) && !long.is_sound());
        let excerpt = long.excerpt(LogIndex(300));
        assert!(
            excerpt.is_sound() && [299, 300, 999].iter().all(|&it| excerpt.contains(at(it, it)))
        );
    }
}
