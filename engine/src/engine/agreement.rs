//! Replicates the *agreement*: the cluster level (the feature version that all members support) and the cluster-wide
//! settings.
//!
//! Owns the level that each member reports, the agreement as of the last applied entry and, on a leader, the pending
//! settings request. An entry carries the whole agreement, so only the newest matters.
//! Next: `crate::agreement` for the values, `apply` for the entry, `snapshots` for its place in a snapshot.

mod revisions;

use super::apply::ApplyError;
use super::{Effects, Engine, respond_all};
use crate::agreement::{
    Agreement, AgreementStatus, LEVEL_DELIVERY_CONTRACT, LEVEL_MACHINE_VERSIONS, LEVEL_MAX,
    LEVEL_MIN, LEVEL_SERVED_MIN, MemberLevel, SettingsChange,
};
use crate::api::{AskError, Response, Token};
use crate::ids::{LogIndex, NodeId};
use crate::limits::Limits;
use crate::record::EntryKind;
use crate::state_machine::StateMachine;
use crate::state_machine::unstable::Capabilities;
use crate::time::{Micros, Now};
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::vec::Vec;
use revisions::Revisions;

/// Members that start together are connected within this time: twice the longest back-off of a dialer.
const ABSENT_MEMBER_WAIT: Micros = Micros::from_secs(1);

/// The current cluster level and replicated settings, and a leader's state for changing them.
#[derive(Debug)]
pub(super) struct AgreementState {
    /// The cluster level and the replicated settings, as of the last applied entry.
    agreed: Agreement,
    /// The highest cluster level that this member supports. While this is unset, the member never raises the level, and
    /// accepts any level that the build knows.
    own_level: Option<u16>,
    /// The operator's limit on raises. Unlike `own_level`, it does not restrict what this member can apply.
    level_hold: Option<u16>,
    /// The highest supported cluster level that each other member last reported.
    levels: BTreeMap<NodeId, u16>,
    /// The version of the state machine on each connected member.
    machine_versions: BTreeMap<NodeId, u8>,
    /// On a leader: the index of the last control entry (such as a settings or user change) that it appended.
    appended: Option<LogIndex>,
    /// On a leader: whether its machine is trying a migration, and the last entry with which it has begun one.
    is_trying_migration: bool,
    migration: LogIndex,
    /// The request that waits for the `appended` entry to be applied.
    waiting: Option<Token>,
    /// Since when this leader could have raised a level at which it serves nobody.
    raise_wanted_at: Option<Micros>,
    revisions: Revisions,
}

impl AgreementState {
    pub(super) fn new(limits: &Limits) -> Self {
        Self {
            agreed: Agreement::of_release(limits),
            own_level: None,
            level_hold: None,
            levels: BTreeMap::new(),
            machine_versions: BTreeMap::new(),
            appended: None,
            is_trying_migration: false,
            migration: LogIndex::ZERO,
            waiting: None,
            raise_wanted_at: None,
            revisions: Revisions::default(),
        }
    }

    pub(super) fn pending_request_count(&self) -> usize {
        usize::from(self.waiting.is_some())
    }
}

impl<S: StateMachine> Engine<S> {
    /// Records the highest level that a member supports; see
    /// [`Replica::note_level`](crate::replica::Replica::note_level).
    pub fn note_level(&mut self, node: NodeId, level: u16) {
        if node == self.raft.node() {
            self.agreeing.own_level = Some(level);
        } else {
            self.agreeing.levels.insert(node, level);
        }
    }

    pub(crate) fn forget_level(&mut self, node: NodeId) {
        self.agreeing.levels.remove(&node);
    }

    pub(crate) fn hold_level(&mut self, level: Option<u16>) {
        self.agreeing.level_hold = level;
    }

    pub(crate) fn note_machine_version(&mut self, node: NodeId, version: Option<u8>) {
        match version {
            Some(version) => self.agreeing.machine_versions.insert(node, version),
            None => self.agreeing.machine_versions.remove(&node),
        };
    }

