//! Lets the applications of a run go on with a backup that was taken in the middle of it.
//!
//! They are replayed up to the last moment that the backup reflects. The calls in flight then have an unknown outcome,
//! and all later ones go to the restored node. So the contract's checker judges one history across the restore.

use super::QueueTest;
use super::applications::Applications;
use super::client::ClientOutput;
use super::late_restore::{Backup, DAY_SECONDS, QueueHost, describe_expiry, start_restored};
use crate::checkers::oracle::{Rule, Violation};
use crate::scenario::LogTimeRemedy;
use crate::support::streams::Stream;
use crate::workloads::contract::Restore;
use crate::worlds::lockstep::clock::EPOCH_US;
use crate::worlds::lockstep::world::{CheckResult, World};
use engine::agreement::LEVEL_SAFE_DEFAULTS;
use engine::api::{Ask, Token};
use engine::replica::driver::Input;
use engine::time::{Micros, Now};
use std::collections::BTreeMap;

/// The longest time between two turns of the restored node.
const STEP_US_MAX: u64 = 100_000;
const LATENCY_US: u64 = 1_000;
const OPERATOR: Token = Token(0);

impl World<'_, QueueTest> {
    pub(super) fn back_up_applications_if_due(&mut self) -> CheckResult {
        if self.own.applications.as_ref().is_some_and(|it| it.wants_backup(self.now_us))
            && let Some(leader) = self.leader_with_intact_disks()
            && !leader.drive.has_ever_failed()
        {
            let backup = self.back_up_member(leader)?;
            self.own.applications.as_mut().expect("they want it").end_recording(backup);
        }
        Ok(())
    }

    pub(super) fn check_restored_applications(&mut self) -> CheckResult {
        let Some(original) = &mut self.own.applications else { return Ok(()) };
        let Some((backup, mut applications, from_us)) = original.replay_to_backup() else {
            return Ok(());
        };
        let stream = &mut Stream::new(self.scenario.seed, "restore of applications");
        let restore = Restore {
            at_ms: from_us / 1_000,
            late_ms: stream.skewed(2, 400) * DAY_SECONDS * 1_000,
            resumed_ms: from_us / 1_000 + stream.between(1_000, 8_000),
        };
        let decision = stream.pick(&[LogTimeRemedy::Keep, LogTimeRemedy::Release]);
        applications.move_to_restored(restore);
        let limit_us = self.scenario.end_us().max(from_us + self.scenario.healing_ms * 1_000);
        let wall = Micros(EPOCH_US + from_us + restore.late_ms * 1_000);
        let now = Now { wall, ..Now::default() };
        let host = start_restored(&backup.header, &backup.file, &self.scenario.limits(), now);
        let mut run = RestoredRun { backup, host, applications, now_us: from_us };
        run.finish(restore, decision, limit_us).map_err(|mut it| {
            it.explanation += &format!(", after the restore of a backup from {} ms", restore.at_ms);
            it
        })?;
        original.scrutiny.restored += 1;
        Ok(())
    }
}

struct RestoredRun {
    backup: Backup,
    host: QueueHost,
    applications: Applications,
    /// The time of the applications, which skips the time between backup and restore.
    now_us: u64,
}

impl RestoredRun {
    fn finish(&mut self, restore: Restore, decision: LogTimeRemedy, limit_us: u64) -> CheckResult {
        let mut connections = BTreeMap::new();
        while !self.applications.is_finished {
            if self.now_us > limit_us {
                let what = "the applications have not drained their queues".to_owned();
                return Err(Violation::new(Rule::Progress, self.now_us, what));
            }
            let is_held = self.host.replica.timeline().hold().is_some();
            if is_held && self.now_us >= restore.resumed_ms * 1_000 {
                self.resume_expiry(decision)?;
            }
            for (token, response) in std::mem::take(&mut self.host.responses) {
                if let Some(connection) = connections.remove(&token) {
                    self.applications.handle_response(
                        self.now_us,
                        connection,
                        token.0,
                        response,
                    )?;
                }
            }
            self.applications.wake_beside(self.now_us, &self.host.replica)?;
            for (connection, output) in std::mem::take(&mut self.applications.outputs) {
                let ClientOutput::Send { request, call, .. } = output else { continue };
                connections.insert(Token(request), connection);
                self.host.run(call.into_input(self.host.now, Token(request)));
            }
            self.wait();
        }
        self.host.replica.check_invariants();
        Ok(())
    }

    fn resume_expiry(&mut self, decision: LogTimeRemedy) -> CheckResult {
        // Below level 11, a message that moves to another queue may expire there.
        if self.backup.source.replica.agreement().level >= LEVEL_SAFE_DEFAULTS
            && let Some(what) = describe_expiry(&self.backup, &self.host)
        {
            return Err(Violation::new(Rule::NothingLost, self.now_us, what));
        }
        self.host.run(Input::Ask { token: OPERATOR, ask: Ask::Time(decision.into()).into() });
        Ok(())
    }

    fn wait(&mut self) {
        let wake_us = self.applications.next_wake_us().unwrap_or(u64::MAX);
        let span_us = match self.host.responses.is_empty() {
            true => wake_us.saturating_sub(self.now_us).clamp(LATENCY_US, STEP_US_MAX),
            false => LATENCY_US,
        };
        self.now_us += span_us;
        self.host.advance(Micros(span_us));
        self.host.replica.note_steady(self.host.now, self.host.now.monotonic);
        self.host.run(Input::Turn);
        self.host.events.clear();
    }
}
