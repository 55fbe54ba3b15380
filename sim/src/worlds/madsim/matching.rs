//! Matches the calls of clients with the commands that took effect in the log.
//!
//! A matching of intervals and points: a call may have caused an effect that occurred while it was in flight and has
//! the same content and reply. A greedy pass, earliest return first, is optimal if all calls are of one kind. Waiting
//! receives and calls with unknown outcome can mislead it, so augmenting paths (Kuhn, 1955) then complete the matching.
//! Next: `explain`.

use super::calls::{Call, EffectiveCommand, without_lengths};
use crate::history::Action;
use crate::history::request::Request;
use crate::worlds::real_nodes::library::{self, is_placeholder};
use engine::hlc::Hlc;
use queues::{Action as QueueAction, FilterChoice, Invalid, Outcome, Refusal, Reply, TopicAction};
use std::collections::{BTreeMap, BTreeSet};

/// The origin of a command that took effect in the log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum EffectOrigin {
    /// No call is matched yet.
    Nobody,
    /// The call with this number.
    Call(usize),
    /// An attempt of this long-polling receive that brought its caller no messages. One call may have many.
    EmptyAttempt(usize),
    /// The client library sent the command on its own; see [`is_sent_by_library`].
    Library,
}

/// Calls and effects with the same content.
#[derive(Default)]
struct SameContentGroup {
    calls: Vec<usize>,
    effects: Vec<usize>,
}

/// A matching of effects with the calls that caused them.
pub(super) struct CallMatching<'a> {
    calls: &'a [Call],
    effects: &'a [EffectiveCommand],
    /// The reply of each effect, as the client library exposes it.
    exposed: Vec<Reply>,
    owners: Vec<EffectOrigin>,
    by_call: BTreeMap<usize, usize>,
    /// The calls whose answers need no effect.
    reads: BTreeSet<usize>,
}

impl<'a> CallMatching<'a> {
    /// Matches effects, which are in the order of the log, with calls.
    pub(super) fn new(
        calls: &'a [Call],
        effects: &'a [EffectiveCommand],
        reads: &BTreeSet<usize>,
    ) -> Self {
        let exposed = effects.iter().map(|effect| as_seen_by_caller(&effect.reply)).collect();
        let owners = vec![EffectOrigin::Nobody; effects.len()];
        let mut matched = Self {
            calls,
            effects,
            exposed,
            owners,
            by_call: BTreeMap::new(),
            reads: reads.clone(),
        };
        let mut groups: BTreeMap<Vec<u8>, SameContentGroup> = BTreeMap::new();
        for (number, call) in calls.iter().enumerate() {
            if let Action::Command(command) = &call.action {
                groups.entry(matching_key(command)).or_default().calls.push(number);
            }
        }
        for (ordinal, effect) in effects.iter().enumerate() {
            if is_sent_by_library(effect) {
                matched.owners[ordinal] = EffectOrigin::Library;
            } else {
                groups.entry(matching_key(&effect.command)).or_default().effects.push(ordinal);
            }
        }
        groups.values().for_each(|group| matched.match_group(group));
        groups.values().for_each(|group| matched.match_unseen_deliveries(group));
        matched
    }

    /// A waiting receive may lease messages that its caller never sees. Its session then gives them back, or is not used
    /// again. Messages that a caller did see are never given back.
    fn match_unseen_deliveries(&mut self, group: &SameContentGroup) {
        for &ordinal in &group.effects {
            let EffectiveCommand { at_us, name, command, reply, .. } = &self.effects[ordinal];
            let is_waiting = |call: &&usize| {
                self.calls[**call].is_waiting && self.calls[**call].may_take_effect_at(*at_us)
            };
            let is_unseen = match self.owners[ordinal] {
                EffectOrigin::Nobody => true,
                EffectOrigin::Call(call) => !self.calls[call].is_answered(),
                EffectOrigin::EmptyAttempt(_) | EffectOrigin::Library => false,
            };
            let Some(call) = group.calls.iter().find(is_waiting).filter(|_| is_unseen) else {
                continue;
            };
            let Some(undo) = reply.return_command(&command.encode()) else { continue };
            let next =
                (ordinal + 1..self.effects.len()).find(|it| self.effects[*it].name.0 == name.0);
            match next {
                Some(next) if self.effects[next].command.encode() != undo => continue,
                Some(next) => self.owners[next] = EffectOrigin::Library,
                None => {}
            }
            if self.owners[ordinal] == EffectOrigin::Nobody {
                self.owners[ordinal] = EffectOrigin::EmptyAttempt(*call);
            }
        }
    }

