//! Searches, sorts and pages the sampled queues, and shows each user only the queues that it may describe.

use super::census::{QueueStatsSample, Row};
use super::rates::{RateHistory, Rates};
use super::state::{QueuePage, QueueStats, SORTS};
use crate::exchange::Rejection;
use crate::rest::Parameters;
use engine::access::as_topic_pattern;
use engine::access::{Right, Rights};
use hyper::StatusCode;
use serde::Serialize;

/// The maximum number of result pages cached for repeated requests; a new one evicts the oldest.
const PAGES_MAX: usize = 32;
/// The maximum number of queues that are named as the sources of a dead-letter queue.
const SOURCES_NAMED_MAX: usize = 5;
const RIGHTS: [(Right, &str); 4] = [
    (Right::Send, "send"),
    (Right::Receive, "receive"),
    (Right::Browse, "browse"),
    (Right::Manage, "manage"),
];

/// A request for a page of queues, with the caller's rights.
#[derive(Clone, PartialEq)]
pub(super) struct Query {
    /// The caller's rights; `None` if the caller is unrestricted.
    rights: Option<Rights>,
    search: String,
    /// An index into [`SORTS`].
    sort: usize,
    reverse: bool,
    offset: usize,
    max: usize,
}

impl Query {
    pub(super) fn parse(asked: &Parameters<'_>, rights: Option<Rights>) -> Result<Self, Rejection> {
        let sort = asked.text("sort").unwrap_or(SORTS[0]);
        let sort = SORTS.iter().position(|it| *it == sort).ok_or_else(|| {
            let reason =
                format!("sort: invalid value `{sort}`; expected one of {}", SORTS.join(", "));
            Rejection::new(StatusCode::BAD_REQUEST, reason)
        })?;
        Ok(Self {
            rights,
            search: asked.text("search").unwrap_or_default().to_lowercase(),
            sort,
            reverse: asked.flag("reverse")?,
            offset: asked.number("offset", 0..=u32::MAX)?.unwrap_or(0) as usize,
            max: asked.number("max", 1..=500)?.unwrap_or(25) as usize,
        })
    }

    pub(super) fn may_observe(&self) -> bool {
        self.rights.as_ref().is_none_or(|rights| rights.observe || rights.administer)
    }

    /// What the caller may do beyond single queues. `create` means that it may manage queues of some name.
    pub(super) fn general_rights(&self) -> Vec<&'static str> {
        let may = |check: fn(&Rights) -> bool| {
            self.rights.as_ref().is_none_or(|rights| rights.administer || check(rights))
        };
        let all = [
            ("create", may(|it| it.manage.iter().any(|name| as_topic_pattern(name).is_none()))),
            ("observe", self.may_observe()),
            ("administer", may(|_| false)),
        ];
        all.into_iter().filter_map(|(name, may)| may.then_some(name)).collect()
    }

    fn has_right(&self, right: Right, queue: &str) -> bool {
        self.rights.as_ref().is_none_or(|rights| rights.allow(right, queue))
    }

    fn can_see_queue(&self, queue: &str) -> bool {
        self.may_observe() || RIGHTS.iter().any(|(right, _)| self.has_right(*right, queue))
    }
}

/// The queues whose dead letters go to one queue.
#[derive(Default, Serialize)]
pub(super) struct DeadLetterSources {
    /// The first of them by name.
    queues: Vec<String>,
    total: usize,
}

/// One sample of all queues, and the result pages cached from it.
pub(super) struct Listing {
    pub(super) census: QueueStatsSample,
    pub(super) sampled_millis: u64,
    pages: Vec<(Query, QueuePage)>,
}

impl Listing {
    pub(super) fn new(mut census: QueueStatsSample, sampled_millis: u64) -> Self {
        census.link_dead_letters();
        Self { census, sampled_millis, pages: Vec::new() }
    }

    pub(super) fn page(&mut self, query: &Query, rates: &Rates) -> QueuePage {
        if let Some((_, page)) = self.pages.iter().find(|(known, _)| known == query) {
            return page.clone();
        }
        if self.pages.len() == PAGES_MAX {
            self.pages.remove(0);
        }
        let page = self.select(query, rates);
        self.pages.push((query.clone(), page.clone()));
        page
    }

    pub(super) fn queue_figures(
        &self,
        name: &str,
        query: &Query,
        rates: &Rates,
    ) -> Option<QueueStats> {
        self.census
            .find(name)
            .filter(|_| query.can_see_queue(name))
            .map(|at| self.queue_stats(at, query, rates))
    }

