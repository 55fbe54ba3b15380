//! Keeps a late or repeated change of a user or a setting from undoing a newer one.
//!
//! A leader knows what its own entries have changed. Any entry of another leader, and a snapshot, may have changed
//! anything. Only the leader checks, so none of this is replicated.

use crate::access::{AccessChange, USERS_MAX};
use crate::agreement::SettingsChange;
use crate::api::{AdminChange, AskError, Token};
use crate::engine::Engine;
use crate::ids::LogIndex;
use crate::state_machine::StateMachine;
use crate::time::Now;
use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;

/// Beyond this, all subjects count as just changed.
const SUBJECTS_MAX: usize = 2 * USERS_MAX;

#[derive(PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Subject {
    User(String),
    Strangers,
    DedupWindow,
    SessionsMax,
    RememberedIdsMax,
    StateBytesMax,
}

fn subjects_of(change: &AdminChange) -> Vec<Subject> {
    match change {
        AdminChange::Settings(SettingsChange {
            dedup_window_millis,
            sessions_max,
            remembered_ids_max,
        }) => {
            let all = [
                dedup_window_millis.and(Some(Subject::DedupWindow)),
                sessions_max.and(Some(Subject::SessionsMax)),
                remembered_ids_max.and(Some(Subject::RememberedIdsMax)),
            ];
            all.into_iter().flatten().collect()
        }
        AdminChange::StateBytesMax(_) => vec![Subject::StateBytesMax],
        AdminChange::Access(AccessChange::AdmitStrangers(_), _) => vec![Subject::Strangers],
        AdminChange::Access(
            AccessChange::Add { name, .. }
            | AccessChange::SetRights { name, .. }
            | AccessChange::Renew { name, .. }
            | AccessChange::Remove { name },
            _,
        ) => vec![Subject::User(name.clone())],
    }
}

/// The entry that last set each user and setting, even to the value that it had.
#[derive(Default, Debug)]
pub(super) struct Revisions {
    known: BTreeMap<Subject, LogIndex>,
    /// The revision of all others.
    floor: LogIndex,
    /// The subjects of the entry that this leader has appended last.
    appended: Vec<Subject>,
}

impl<S: StateMachine> Engine<S> {
    pub(in crate::engine) fn check_not_outdated(
        &self,
        seen: Option<LogIndex>,
        change: &AdminChange,
    ) -> Result<(), AskError> {
        self.check_may_append_control_entry()?;
        let Revisions { known, floor, .. } = &self.agreeing.revisions;
        let is_current = seen.is_some_and(|seen| {
            subjects_of(change).iter().all(|it| *known.get(it).unwrap_or(floor) <= seen)
                || self.changes_nothing(change)
        });
        is_current.then_some(()).ok_or(AskError::Outdated { applied: self.applied_index })
    }

    /// Whether a change is in effect already, as after its first attempt, or is invalid.
    fn changes_nothing(&self, change: &AdminChange) -> bool {
        let (agreed, access) = (self.agreement(), self.access());
        match change {
            AdminChange::Settings(change) => {
                agreed.settings.changed(change).ok().is_none_or(|it| it == agreed.settings)
            }
            AdminChange::StateBytesMax(bytes) => {
                *bytes == agreed.state.is_set.then_some(agreed.state.bytes_max)
            }
            AdminChange::Access(change, _) => {
                access.resolve_change(change).ok().is_none_or(|it| access.has_applied(&it))
            }
        }
    }

    /// Proposes a change. It is answered when it is applied.
    pub(in crate::engine) fn make_change(
        &mut self,
        now: Now,
        token: Token,
        change: &AdminChange,
    ) -> Result<(), AskError> {
        match change {
            AdminChange::Settings(change) => self.change_settings(now, token, change),
            AdminChange::StateBytesMax(bytes) => self.set_state_size_limit(now, token, *bytes),
            AdminChange::Access(change, dependents) => {
                self.change_access(now, token, change, *dependents)
            }
        }?;
        self.agreeing.revisions.appended = subjects_of(change);
        Ok(())
    }

    /// Notes that the entry or snapshot at `index` has set users or settings.
    pub(in crate::engine) fn note_revision(&mut self, index: LogIndex) {
        let revisions = &mut self.agreeing.revisions;
        if self.agreeing.appended == Some(index) && revisions.known.len() < SUBJECTS_MAX {
            revisions.known.extend(revisions.appended.drain(..).map(|it| (it, index)));
        } else {
            *revisions = Revisions { floor: index, ..Revisions::default() };
        }
    }
}