    /// The nodes that have reported their level since this one started.
    pub(super) fn known_peers(&self) -> impl Iterator<Item = NodeId> {
        self.agreeing.levels.keys().copied()
    }

    pub(crate) fn peer_level(&self, node: NodeId) -> u16 {
        self.agreeing.levels.get(&node).copied().unwrap_or(LEVEL_MIN)
    }

    pub(crate) fn own_level(&self) -> u16 {
        self.agreeing.own_level.unwrap_or(LEVEL_MIN)
    }

    /// The cluster level and the replicated settings, as of the last applied entry.
    #[must_use]
    pub fn agreement(&self) -> &Agreement {
        &self.agreeing.agreed
    }

    /// The cluster level and the replicated settings, with each member's supported level and reachability.
    #[must_use]
    pub fn agreement_status(&self, now: Micros) -> AgreementStatus {
        let members = self.raft.membership().members().iter();
        AgreementStatus {
            // Redact `id_secret`: only members may know it.
            agreement: Agreement { id_secret: 0, ..self.agreeing.agreed },
            level_max: self.own_level(),
            members: members.map(|member| self.member_level(member.node, now)).collect(),
        }
    }

    /// Whether this member supports a higher level than the cluster has agreed on, as during a rolling upgrade.
    pub(super) fn is_ahead_of_cluster_level(&self) -> bool {
        self.agreeing.own_level > Some(self.agreeing.agreed.level)
    }

    /// Whether clients have to wait for a raise. A replica without a level of its own writes logs of level 1, for tests.
    pub(super) fn is_below_served_level(&self) -> bool {
        self.agreeing.agreed.level < LEVEL_SERVED_MIN && self.own_level() >= LEVEL_SERVED_MIN
    }

    fn member_level(&self, node: NodeId, now: Micros) -> MemberLevel {
        let is_own = node == self.raft.node();
        let hold = self.agreeing.level_hold.unwrap_or(u16::MAX).max(self.agreeing.agreed.level);
        let level = match is_own {
            true => self.agreeing.own_level.map(|level| level.min(hold)),
            false => self.agreeing.levels.get(&node).copied(),
        };
        MemberLevel { node, level, is_there: is_own || self.raft.is_near(node, now) }
    }

    /// Raises the cluster level as soon as every member supports a higher one, and updates the limit on the state's
    /// size. An unreachable member prevents a raise, because it may return with an older build.
    #[inline]
    pub(super) fn append_agreement_if_changed(&mut self, now: Now) {
        if self.is_ahead_of_cluster_level() {
            self.raise_level(now);
        }
        if self.machine.version() > self.agreeing.agreed.machine_version {
            self.raise_machine_version(now);
        }
        self.append_state_size_limit_if_changed(now);
    }

    /// Raises the state machine's version to the lowest among the members, if all are reachable.
    #[cold]
    fn raise_machine_version(&mut self, now: Now) {
        let agreed = self.agreeing.agreed;
        self.agreeing.is_trying_migration = false;
        // A build that cannot read the log must not bar the way back to one that can.
        let has_failed = self.machine.detached().is_some_and(|it| it.failure().is_some());
        if agreed.level < LEVEL_MACHINE_VERSIONS || has_failed || !self.may_append_control_entry() {
            return;
        }
        let versions = self.machine_versions_of_others(now.monotonic).map(|(_, version)| version);
        let machine_version = versions.fold(self.machine.version(), u8::min);
        if machine_version <= agreed.machine_version {
            return;
        }
        // A conversion that fails after the entry would stop all members, with no way back.
        let is_settled = self.applied_index == self.raft.last_index() && !self.has_open_batch();
        let machine = self.machine.detached_mut();
        let can_migrate = machine
            .map_or(Some(true), |it| it.can_migrate(machine_version, is_settled, now.monotonic));
        self.agreeing.is_trying_migration = can_migrate.is_none();
        if can_migrate == Some(true) {
            let next = Agreement { machine_version, ..agreed };
            self.append_control_entry(now, None, |payload| next.write(payload));
            if self.machine.is_migratable() {
                self.agreeing.migration = self.raft.last_index();
            }
        }
    }

