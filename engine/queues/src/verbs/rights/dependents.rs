//! The subscriptions and schedules that go on using a user's rights after the command that created them.
//!
//! From level 11 on each records its creator. A revocation ends them when it is applied, so which rights they need is a
//! replicated rule. Routes between queues are settings, which record no creator: they are only reported.

use super::may_read;
use crate::protocol::reorder::public_name;
use crate::protocol::schedule::ScheduleAction;
use crate::protocol::topic::{SubscriptionSettings, Target};
use crate::state::State;
use crate::state::schedules::ScheduleKey;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use engine::access::{Right, Rights, User, topic_pattern};
use engine::ids::UserId;
use engine::state_machine::unstable::Dependent;

enum Item {
    Subscription(u64),
    Schedule(ScheduleKey),
}

fn may_subscribe(rights: &Rights, topic: &str, settings: &SubscriptionSettings) -> bool {
    let may_manage_target = match &settings.target {
        Target::Queue(name) => rights.allow(Right::Manage, name),
        Target::Topic(name) => rights.allow(Right::Manage, &topic_pattern(name)),
    };
    may_manage_target
        && settings.fallback.iter().all(|name| rights.allow(Right::Manage, name))
        && rights.allow(Right::Receive, &topic_pattern(topic))
}

fn may_schedule(rights: &Rights, queue: &str) -> bool {
    rights.allow(Right::Send, queue) && rights.allow(Right::Manage, queue)
}

impl State {
    /// The creator of a subscription or schedule that the current command adds.
    pub(crate) fn creator(&self) -> Option<UserId> {
        (!self.legacy.creators_are_unknown()).then_some(self.author)
    }

    /// The creator after the current command has changed the settings. A user takes over; the administrator, whose
    /// rights never end, does not.
    pub(crate) fn creator_after_change(&self, old: Option<UserId>) -> Option<UserId> {
        self.creator().filter(|author| *author != UserId::ZERO).or(old)
    }

    /// What `user` has or may have created, and could not create with `rights`; with whether the creator is recorded.
    fn items_beyond(&self, user: &User, rights: &Rights) -> impl Iterator<Item = (Item, bool)> {
        let is_lost = move |creator: Option<UserId>, may: &dyn Fn(&Rights) -> bool| {
            creator.is_none_or(|it| it == user.id) && may(&user.rights) && !may(rights)
        };
        let subscriptions = self.subscriptions.topic_of.keys().filter_map(move |id| {
            let (topic, it) = self.subscriptions.get(&self.queues, *id);
            is_lost(it.creator, &|rights| {
                may_subscribe(rights, &self.queues[topic].name, &it.settings)
            })
            .then_some((Item::Subscription(*id), it.creator.is_some()))
        });
        let schedules = self.schedules.iter();
        let schedules = schedules
            .filter(move |it| is_lost(it.creator, &|rights| may_schedule(rights, &it.key.0)));
        subscriptions
            .chain(schedules.map(|it| (Item::Schedule(it.key.clone()), it.creator.is_some())))
    }

    pub(crate) fn dependents(&self, user: &User, rights: &Rights) -> Vec<Dependent> {
        let all = self.items_beyond(user, rights).map(|(item, is_creator_known)| {
            let title = match item {
                Item::Subscription(id) => {
                    let (topic, it) = self.subscriptions.get(&self.queues, id);
                    let (target, topic) = (it.settings.target.name(), &self.queues[topic].name);
                    format!("subscription {id} of `{target}` to topic `{topic}`")
                }
                Item::Schedule((queue, name)) => format!("schedule `{name}` of queue `{queue}`"),
            };
            Dependent { title, is_creator_known }
        });
        let routes = self.routes_exposed_by(user, rights);
        all.chain(routes.map(|title| Dependent { title, is_creator_known: false })).collect()
    }

    /// The dead-letter and expiry queues through which `user` would still read a queue that `rights` close to it. It may
    /// have set them with rights that it has lost earlier.
    fn routes_exposed_by(&self, user: &User, rights: &Rights) -> impl Iterator<Item = String> {
        self.queues.iter().flat_map(move |(_, queue)| {
            let from = public_name(&queue.name);
            let expired_to = queue.meta.settings.as_ref().and_then(|it| it.expired_to.as_ref());
            let routes = queue.retention().dead_letter.iter().chain(expired_to);
            let exposed = routes.filter(move |to| {
                may_read(rights, to) && !may_read(rights, from) && may_read(&user.rights, from)
            });
            exposed.map(move |to| format!("the route from queue `{from}` to `{to}`"))
        })
    }

    pub(crate) fn end_dependents(&mut self, user: &User, rights: &Rights) {
        let own = self.items_beyond(user, rights).filter(|(_, is_creator_known)| *is_creator_known);
        for (item, _) in Vec::from_iter(own) {
            self.messages.work.charge_with_limit(1, 1);
            match item {
                Item::Subscription(id) => self.unsubscribe(id),
                Item::Schedule((queue, name)) => {
                    let deleted = self.change_schedule(&queue, &name, &ScheduleAction::Delete);
                    assert!(deleted.is_ok(), "the schedule exists");
                }
            }
        }
        self.finish_step();
    }
}
