//! Shows the driver's state to the simulator. Next: `beliefs`.

use super::{Driver, Session};
use crate::beliefs::{self, Beliefs};
use tokio::time::Instant;

impl Driver {
    pub(super) fn report_beliefs(&mut self, now: Instant) {
        // After a failed write, the next turn follows at once and handles the lost connection.
        if !self.peers.events().is_empty() {
            return;
        }
        beliefs::report(|observer| {
            let window = match &self.session {
                Session::Open(window) => Some(window),
                Session::Closed { .. } | Session::Closing { .. } => None,
            };
            let waiting = self.waiting.iter().map(|call| &call.caller).chain(self.waits.callers());
            let callers = waiting.chain(window.into_iter().flat_map(|it| it.callers()));
            let view = self.peers.view();
            observer.on_turn(&Beliefs {
                client: self.number,
                now,
                term: self.leadership.term(),
                view: (view.term, view.membership_index),
                view_leader: view.leader,
                published: &self.published.borrow().cluster,
                connected: self.peers.connected().collect(),
                time: self.clock.estimated_time_range(self.now()),
                session: window.map(|it| it.belief()),
                window_max: self.options.max_commands_in_flight(),
                has_target: self.target.is_some(),
                is_paused: self.paused_until.is_some(),
                first_deadline: callers.map(|it| it.deadline).chain(self.asks.deadlines()).min(),
                next_overdue: self.next_overdue,
            });
        });
    }
}
