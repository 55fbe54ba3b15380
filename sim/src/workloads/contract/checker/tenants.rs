//! The rules on tenants: limits, snoozes and fairness.

use super::facts::{Conditions, Name, Span};

/// A healthy cluster serves a waiting consumer within this time.
const WAKE_MS_MAX: u64 = 20_000;

/// A limit on the deliveries of one tenant, or with `None` of the whole queue.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limit {
    pub(crate) tenant: Option<Name>,
    pub(crate) leases: Option<u32>,
    /// The deliveries in a second, and the burst.
    pub(crate) rate: Option<(u32, u32)>,
}

/// A confirmed delivery or extension.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Grant {
    pub(crate) item: u64,
    /// Tells the copies of an item apart.
    pub(crate) position: (u64, u32),
    pub(crate) tenant: Option<Name>,
    pub(crate) span: Span,
    pub(crate) is_extension: bool,
    /// When its consumer made the next call on it.
    pub(crate) kept_until_ms: u64,
}

/// A confirmed snooze or pause.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Hold {
    pub(crate) scope: Scope,
    pub(crate) span: Span,
    pub(crate) millis: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Scope {
    Message((u64, u32)),
    Snoozed(Option<Name>),
    Paused(Name),
}

#[derive(Default, Debug)]
pub(crate) struct TenantHistory {
    pub(crate) limits: Vec<Limit>,
    pub(crate) lease_ms: u64,
    pub(crate) deliveries_max: u64,
    pub(crate) grants: Vec<Grant>,
    pub(crate) holds: Vec<Hold>,
    /// When an operator may have ended holds.
    pub(crate) releases: Vec<(Scope, Span)>,
    /// An item for each confirmed snooze.
    pub(crate) snoozed: Vec<u64>,
    /// How many messages the receives without an answer have asked for.
    pub(crate) unseen_deliveries: u64,
    pub(crate) dead_letters: Vec<u64>,
    /// The tenants of a backlog, in the order in which a single consumer got it.
    pub(crate) turns: Vec<Vec<Option<Name>>>,
    /// From when a message was eligible until its waiting consumer got it or gave up, after the faults.
    pub(crate) waits: Vec<Span>,
}

impl TenantHistory {
    pub(super) fn check(&self, conditions: &Conditions<'_>) -> Result<(), String> {
        for limit in &self.limits {
            let own = self
                .grants
                .iter()
                .filter(|it| limit.tenant.is_none_or(|_| it.tenant == limit.tenant));
            let own = Vec::from_iter(own);
            self.check_leases(limit, &own, conditions)?;
            // A delivery that the gateway gives back unseen is refunded later.
            let refunds = if conditions.unseen_lease_ms == 0 { self.unseen_deliveries } else { 0 };
            check_rate(limit, &own, refunds, conditions)?;
        }
        self.holds.iter().try_for_each(|it| self.check_hold(it, conditions))?;
        self.turns.iter().try_for_each(|it| check_turns(it))?;
        let is_long = |it: &&Span| {
            it.to.saturating_sub(it.from)
                > WAKE_MS_MAX.saturating_add(conditions.clocks.late_ms(0, it.to))
        };
        if let Some(span) = self.waits.iter().find(is_long) {
            return Err(format!(
                "withheld: a consumer waited for an eligible message during {span:?}"
            ));
        }
        self.check_dead_letters()
    }

    fn check_leases(
        &self,
        limit: &Limit,
        all: &[&Grant],
        conditions: &Conditions<'_>,
    ) -> Result<(), String> {
        let is_held = |it: &Grant, at_ms: u64| {
            let lease_ms = self.lease_ms.saturating_sub(conditions.early_ms(it.span.from, at_ms));
            (it.span.to..it.kept_until_ms.min(it.span.from + lease_ms)).contains(&at_ms)
        };
        for at_ms in all.iter().map(|it| it.span.to) {
            let held = Vec::from_iter(all.iter().filter(|it| is_held(it, at_ms)));
            if limit.leases.is_some_and(|max| held.len() > max as usize) {
                return Err(format!("overrun: at {at_ms} ms {held:?} exceeded {limit:?}"));
            }
        }
        Ok(())
    }

    fn check_hold(&self, hold: &Hold, conditions: &Conditions<'_>) -> Result<(), String> {
        let is_covered = |it: &Grant| match hold.scope {
            Scope::Message(position) => it.position == position,
            Scope::Snoozed(tenant) => tenant.is_none() || it.tenant == tenant,
            Scope::Paused(tenant) => it.tenant == Some(tenant),
        };
        let is_early = |Grant { span, .. }: &Grant| {
            let millis = hold.millis.saturating_sub(conditions.early_ms(hold.span.from, span.to));
            let mut releases = self.releases.iter().filter(|it| it.0 == hold.scope);
            hold.span.to < span.from
                && span.to < hold.span.from.saturating_add(millis)
                && !releases.any(|(_, it)| it.from <= span.to && hold.span.from <= it.to)
        };
        let early =
            self.grants.iter().find(|it| !it.is_extension && is_covered(it) && is_early(it));
        early.map_or(Ok(()), |it| Err(format!("overrun: {it:?} came during {hold:?}")))
    }

