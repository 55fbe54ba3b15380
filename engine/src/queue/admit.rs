//! What is refused while a pool is at its bound. Since level 8.
//!
//! Owns the bounds. The decision is part of applying, so it is the same on every member, and a repeated send is still
//! recognised. A command is refused if it adds to a pool that is full already, so one command may go beyond a bound.
//! Nothing that delivers, settles or removes is refused for the state. Next: `accounts` for the figures.

use super::accounts::labels_bytes;
use super::machine::Queues;
use super::protocol::codec::SentView;
use super::protocol::operation::{Action, QueueSettings, SendOptions};
use crate::agreement::Agreement;
use crate::limits::bounds::{CALLS_MAX, KEYS_MAX, REMEMBERED_IDS_MAX, STATE_BYTES_MAX};
use crate::usage::{Full, Pool, PoolUse, Usage, weight};
use alloc::boxed::Box;
use alloc::string::String;

/// However small the state's bound, this many calls are remembered.
const CALLS_MIN: u64 = 1_024;

/// Boxed, because every send passes one.
pub(super) type Admitted = Result<(), Box<Full>>;

/// The bounds that follow from the members' agreement.
#[derive(Debug)]
pub(super) struct Bounds {
    state_bytes: u64,
    ids: u64,
    calls: u64,
}

impl Bounds {
    pub(super) const NONE: Self = Self { state_bytes: u64::MAX, ids: u64::MAX, calls: u64::MAX };

    pub(super) fn of(agreement: &Agreement) -> Self {
        let state_bytes = agreement.state.bytes_max;
        // Calls are not refused for the state, since they free it. So their own bound has to fit the memory.
        let calls = (state_bytes / 4 / weight::CALL).max(CALLS_MIN).min(CALLS_MAX.get());
        let ids = agreement.settings.remembered_ids_max.min(REMEMBERED_IDS_MAX.get());
        Self { state_bytes, ids, calls }
    }
}

/// All but the last eighth of a pool, which is kept for others.
fn most_of(max: u64) -> u64 {
    max - max / 8
}

pub(super) fn keys_per_queue_max() -> u64 {
    most_of(KEYS_MAX.get())
}

impl Queues {
    #[inline]
    fn state(&self, sessions_bytes: u64) -> PoolUse {
        PoolUse::new(Pool::State, self.own_bytes() + sessions_bytes, self.bounds.state_bytes)
    }

    #[inline]
    fn ids(&self) -> PoolUse {
        PoolUse::new(Pool::Ids, self.gone(), self.bounds.ids)
    }

    fn all_keys(&self) -> PoolUse {
        PoolUse::new(Pool::Keys, self.send_keys.weight(), KEYS_MAX.get())
    }

    fn receives(&self) -> PoolUse {
        PoolUse::new(Pool::Receives, self.calls.receives.weight(), self.bounds.calls)
    }

    pub(super) fn report_usage(&self, sessions_bytes: u64, usage: &mut Usage) {
        let calls = PoolUse::new(Pool::Calls, self.calls.done.weight(), most_of(self.bounds.calls));
        usage.pools.extend([self.state(sessions_bytes), self.ids(), self.all_keys()]);
        usage.pools.extend(self.has_calls.then(|| [calls, self.receives()]).into_iter().flatten());
        (usage.largest, usage.crowded) = (self.largest(), self.crowded());
    }

    /// Admits a send unless one of its messages is new and meets a full pool.
    #[inline]
    pub(super) fn admit_send<'a>(
        &self,
        all: impl Iterator<Item = (SentView<'a>, Option<&'a SendOptions>)>,
        has_keys: bool,
        is_transient: bool,
    ) -> Admitted {
        let is_full = self.state(self.accounts.sessions_bytes).is_full() || self.ids().is_full();
        match self.has_calls && (is_full || has_keys || self.catalog.shares > 0) {
            true => self.admit_each(all, is_transient),
            false => Ok(()),
        }
    }

    #[inline(never)]
    fn admit_each<'a>(
        &self,
        all: impl Iterator<Item = (SentView<'a>, Option<&'a SendOptions>)>,
        is_transient: bool,
    ) -> Admitted {
        for (sent, options) in all {
            let queue = core::str::from_utf8(sent.to).expect("parsing checked UTF-8");
            self.messages.work.charge_rationed(1, 1);
            let line = self.find_queue(queue);
            let key = options.and_then(|options| options.key.as_ref()).map(|(key, _)| key);
            let [share, own_keys] = line.map_or([None; 2], |line| self.pools_of(line));
            let pools = [
                share,
                Some(self.state(self.accounts.sessions_bytes)),
                (!is_transient).then(|| self.ids()),
                key.and(own_keys),
                key.map(|_| self.all_keys()),
            ];
            let Some(full) = pools.into_iter().flatten().find(PoolUse::is_full) else { continue };
            let has_key = line.zip(key).is_some_and(|(line, key)| self.has_key(line, key));
            if !has_key && !self.knows_id(queue, &sent) {
                return Err(self.refusal(full, line));
            }
        }
        Ok(())
    }

    /// Admits settings unless the state is full and they add a queue or labels. Limits and shares can always be set.
    pub(super) fn admit_settings(&self, queue: &str, settings: &QueueSettings) -> Admitted {
        let is_missing = |name: &String| self.find_queue(name).is_none();
        let grows = self.find_queue(queue).is_none_or(|line| {
            let line = &self.lines[line as usize];
            let dead_letter = &settings.retention.dead_letter;
            labels_bytes(settings) > line.life.settings.as_deref().map_or(0, labels_bytes)
                || *dead_letter != line.retention().dead_letter
                    && dead_letter.iter().any(is_missing)
        });
        if grows { self.admit_growth() } else { Ok(()) }
    }

    /// Admits something new unless the state is full.
    pub(super) fn admit_growth(&self) -> Admitted {
        self.admit_to(self.state(self.accounts.sessions_bytes))
    }

    /// Admits a call that has to be remembered. The last places are kept for those that free the state.
    pub(super) fn admit_call(&self, action: &Action) -> Admitted {
        let max = match action {
            Action::Purge | Action::Delete => self.bounds.calls,
            _ => most_of(self.bounds.calls),
        };
        self.admit_to(PoolUse::new(Pool::Calls, self.calls.done.weight(), max))
    }

    /// Admits a receive that has to be remembered.
    pub(super) fn admit_receive(&self) -> Admitted {
        self.admit_to(self.receives())
    }

    fn admit_to(&self, pool: PoolUse) -> Admitted {
        if self.has_calls && pool.is_full() { Err(self.refusal(pool, None)) } else { Ok(()) }
    }

    #[cold]
    fn refusal(&self, usage: PoolUse, line: Option<u32>) -> Box<Full> {
        STATE_BYTES_MAX.note_if(usage.pool == Pool::State);
        REMEMBERED_IDS_MAX.note_if(usage.pool == Pool::Ids);
        KEYS_MAX.note_if(matches!(usage.pool, Pool::Keys | Pool::QueueKeys));
        CALLS_MAX.note_if(matches!(usage.pool, Pool::Calls | Pool::Receives));
        let queue = match usage.pool {
            Pool::Share | Pool::QueueKeys => line.map(|line| self.queue_use(line)),
            Pool::State | Pool::Keys => self.largest(),
            Pool::Ids | Pool::Calls | Pool::Receives => None,
            Pool::Sessions | Pool::Watches | Pool::Requests => unreachable!("the engine's pools"),
        };
        Box::new(Full::new(usage, queue))
    }
}
