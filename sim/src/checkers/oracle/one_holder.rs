//! One lease at a time: a message is leased again only after its lease has ended, and the old lease is then invalid.
//!
//! Lease tokens increase, so they give the order of a message's leases. If a lease was successfully settled
//! (acknowledged, nacked or extended), that happened before the next lease was granted, however late the reply arrived.

use super::seen::{ClientObservations, Delivery, EffectInterval, violation_between};
use super::{Rule, Violation};
use engine::hlc::Hlc;
use engine::ids::{LeaseToken, Position};
use queues::{LeaseRef, Settlement};
use std::collections::BTreeMap;

pub(super) fn check(seen: &ClientObservations) -> Result<(), Violation> {
    let mut leases: BTreeMap<Position, Vec<&Delivery>> = BTreeMap::new();
    for lease in seen.deliveries.iter().filter(|it| it.held.token != LeaseToken::ZERO) {
        leases.entry(lease.held.position).or_default().push(lease);
    }
    for (position, all) in &leases {
        for old in all {
            let (LeaseRef { token, .. }, settlements) = (old.held, seen.settlements(old.held));
            let end = earliest_lease_end(old, settlements);
            for new in all.iter().filter(|new| new.held.token > token) {
                let is_fenced = |(span, how): &&(EffectInterval, Settlement)| {
                    span.is_answered()
                        && (new.span.precedes(*span) || *how == Settlement::Acknowledge)
                };
                let (spans, what) = match (settlements.iter().find(is_fenced), new.at) {
                    (Some((span, how)), _) => ([new.span, *span], format!("counted for {how:?}")),
                    (None, Some(at)) if at < end => {
                        ([old.span, new.span], format!("held it until {end}, after {at}"))
                    }
                    _ => continue,
                };
                let explanation = format!(
                    "one holder at a time: the message at {position} was leased with token {}, and token {token} {what}",
                    new.held.token
                );
                return violation_between(Rule::LeaseFencing, spans, explanation);
            }
        }
    }
    Ok(())
}

/// The earliest time at which a lease can have ended. The last request that settled or extended the lease decides that,
/// and any of `settlements` may have been applied last.
fn earliest_lease_end(lease: &Delivery, settlements: &[(EffectInterval, Settlement)]) -> Hlc {
    let ends = settlements.iter().map(|(span, how)| match how {
        Settlement::Extend { lease_millis } => span.floor.after_millis(*lease_millis),
        Settlement::Acknowledge => Hlc(u64::MAX),
        _ => span.floor,
    });
    let is_settled = settlements.iter().any(|(span, _)| span.is_answered());
    ends.fold(if is_settled { Hlc(u64::MAX) } else { lease.until }, Hlc::min)
}