    fn check_dead_letters(&self) -> Result<(), String> {
        let unexplained = |item: &u64| {
            let seen = self.grants.iter().filter(|it| it.item == *item && !it.is_extension).count();
            let snoozed = self.snoozed.iter().filter(|it| *it == item).count();
            self.deliveries_max.saturating_sub((seen - snoozed) as u64)
        };
        let (all, unseen) = (&self.dead_letters, self.unseen_deliveries);
        match all.iter().map(unexplained).sum::<u64>() {
            count if count > unseen => Err(format!(
                "blamed: the dead letters {all:?} lack {count} failures, and {unseen} were unseen"
            )),
            _ => Ok(()),
        }
    }
}

fn check_rate(
    limit: &Limit,
    all: &[&Grant],
    refunds: u64,
    conditions: &Conditions<'_>,
) -> Result<(), String> {
    let Some((per_second, burst)) = limit.rate else { return Ok(()) };
    let mut spans = Vec::from_iter(all.iter().filter(|it| !it.is_extension).map(|it| it.span));
    spans.sort_by_key(|it| it.to);
    for from in spans.iter().map(|it| it.from) {
        for (count, to) in (1..).zip(spans.iter().filter(|it| from <= it.from).map(|it| it.to)) {
            let millis = (to - from).saturating_add(conditions.early_ms(from, to));
            if count > u64::from(burst) + refunds + millis.saturating_mul(per_second.into()) / 1_000
            {
                return Err(format!(
                    "overrun: {count} deliveries from {from} to {to} ms exceeded {limit:?}"
                ));
            }
        }
    }
    Ok(())
}

/// Nobody is served twice while another waits.
fn check_turns(all: &[Option<Name>]) -> Result<(), String> {
    for (first, tenant) in all.iter().enumerate() {
        let later = &all[first + 1..];
        let Some(again) = later.iter().position(|it| it == tenant) else { continue };
        if let Some(other) =
            later[again..].iter().find(|it| *it != tenant && !later[..again].contains(it))
        {
            return Err(format!(
                "starved: {tenant:?} was served twice before {other:?} in {all:?}"
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: Option<Name> = Some("a");
    const B: Option<Name> = Some("b");

    fn at(from: u64) -> Span {
        Span { from, to: from + 1 }
    }

    /// The name of the finding for deliveries that are each kept for a second.
    fn finding(
        deliveries: &[(Option<Name>, u64)],
        change: impl FnOnce(&mut TenantHistory),
    ) -> String {
        let grant = |&(tenant, ms): &_| Grant {
            item: 7,
            position: (ms, 0),
            tenant,
            span: at(ms),
            is_extension: false,
            kept_until_ms: ms + 1_000,
        };
        let grants = deliveries.iter().map(grant).collect();
        let mut history = TenantHistory {
            grants,
            lease_ms: 9_000,
            deliveries_max: 2,
            ..TenantHistory::default()
        };
        change(&mut history);
        let found = history.check(&Conditions::default()).err().unwrap_or_default();
        found.split(':').next().unwrap_or_default().to_owned()
    }

    #[test]
    fn each_rule_has_a_history_that_breaks_it_and_one_that_does_not() {
        let limit = |tenant, leases, rate| {
            move |it: &mut TenantHistory| it.limits.push(Limit { tenant, leases, rate })
        };
        let hold = |woken: Option<u64>| {
            move |it: &mut TenantHistory| {
                it.holds.push(Hold { scope: Scope::Snoozed(A), span: at(0), millis: 3_000 });
                it.releases.extend(woken.map(|ms| (Scope::Snoozed(A), at(ms))));
            }
        };
        let dead = |snoozes| {
            move |it: &mut TenantHistory| {
                (it.dead_letters, it.snoozed) = (vec![7], vec![7; snoozes])
            }
        };
        let pairs = [
            (
                finding(&[(A, 0), (B, 9), (A, 1_000)], limit(A, Some(1), None)),
                finding(&[(A, 0), (A, 900)], limit(A, Some(1), None)),
                "overrun",
            ),
            (
                finding(&[(A, 0), (B, 9), (B, 1_000)], limit(None, None, Some((1, 2)))),
                finding(&[(A, 0), (B, 9), (B, 400)], limit(None, None, Some((1, 2)))),
                "overrun",
            ),
            (
                finding(&[(B, 9), (A, 3_000)], hold(None)),
                finding(&[(A, 2_000)], hold(None)),
                "overrun",
            ),
            (
                finding(&[(A, 2_000)], hold(Some(1_000))),
                finding(&[(A, 2_000)], hold(Some(2_500))),
                "overrun",
            ),
            (
                finding(&[], |it| it.turns.push(vec![A, B, None, A, B, A, A])),
                finding(&[], |it| it.turns.push(vec![A, B, A, None])),
                "starved",
            ),
            (
                finding(&[], |it| it.waits.push(at(5))),
                finding(&[], |it| it.waits.push(Span { from: 0, to: 30_000 })),
                "withheld",
            ),
            (finding(&[(A, 0), (A, 9)], dead(0)), finding(&[(A, 0), (A, 9)], dead(1)), "blamed"),
        ];
        for (number, (sound, broken, name)) in pairs.iter().enumerate() {
            assert_eq!((&**sound, &**broken), ("", *name), "{number}");
        }
    }
}