    /// The effect that a call had, if it is known to have had one.
    pub(super) fn effect_of(&self, call: usize) -> Option<usize> {
        self.by_call.get(&call).copied()
    }

    /// The reply to a command that equals this call, took effect during it, and is matched with no call.
    pub(super) fn unclaimed_reply_for(&self, call: usize) -> Option<&Reply> {
        let call = &self.calls[call];
        let Action::Command(command) = &call.action else { return None };
        let found = self.effects.iter().zip(&self.owners).position(|(effect, owner)| {
            *owner == EffectOrigin::Nobody
                && call.may_take_effect_at(effect.at_us)
                && matching_key(&effect.command) == matching_key(command)
        });
        Some(&self.exposed[found?])
    }

    /// The applied commands whose reply no caller saw (empty polls of long-polling receives, and the library's own
    /// commands), each with its client's number (0 if unknown).
    pub(super) fn background_effects(&self) -> impl Iterator<Item = (usize, u64)> {
        self.owners.iter().enumerate().filter_map(|(ordinal, owner)| match owner {
            EffectOrigin::EmptyAttempt(call) => Some((ordinal, self.calls[*call].client)),
            EffectOrigin::Library => Some((ordinal, 0)),
            EffectOrigin::Nobody | EffectOrigin::Call(_) => None,
        })
    }

    fn match_group(&mut self, group: &SameContentGroup) {
        for effect in &group.effects {
            self.match_greedily(group, *effect);
        }
        for effect in &group.effects {
            if self.owners[*effect] == EffectOrigin::Nobody {
                self.find_call(group, *effect, &mut BTreeSet::new());
            }
        }
        for call in &group.calls {
            if self.calls[*call].is_answered() && !self.by_call.contains_key(call) {
                self.find_effect(group, *call, &mut BTreeSet::new());
            }
        }
    }

    fn may_have_caused(&self, call: usize, effect: usize) -> bool {
        !self.reads.contains(&call)
            && self.calls[call].may_have_caused(self.effects[effect].at_us, &self.exposed[effect])
    }

    fn match_greedily(&mut self, group: &SameContentGroup, effect: usize) {
        let free = group.calls.iter().copied().filter(|call| !self.by_call.contains_key(call));
        let fitting = free.filter(|call| self.may_have_caused(*call, effect));
        let best = fitting.min_by_key(|call| (self.calls[*call].latest_effect_us(), *call));
        match (best, self.waiting_receive_for(group, effect)) {
            (Some(call), None) => self.assign(call, effect),
            (Some(call), Some(_)) if self.calls[call].is_answered() => self.assign(call, effect),
            (_, Some(call)) => self.owners[effect] = EffectOrigin::EmptyAttempt(call),
            (None, None) => {}
        }
    }

    /// If the effect is a receive that returned no messages, finds a long-polling call that was in flight at that time.
    fn waiting_receive_for(&self, group: &SameContentGroup, effect: usize) -> Option<usize> {
        let at_us = self.effects[effect].at_us;
        let is_empty = matches!(&self.exposed[effect], Reply::Received { deliveries, .. } if deliveries.is_empty());
        let mut waiting = group.calls.iter().filter(|call| self.calls[**call].is_waiting);
        waiting.find(|call| is_empty && self.calls[**call].may_take_effect_at(at_us)).copied()
    }

