//! A body is kept while its message or a copy of it is in a queue, and no longer, wherever relocation has put it.
//!
//! Clients cannot see a body that is kept too long, so this rule asks a node's state machine. Next: `queues` for the
//! messages that are left.

use super::queues::QueueModel;
use super::{Rule, Violation};
use crate::history::CommittedLog;
use engine::ids::{LogIndex, NodeId, Position};
use engine::record::EntryKind;
use engine::state_machine::StateMachine;
use engine::state_machine::unstable::Capabilities;
use queues::Queues;
use std::collections::{BTreeMap, BTreeSet};

/// The bytes before each body in a relocation entry: the index and offset that it comes from, and its length.
const RELOCATED_HEADER_BYTES: usize = 16;

/// The bodies that a relocation entry moves: where each was, and its offset in `payload`.
fn relocated(payload: &[u8]) -> impl Iterator<Item = (Position, u32)> {
    let mut at = 1;
    core::iter::from_fn(move || {
        let (index, rest) = payload.get(at..)?.split_first_chunk()?;
        let (offset, rest) = rest.split_first_chunk()?;
        let (index, offset) = (LogIndex(u64::from_le_bytes(*index)), u32::from_le_bytes(*offset));
        let start = at + RELOCATED_HEADER_BYTES;
        at = start + u32::from_le_bytes(*rest.first_chunk()?) as usize;
        Some((Position { index, offset }, start as u32))
    })
}

/// The length of each body that the model still needs, by its present position in the log.
fn locate(log: &CommittedLog, model: &QueueModel) -> BTreeMap<Position, u32> {
    let mut bodies = model.live_bodies();
    for entry in log.entries().iter().filter(|entry| entry.kind == EntryKind::Relocation) {
        for (from, offset) in relocated(&entry.payload) {
            if let Some(len) = bodies.remove(&from) {
                bodies.insert(Position { index: entry.index, offset }, len);
            }
        }
    }
    bodies
}

/// Compares the bodies that a node keeps with those of the model. Both must have applied the whole log.
pub(crate) fn check(
    at_us: u64,
    (node, machine): (NodeId, &Queues),
    log: &CommittedLog,
    model: &QueueModel,
) -> Result<(), Violation> {
    let broken = |what: String| {
        Err(Violation::new(Rule::NothingLost, at_us, format!("bodies: node {node} {what}")))
    };
    let (bodies, mut kept) = (locate(log, model), Vec::new());
    machine.live_entries(&mut kept);
    for (&position, &len) in &bodies {
        let payload = &log.entry(position.index).expect("bodies are in the log").payload;
        let body = &payload[position.offset as usize..][..len as usize];
        if kept.binary_search(&position.index).is_err() || !machine.is_live(position, body) {
            return broken(format!("does not keep the body at {position}, which a message needs"));
        }
    }
    let needed: BTreeSet<LogIndex> = bodies.keys().map(|position| position.index).collect();
    // Purged messages are freed over several turns.
    match kept.iter().find(|index| machine.is_tidy() && !needed.contains(index)) {
        Some(index) => broken(format!("keeps entry {index}, of which no message needs a body")),
        None => Ok(()),
    }
}