    /// One that is unreachable may return with the agreed version.
    fn machine_versions_of_others(&self, now: Micros) -> impl Iterator<Item = (NodeId, u8)> {
        let members = self.raft.membership().members().iter().map(|member| member.node);
        let others = members.chain(self.raft.followed()).filter(|node| *node != self.raft.node());
        others.map(move |node| match self.agreeing.machine_versions.get(&node) {
            Some(version) if self.raft.is_near(node, now) => (node, *version),
            _ => (node, self.agreeing.agreed.machine_version),
        })
    }

    /// On a leader whose machine is newer than the agreed version: a member that keeps that from rising.
    pub(crate) fn member_holding_back_machine(&self, now: Micros) -> Option<NodeId> {
        let agreed = self.agreeing.agreed.machine_version;
        if self.machine.version() <= agreed || !self.raft.is_leader() {
            return None;
        }
        self.machine_versions_of_others(now).find(|it| it.1 <= agreed).map(|(node, _)| node)
    }

    pub(crate) fn is_trying_migration(&self) -> bool {
        self.agreeing.is_trying_migration
    }

    /// Whether a command would be checked by one version of the machine, and applied by the next.
    pub(super) fn is_migration_pending(&self) -> bool {
        self.agreeing.is_trying_migration || self.agreeing.migration > self.applied_index
    }

    #[cold]
    fn raise_level(&mut self, now: Now) {
        if !self.may_append_control_entry() {
            return;
        }
        // Include removed members that still receive the log.
        let members = self.raft.membership().members().iter().map(|member| member.node);
        let nodes = members.chain(self.raft.followed());
        let levels = Vec::from_iter(nodes.map(|node| self.member_level(node, now.monotonic)));
        let of_all = levels.iter().map(|it| it.level.filter(|_| it.is_there)).min().flatten();
        // Nobody is served below that level, so the raise waits only briefly for an absent member. Only a cluster without
        // data goes further, since that member may be held at the level of the last release.
        let is_due = self.is_below_served_level()
            && now.monotonic.since(*self.agreeing.raise_wanted_at.get_or_insert(now.monotonic))
                >= ABSENT_MEMBER_WAIT;
        let of_quorum = levels.iter().filter_map(|it| it.level).min().filter(|_| is_due);
        let is_new = self.agreeing.agreed.level == LEVEL_MIN && self.sessions.is_unused();
        let quorum_max = if is_new { LEVEL_MAX } else { LEVEL_SERVED_MIN };
        let level = of_all.max(of_quorum.map(|it| it.min(quorum_max))).unwrap_or(LEVEL_MIN);
        // A leader that removes itself is no member any more, but it still writes and applies this entry.
        let own = self.member_level(self.raft.node(), now.monotonic).level.unwrap_or(LEVEL_MIN);
        crate::probes::Probe(
            "a leader that removes itself supports a lower level than the members",
        )
        .hit_if(own < level);
        let level = level.min(own);
        // A raise to a level at which this build serves nobody would only bar the way back.
        if level <= self.agreeing.agreed.level
            || level < LEVEL_SERVED_MIN && own >= LEVEL_SERVED_MIN
        {
            return;
        }
        let since = self.raft.next_index();
        let mut next =
            Agreement { level, since, state: self.state_size_limit(level), ..self.agreeing.agreed };
        if next.id_secret == 0 {
            next.id_secret = self.raft.mint().max(1);
        }
        self.append_control_entry(now, None, |payload| next.write(payload));
    }

