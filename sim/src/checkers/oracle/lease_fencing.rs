//! Fencing: once a message is leased again, the previous holder's token has no effect.
//!
//! Lease tokens increase in log order, and each is granted only once. After a receive has returned a newer token for a
//! message, any settlement (acknowledgement, nack or extension) invoked with an older token must fail.

use super::{Rule, Violation};
use crate::history::{History, Operation};
use crate::support::fixed_hash::DeterministicHash;
use engine::ids::{LeaseToken, Position};
use queues::{Command, LeaseRef, Reply};
use std::collections::HashMap;

/// Checks that no lease token was used successfully after its message was leased again.
///
/// # Errors
/// [`Rule::LeaseFencing`] with both tokens.
pub fn check(history: &History) -> Result<(), Violation> {
    let mut granted: HashMap<LeaseToken, &Operation, DeterministicHash> = HashMap::default();
    let mut leases: Vec<(Position, LeaseToken, &Operation)> =
        Vec::with_capacity(history.operations.len());
    for operation in &history.operations {
        let Some((_, Reply::Received { token, deliveries, .. })) = operation.reply() else {
            continue;
        };
        if *token == LeaseToken::ZERO {
            continue;
        }
        if let Some(other) = granted.insert(*token, operation) {
            let explanation = format!(
                "token {token} was granted to {:?} and to {:?}",
                other.command, operation.command
            );
            let violation = Violation::new(Rule::LeaseFencing, operation.returned_us, explanation);
            return Err(violation.about(history, [other, operation]));
        }
        leases.extend(deliveries.iter().map(|delivered| (delivered.position, *token, operation)));
    }
    leases.sort_by_key(|(position, token, _)| (*position, *token));
    for operation in &history.operations {
        for held in settled_leases(operation) {
            let name = (held.position, held.token);
            let later = leases.partition_point(|(position, token, _)| (*position, *token) <= name);
            let mut later = leases[later..].iter().take_while(|lease| lease.0 == held.position);
            let is_before =
                |(_, _, grant): &&(_, _, &Operation)| grant.returned_us < operation.invoked_us;
            if let Some((_, token, grant)) = later.find(is_before) {
                let explanation = format!(
                    "the message at {} was leased to {:?} with token {token}, and then {:?} \
                     settled it with token {}",
                    held.position, grant.command, operation.command, held.token
                );
                let violation =
                    Violation::new(Rule::LeaseFencing, operation.returned_us, explanation);
                return Err(violation.about(history, [*grant, operation]));
            }
        }
    }
    Ok(())
}

/// The leases that an operation successfully settled (acknowledged, nacked or extended).
fn settled_leases(operation: &Operation) -> impl Iterator<Item = &LeaseRef> {
    let held: &[LeaseRef] = match operation.action.compact() {
        Some(
            Command::Acknowledge { held, .. }
            | Command::Nack { held, .. }
            | Command::Extend { held, .. },
        ) => held,
        Some(
            Command::Send { .. }
            | Command::Receive { .. }
            | Command::Delete { .. }
            | Command::Purge { .. }
            | Command::Configure { .. },
        )
        | None => &[],
    };
    let settled: &[bool] = match operation.reply() {
        Some((_, Reply::Settled(settled))) => settled,
        Some(_) | None => &[],
    };
    held.iter().zip(settled).filter(|(_, settled)| **settled).map(|(held, _)| held)
}
