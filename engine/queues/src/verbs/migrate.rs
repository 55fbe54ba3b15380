//! Converts the state when the feature level rises. Next: `legacy` for the rules of each level.

use crate::legacy::Legacy;
use crate::state::State;
use crate::state::calls::QueueDeletionTable;
use crate::state::removals::Removals;
use crate::store::key::PerQueueIdParams;
use engine::agreement::{
    Agreement, LEVEL_DELIVERY_CONTRACT, LEVEL_IDEMPOTENT_CALLS, LEVEL_SAFE_DEFAULTS, LEVEL_SETTINGS,
};
use engine::ids::{LogIndex, Position};

impl State {
    /// Runs the migration of each level that the agreement at `index` has reached since `before`.
    pub(super) fn migrate(&mut self, before: Legacy, index: LogIndex, agreement: &Agreement) {
        let now = self.legacy;
        let begins = |level| now.has_level(level) && !before.has_level(level);
        if agreement.level >= LEVEL_SETTINGS && !self.queues.id_scope().is_per_queue() {
            self.queues.scope_ids_per_queue(PerQueueIdParams {
                secret: agreement.id_secret,
                since: index,
            });
            self.dedup.plain = self.messages.used_slot_count();
        }
        if begins(LEVEL_IDEMPOTENT_CALLS) {
            // Earlier creations and deletions of queues were not recorded, so assume that they all happened in this
            // entry.
            self.calls.deletions = QueueDeletionTable::all_deleted_at(index);
            let queues = self.queues.iter_mut().filter(|queue| !queue.meta.is_deleted);
            queues.for_each(|queue| queue.history.created = index);
        }
        if begins(LEVEL_DELIVERY_CONTRACT) {
            self.begin_contract(Position { index, offset: 0 });
        }
        if begins(LEVEL_SAFE_DEFAULTS) {
            self.begin_hiding_expired();
        }
        self.relink_buffers(before.reordering);
    }

    /// Derives the state that level 9 adds from what all members have in common.
    fn begin_contract(&mut self, here: Position) {
        for queue in self.queues.iter_mut() {
            queue.removals = Removals::from_totals(
                queue.sent_total - queue.len(),
                queue.dead_lettered_total,
                queue.history.acknowledged_total,
            );
        }
        for id in &self.subscriptions.replaying {
            let replay = self.queues[self.subscriptions.topic_of[id]].topic_mut().replay_mut(*id);
            (replay.history.1, replay.owed_after) = (here, here);
        }
        // The upgrade has restarted every member.
        self.outage.token_before_contract = self.token_last;
        self.note_outage(here.index, self.now);
    }
}