    fn assign(&mut self, call: usize, effect: usize) {
        self.owners[effect] = EffectOrigin::Call(call);
        self.by_call.insert(call, effect);
    }

    /// Finds a call for an effect along an augmenting path.
    fn find_call(
        &mut self,
        group: &SameContentGroup,
        effect: usize,
        seen: &mut BTreeSet<usize>,
    ) -> bool {
        for call in group.calls.iter().copied() {
            if !self.may_have_caused(call, effect) || !seen.insert(call) {
                continue;
            }
            let is_free = match self.by_call.get(&call).copied() {
                None => true,
                Some(other) => match self.waiting_receive_for(group, other) {
                    Some(waiting) => {
                        self.owners[other] = EffectOrigin::EmptyAttempt(waiting);
                        true
                    }
                    None => self.find_call(group, other, seen),
                },
            };
            if is_free {
                self.assign(call, effect);
                return true;
            }
        }
        false
    }

    /// Finds an effect for a call along an augmenting path.
    fn find_effect(
        &mut self,
        group: &SameContentGroup,
        call: usize,
        seen: &mut BTreeSet<usize>,
    ) -> bool {
        for effect in group.effects.iter().copied() {
            if !self.may_have_caused(call, effect) || !seen.insert(effect) {
                continue;
            }
            let is_free = match self.owners[effect] {
                EffectOrigin::Nobody | EffectOrigin::EmptyAttempt(_) | EffectOrigin::Library => {
                    true
                }
                EffectOrigin::Call(other) if !self.calls[other].is_answered() => {
                    self.by_call.remove(&other);
                    true
                }
                EffectOrigin::Call(other) => self.find_effect(group, other, seen),
            };
            if is_free {
                self.assign(call, effect);
                return true;
            }
        }
        false
    }
}

/// Whether the client library sent a command on its own: a placeholder for an abandoned command, a touch that keeps a
/// queue alive during a wait, or a detailed receive that an older cluster rejected and that is repeated without
/// details. So does a command that [`is_refusal_of_lookup`] describes.
fn is_sent_by_library(EffectiveCommand { command, reply, .. }: &EffectiveCommand) -> bool {
    let is_too_new = *reply == Reply::Invalid(Invalid::Undecodable);
    let is_own = matches!(command, Request::Operation(it) if match &it.action {
        QueueAction::Receive { .. } => {
            is_too_new && it.options.is_detailed && it.options.once.is_none()
        }
        action => *action == QueueAction::Touch,
    });
    is_own || is_placeholder(command) || is_refusal_of_lookup(command, reply)
}

/// Whether this is a refusal that the library may also get from a read of its own, or that makes it send the command
/// again. A call that ends with it has had no effect, and may have left any number of such commands in the log.
pub(super) fn is_refusal_of_lookup(command: &Request, reply: &Reply) -> bool {
    match Outcome::of(reply) {
        Some(Outcome::PutRefused { refusal, .. }) => {
            matches!(refusal, Refusal::NeedsChoice | Refusal::NoTopic)
        }
        Some(Outcome::Refused(Refusal::NoTopic | Refusal::NoSubscription)) => {
            matches!(command, Request::Topic(it)
                if matches!(it.action, TopicAction::Unsubscribe { .. } | TopicAction::Seek { .. }))
        }
        _ => false,
    }
}

/// The key by which calls and log commands are matched: the command as its caller gave it, before the client library
/// stamped its messages, chose among filter policies or added a request for delivery details.
fn matching_key(command: &Request) -> Vec<u8> {
    let mut request = command.clone();
    match &mut request {
        Request::Operation(operation) => operation.options.is_detailed = false,
        Request::Transaction(transaction) => {
            let choices = transaction.put.iter_mut().filter_map(|put| put.publish.as_mut());
            choices.for_each(|choice| *choice = FilterChoice::default());
        }
        _ => {}
    }
    request.change_messages(|message| message.sent_at = Hlc::ZERO);
    request.encode()
}

