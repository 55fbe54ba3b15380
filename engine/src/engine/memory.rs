//! Derives the limit on the state's size from the members' memory, and reports resource usage.
//!
//! Owns the memory size that each member has reported. The bound itself is part of the agreement, so it changes at one
//! entry on all members. Next: `crate::limits::usage` for the values, `queues::verbs::admit` for what happens at the bound.

use super::Engine;
use crate::agreement::{Agreement, LEVEL_IDEMPOTENT_CALLS, OutOfRange, StateSizeLimit};
use crate::api::{AskError, Token};
use crate::ids::NodeId;
use crate::limits::bounds::STATE_BYTES_MAX;
use crate::limits::memory_budget::MemoryBudget;
use crate::limits::usage::{Pool, PoolUse, Usage};
use crate::limits::{STATE_LIMIT_BYTES_MAX, STATE_LIMIT_BYTES_MIN};
use crate::state_machine::StateMachine;
use crate::state_machine::unstable::Capabilities;
use crate::time::Now;

impl<S: StateMachine> Engine<S> {
    /// See [`Replica::note_memory`](crate::replica::Replica::note_memory).
    pub fn note_memory(&mut self, node: NodeId, bytes: u64) {
        if node == self.raft.node() {
            self.bodies.limit_cache(MemoryBudget::of(Some(bytes)).buffer_bytes());
        }
        if node == self.raft.node() || self.raft.membership().contains(node) {
            self.memory.insert(node, bytes);
        }
    }

    /// The usage and the limit of each resource pool, as of the last applied entry.
    #[must_use]
    pub fn usage(&self) -> Usage {
        let mut usage = Usage::default();
        self.machine.usage(self.sessions.state_bytes(), &mut usage);
        if let Some(bytes) = self.machine.detached().and_then(|it| it.state_bytes()) {
            usage.pools.push(PoolUse::new(Pool::State, bytes, self.agreement().state.bytes_max));
        }
        let sessions_max = self.agreement().settings.sessions_max;
        usage.pools.push(PoolUse::new(Pool::Sessions, self.sessions.len() as u64, sessions_max));
        usage.pools.extend([self.watch_pool_usage(), self.request_pool_usage()]);
        usage.is_bound_set = self.agreement().state.is_set;
        let members = self.raft.membership().members().iter();
        usage.memory.extend(members.filter_map(|it| Some((it.node, *self.memory.get(&it.node)?))));
        usage
    }

    /// The limit on the state's size that is derived from the members' memory. It rises only once all members have
    /// reported their memory: a new leader may not have heard yet from the member with the least memory.
    fn default_state_size_limit(&self) -> StateSizeLimit {
        let members = self.raft.membership().members().iter();
        let before = self.agreement().state.bytes_max;
        let each = members.map(|member| {
            self.memory
                .get(&member.node)
                .map_or(before, |bytes| MemoryBudget::of(Some(*bytes)).state_bytes())
        });
        StateSizeLimit { bytes_max: each.fold(STATE_BYTES_MAX.get(), u64::min), is_set: false }
    }

    /// The limit on the state's size to put into an agreement entry of cluster level `level`.
    pub(super) fn state_size_limit(&self, level: u16) -> StateSizeLimit {
        let agreed = self.agreement().state;
        if level < LEVEL_IDEMPOTENT_CALLS || agreed.is_set {
            agreed
        } else {
            self.default_state_size_limit()
        }
    }

    /// On a leader: logs a new limit on the state's size if the members or their memory have changed.
    pub(super) fn append_state_size_limit_if_changed(&mut self, now: Now) {
        let agreed = *self.agreement();
        let state = self.state_size_limit(agreed.level);
        if state != agreed.state && self.may_append_control_entry() {
            self.append_control_entry(now, None, |payload| {
                Agreement { state, ..agreed }.write(payload)
            });
        }
    }

    /// Proposes an operator's limit on the state's size; `None` restores the default. Answered when it is applied.
    pub(super) fn set_state_size_limit(
        &mut self,
        now: Now,
        token: Token,
        bytes_max: Option<u64>,
    ) -> Result<(), AskError> {
        let (min, max) = (STATE_LIMIT_BYTES_MIN, STATE_LIMIT_BYTES_MAX);
        let state = match bytes_max {
            None => self.default_state_size_limit(),
            Some(value) if (min..=max).contains(&value) => {
                StateSizeLimit { bytes_max: value, is_set: true }
            }
            Some(value) => {
                return Err(
                    OutOfRange { setting: "state_bytes_max".into(), value, min, max }.into()
                );
            }
        };
        self.check_may_append_control_entry()?;
        let next = Agreement { state, ..*self.agreement() };
        self.append_control_entry(now, Some(token), |payload| next.write(payload));
        Ok(())
    }
}