    /// Whether a new control entry, such as a settings change, may be appended. All earlier ones, from any leader, must
    /// be applied first, so that the new one does not overwrite their changes.
    pub(super) fn may_append_control_entry(&self) -> bool {
        let is_under_way = self.agreeing.appended.is_some_and(|index| index > self.applied_index);
        self.has_applied_earlier_terms() && !is_under_way && self.raft.transferring_to().is_none()
    }

    /// Whether this leader has applied all committed entries of earlier terms.
    pub(super) fn has_applied_earlier_terms(&self) -> bool {
        self.raft.term_at(self.applied_index) == Some(self.raft.term())
    }

    /// Appends a control entry, such as a settings change or a user change. The request `token` is answered when the
    /// entry is applied.
    pub(super) fn append_control_entry(
        &mut self,
        now: Now,
        token: Option<Token>,
        write: impl FnOnce(&mut Vec<u8>),
    ) {
        self.agreeing.appended =
            Some(self.append_entry_with_payload(now, EntryKind::Control, write));
        self.agreeing.waiting = token.or(self.agreeing.waiting);
    }

    /// Proposes an operator's settings change. Answered when it is applied.
    pub(super) fn change_settings(
        &mut self,
        now: Now,
        token: Token,
        change: &SettingsChange,
    ) -> Result<(), AskError> {
        let settings = self.agreeing.agreed.settings.changed(change)?;
        self.check_may_append_control_entry()?;
        let next = Agreement { settings, ..self.agreeing.agreed };
        self.append_control_entry(now, Some(token), |payload| next.write(payload));
        Ok(())
    }

    /// Checks that a control entry, such as a settings change, may be proposed now: no other may be pending.
    pub(super) fn check_may_append_control_entry(&self) -> Result<(), AskError> {
        let may = self.agreeing.waiting.is_none() && self.may_append_control_entry();
        may.then_some(()).ok_or(AskError::Pending)
    }

    /// Checks that this member supports the cluster level and the machine's version in a committed entry.
    pub(super) fn check_agreement_supported(&self, agreed: &Agreement) -> Result<(), ApplyError> {
        let Agreement { level, machine_version, .. } = *agreed;
        let spoken = self.agreeing.own_level.unwrap_or(LEVEL_MAX);
        if level > spoken {
            let why = format!(
                "the cluster is at feature level {level}, but this build supports only {spoken}"
            );
            return Err(why.into());
        }
        if machine_version > self.machine.version() {
            let why = format!(
                "the members agree on version {machine_version} of the state machine, and this build has version {}",
                self.machine.version()
            );
            return Err(why.into());
        }
        Ok(())
    }

    /// Answers the request that waits for this entry, if any.
    pub(super) fn answer_control_request(&mut self, index: LogIndex, effects: &mut Effects<S>) {
        let is_awaited = self.agreeing.appended == Some(index);
        respond_all(
            self.agreeing.waiting.take_if(|_| is_awaited),
            &self.membership_changed_response(index),
            effects,
        );
    }

    /// Puts the cluster level and the settings in `agreed` into effect from entry `index` on.
    pub(super) fn apply_level_and_settings(&mut self, index: LogIndex, agreed: Agreement) {
        self.agreeing.agreed = agreed;
        self.note_revision(index);
        self.raft.note_agreement(agreed.since);
        self.sessions.limit(&agreed.settings);
        if agreed.level >= LEVEL_DELIVERY_CONTRACT {
            self.sessions.weigh_replies_with(self.machine.reply_weigher());
        }
        self.machine.agree(index, &agreed);
        self.update_senders_verified_since(index);
    }

    /// On loss of leadership: tells the client of a pending settings change that its outcome is unknown.
    pub(super) fn abandon_control_request(
        &mut self,
        leader: Option<NodeId>,
        effects: &mut Effects<S>,
    ) {
        (self.agreeing.appended, self.agreeing.raise_wanted_at) = (None, None);
        (self.agreeing.is_trying_migration, self.agreeing.migration) = (false, LogIndex::ZERO);
        respond_all(self.agreeing.waiting.take(), &Response::Unknown { leader }, effects);
    }
}
