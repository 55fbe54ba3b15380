//! How the reference model tells uptime from downtime, from level 11 on. All times are in milliseconds.

use engine::hlc::Hlc;
use engine::limits::OUTAGE_GRACE_MILLIS_MAX;

const OUTAGES_MAX: usize = 16;
const CREDIT_MAX: u64 = 30 * 60 * 1_000;
const POSTPONEMENT_MAX: u64 = 60 * 60 * 1_000;

#[derive(Clone, Copy, Debug)]
struct Outage {
    from: Hlc,
    end: u64,
    down: u64,
}

#[derive(Clone, Default, Debug)]
pub(super) struct Downtime {
    /// Oldest first.
    outages: Vec<Outage>,
    first_end: Hlc,
    credit: u64,
    /// After a long outage: its end, and the time at which the windows then stand.
    standstill: Option<(Hlc, Hlc)>,
}

impl Downtime {
    pub(super) fn add(&mut self, from: Hlc, to: Hlc, is_large_jump: bool, window: u64) {
        let length = to.millis() - from.millis();
        match self.outages.last() {
            Some(last) => {
                self.credit = CREDIT_MAX.min(self.credit + (from.millis() - last.end) / 2)
            }
            None => (self.credit, self.first_end) = (CREDIT_MAX, to),
        }
        let mut down = length;
        if !is_large_jump {
            down = down.min(self.credit + length / 2);
            self.credit = self.credit + length / 2 - down;
        }
        if self.outages.len() == OUTAGES_MAX {
            self.merge_two(from.millis(), window.max(OUTAGE_GRACE_MILLIS_MAX));
        }
        self.outages.push(Outage { from, end: to.millis(), down });
        if is_large_jump || length >= window {
            self.standstill = Some((to, self.running_dedup_time(to, window)));
        }
    }

    fn merge_two(&mut self, now: u64, horizon: u64) {
        engine::probes::Probe("two outages are merged in the record of downtime").hit();
        let inaccuracy = |newer: &usize| {
            let (start, end) = (self.outages[newer - 1].from.millis(), self.outages[*newer].end);
            let down_in = |some: &[Outage]| some.iter().map(|it| it.down).sum::<u64>();
            let up_since = now - end - down_in(&self.outages[newer + 1..]);
            let up_within = end - start - down_in(&self.outages[newer - 1..=*newer]);
            if up_since > horizon { 0 } else { up_within * 1_024 / (up_since + 1) }
        };
        let newer = (1..OUTAGES_MAX).rev().min_by_key(inaccuracy).expect("there are several");
        let Outage { end, down, .. } = self.outages.remove(newer);
        let older = &mut self.outages[newer - 1];
        (older.end, older.down) = (end, older.down + down);
    }

    /// The time that decides which ids have left the window; `None` before the first outage.
    pub(super) fn dedup_time(&self, now: Hlc, window: u64) -> Option<Hlc> {
        match self.standstill {
            Some((end, time)) if now < end.after_millis(window) => Some(time),
            _ => self.outages.first().map(|_| self.running_dedup_time(now, window)),
        }
    }

    /// Whether outages keep a deduplication key in effect that was sent at `stamp`, with a window up to `until`.
    pub(super) fn has_key(&self, (stamp, until): (Hlc, Hlc), now: Hlc, window: u64) -> bool {
        let mut end = until.min(stamp.after_millis(window));
        for outage in self.outages.iter().skip_while(|it| it.from < stamp) {
            end = end.after_millis(if outage.from < end { outage.down } else { 0 });
        }
        now < end
    }

    /// How long outages may postpone what is due at `due`, if one of them gives it `grace`.
    pub(super) fn latest_expiry(&self, due: Hlc, grace: u64) -> Option<Hlc> {
        let due = self.outages.first().map(|_| due.max(self.first_end))?;
        let down_after = |it: &Outage| it.end - due.millis().clamp(it.end - it.down, it.end);
        let end = due.millis() + self.outages.iter().map(down_after).sum::<u64>() + grace + 1;
        Some(Hlc::from_millis(end).min(due.after_millis(POSTPONEMENT_MAX)))
    }

    fn running_dedup_time(&self, now: Hlc, window: u64) -> Hlc {
        let mut down = 0;
        for outage in self.outages.iter().rev() {
            let up_since = now.millis() - outage.end - down;
            down += if up_since < window { outage.down } else { 0 };
        }
        Hlc(now.0 - Hlc::from_millis(down).0)
    }
}