    pub(super) fn dead_letter_sources(&self, name: &str, query: &Query) -> DeadLetterSources {
        let census = &self.census;
        if census.find(name).is_none_or(|at| !census.rows[at].takes_dead_letters) {
            return DeadLetterSources::default();
        }
        let rows =
            census.rows.iter().filter(|row| census.dead_letter_queue_name(row) == Some(name));
        let mut names = rows.map(|row| census.name(row)).filter(|it| query.can_see_queue(it));
        let queues = Vec::from_iter(names.by_ref().take(SOURCES_NAMED_MAX).map(str::to_owned));
        DeadLetterSources { total: queues.len() + names.count(), queues }
    }

    fn select(&self, query: &Query, rates: &Rates) -> QueuePage {
        let (rows, search) = (&self.census.rows, &query.search);
        let (mut total, mut sum, mut found) = (0, QueueStats::default(), Vec::new());
        for (at, row) in
            rows.iter().enumerate().filter(|(_, it)| query.can_see_queue(self.census.name(it)))
        {
            total += 1;
            add(&mut sum, row);
            sum.dead_letters += if row.takes_dead_letters { row.message_count().into() } else { 0 };
            if search.is_empty() || self.census.name(row).to_lowercase().contains(search) {
                let weight = self.sort_key(at, query);
                found.push((if query.reverse { weight } else { !weight }, at));
            }
        }
        [sum.curve_in, sum.curve_out] = rates.rate_series(&total_rate_history(query, rates));
        let matching = found.len();
        let last_page = matching.saturating_sub(1) / query.max * query.max;
        let offset = if query.offset < matching { query.offset } else { last_page };
        if offset + query.max < matching {
            found.select_nth_unstable(offset + query.max);
            found.truncate(offset + query.max);
        }
        found.sort_unstable();
        let rows =
            found[offset..].iter().map(|(_, at)| self.queue_stats(*at, query, rates)).collect();
        QueuePage { sampled_millis: Some(self.sampled_millis), total, matching, offset, sum, rows }
    }

    /// The sort key of a row; rows are sorted by descending key.
    fn sort_key(&self, at: usize, query: &Query) -> u64 {
        let row = &self.census.rows[at];
        let weights: [u64; SORTS.len()] = [
            !(at as u64),
            row.available.into(),
            row.leased.into(),
            row.delayed.into(),
            row.oldest_millis.map_or(0, |millis| !millis.get()),
            self.visible_dead_letter_queue(row, query).map_or(0, |_| row.dead_letters.into()),
            // Non-negative floats sort in the same order as their bit patterns.
            row.rates[0].to_bits().into(),
            row.rates[1].to_bits().into(),
        ];
        weights[query.sort]
    }

    fn visible_dead_letter_queue(&self, row: &Row, query: &Query) -> Option<&str> {
        self.census.dead_letter_queue_name(row).filter(|name| query.can_see_queue(name))
    }

    fn queue_stats(&self, at: usize, query: &Query, rates: &Rates) -> QueueStats {
        let row = &self.census.rows[at];
        let (name, dead_letter) =
            (self.census.name(row), self.visible_dead_letter_queue(row, query));
        let [curve_in, curve_out] =
            rates.curves.get(name).map(|it| rates.rate_series(it)).unwrap_or_default();
        let may = RIGHTS.iter().filter(|(right, _)| query.has_right(*right, name));
        let mut figures = QueueStats {
            queue: name.to_owned(),
            paused: row.paused,
            grouped: row.grouped,
            dead_letter: dead_letter.map(str::to_owned),
            dead_letters: dead_letter.map_or(0, |_| row.dead_letters.into()),
            curve_in,
            curve_out,
            may: may.map(|(_, name)| (*name).to_owned()).collect(),
            ..QueueStats::default()
        };
        add(&mut figures, row);
        figures
    }
}

fn add(sum: &mut QueueStats, row: &Row) {
    sum.available += u64::from(row.available);
    sum.leased += u64::from(row.leased);
    sum.delayed += u64::from(row.delayed);
    sum.rate_in += row.rates[0];
    sum.rate_out += row.rates[1];
    if let Some(oldest) = row.oldest_millis {
        sum.oldest_millis = Some(oldest.get().min(sum.oldest_millis.unwrap_or(u64::MAX)));
    }
}

fn total_rate_history(query: &Query, rates: &Rates) -> RateHistory {
    if query.may_observe() {
        return rates.of_all.clone();
    }
    let mut sum = RateHistory::default();
    rates
        .curves
        .iter()
        .filter(|(name, _)| query.can_see_queue(name))
        .for_each(|(_, it)| sum.add(it));
    sum
}
