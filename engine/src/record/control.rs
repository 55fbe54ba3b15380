//! The types of [`EntryKind::Control`] entries. The first byte of the payload tells them apart.

use super::EntryKind;
use crate::encoding::{self, WireError};
use bincode::BorrowDecode;

/// The type of a control entry, which changes cluster-wide state. A node stops if it encounters a type that its build
/// does not know.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Control {
    /// Disks are short of space, or no longer.
    Shortage = 1,
    /// The feature level and the cluster-wide settings.
    Agreement = 2,
    /// The error bound of timestamps.
    StampBound = 3,
    /// A change of users or permissions.
    Users = 4,
    /// A clock jump, or its correction.
    TimeChange = 6,
    /// A command that the leader issues for the state machine.
    LeaderCommand = 7,
}

impl Control {
    /// The tag that identifies this type of control entry: the first byte of its payload.
    pub const fn tag(self) -> u8 {
        self as u8
    }

    /// The type of a control entry, from the first byte of its payload; `None` if it is unknown.
    pub fn from_payload(payload: &[u8]) -> Option<Self> {
        let all = [
            Self::Shortage,
            Self::Agreement,
            Self::StampBound,
            Self::Users,
            Self::TimeChange,
            Self::LeaderCommand,
        ];
        all.into_iter().find(|control| payload.first() == Some(&control.tag()))
    }

    /// Decodes the payload of a control entry of this type; `None` for any other entry.
    pub(crate) fn read<'a, T: BorrowDecode<'a, ()>>(
        self,
        kind: EntryKind,
        what: &'static str,
        payload: &'a [u8],
    ) -> Result<Option<T>, WireError> {
        let rest = payload.strip_prefix(&[self.tag()]).filter(|_| kind == EntryKind::Control);
        rest.map(|rest| encoding::decode(what, rest)).transpose()
    }
}