/// A reply as the client library exposes it.
fn as_seen_by_caller(reply: &Reply) -> Reply {
    match reply {
        Reply::Received { deliveries, .. } if deliveries.is_empty() => library::receive_reply(&[]),
        other => match Outcome::of(other) {
            Some(Outcome::PutRefused { refusal, .. }) => {
                Outcome::PutRefused { ordinal: 0, refusal }.to_reply()
            }
            _ => without_lengths(other),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::super::calls::CallResult;
    use super::*;
    use engine::ids::{LeaseToken, LogIndex, Position, Sequence, SessionId};
    use queues::{Command, Delivered, ReceiveMode};

    fn receive() -> Request {
        Command::Receive { queue: "q".to_owned(), max: 1, mode: ReceiveMode::Take }.into()
    }

    fn received(offsets: &[u32]) -> Reply {
        let deliveries = offsets.iter().map(|offset| {
            let position = Position { index: LogIndex(1), offset: *offset };
            Delivered { position, len: 0, attempt: 1 }
        });
        let deliveries = deliveries.collect();
        Reply::Received { token: LeaseToken::ZERO, until: Hlc::ZERO, deliveries }
    }

    fn effect(at_us: u64, reply: Reply) -> EffectiveCommand {
        let name = (SessionId(1), Sequence(at_us));
        EffectiveCommand { at_us, index: LogIndex(at_us), name, command: receive(), reply }
    }

    fn call(is_waiting: bool, invoked_us: u64, returned_us: u64, end: CallResult) -> Call {
        let mut call = Call::new(invoked_us, Action::Command(receive()), is_waiting, invoked_us);
        call.record_result(returned_us, end);
        call
    }

    #[test]
    fn a_vain_attempt_of_a_waiting_receive_leaves_the_effects_of_others_to_them() {
        let calls = [
            call(false, 0, 100, CallResult::Answered(received(&[]))),
            call(true, 50, 60, CallResult::Answered(received(&[7]))),
        ];
        let effects =
            [effect(55, received(&[])), effect(58, received(&[7])), effect(90, received(&[]))];
        let matched = CallMatching::new(&calls, &effects, &BTreeSet::new());
        assert_eq!((matched.effect_of(0), matched.effect_of(1)), (Some(2), Some(1)));
        assert_eq!(matched.background_effects().collect::<Vec<_>>(), [(0, 50)]);
    }

    #[test]
    fn a_call_of_unknown_outcome_explains_one_effect_at_any_time_after_it_began() {
        let calls = [call(false, 50, 60, CallResult::Unknown)];
        let effects = [effect(40, received(&[1])), effect(900, received(&[2]))];
        let matched = CallMatching::new(&calls, &effects, &BTreeSet::new());
        assert_eq!(matched.effect_of(0), Some(1));
        assert_eq!(matched.owners[0], EffectOrigin::Nobody);
    }

    #[test]
    fn a_call_of_unknown_outcome_gives_way_to_one_that_was_answered() {
        let calls = [
            call(false, 0, 10, CallResult::Unknown),
            call(false, 30, 60, CallResult::Answered(received(&[2]))),
        ];
        let effects = [effect(50, received(&[2]))];
        let matched = CallMatching::new(&calls, &effects, &BTreeSet::new());
        assert_eq!((matched.effect_of(0), matched.effect_of(1)), (None, Some(0)));
    }

    #[test]
    fn a_call_that_was_told_it_had_no_effect_explains_none() {
        let calls = [call(false, 0, 100, CallResult::NoEffect("rejected".to_owned()))];
        let effects = [effect(50, received(&[1]))];
        assert_eq!(
            CallMatching::new(&calls, &effects, &BTreeSet::new()).owners,
            [EffectOrigin::Nobody]
        );
    }
}
