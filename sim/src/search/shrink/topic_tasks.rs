//! Simpler variants of a recorded transaction or request on a topic, for the shrinker. Next: `steps`, which tries them.

use super::tasks::SEND_SIMPLIFIERS;
use crate::scenario::tape::task::TaskPrecondition;
use crate::scenario::tape::topic_task::{
    PutSpec, SeekSpec, SubscriptionSpec, TopicTask, TopicVerb, TransactionSpec,
};

const SUBSCRIPTION_SIMPLIFIERS: [fn(&mut SubscriptionSpec); 6] = [
    |it| it.pattern = None,
    |it| (it.conditions, it.any_condition) = (Vec::new(), false),
    |it| it.filter = None,
    |it| it.fallback = None,
    |it| it.wrapped = false,
    |it| it.outlives_target = false,
];

const PUT_SIMPLIFIERS: [fn(&mut PutSpec); 3] =
    [|it| it.guard = TaskPrecondition::None, |it| it.subject = None, |it| it.class = None];

/// Simpler variants of a task, each with something removed.
pub(super) fn simpler_variants(task: &TopicTask) -> Vec<TopicTask> {
    let mut found: Vec<_> = match task {
        TopicTask::Transaction(it) => {
            simpler_transactions(it).into_iter().map(TopicTask::Transaction).collect()
        }
        &TopicTask::On { topic, guard, once, ref verb } => {
            let on = |guard, once, verb| TopicTask::On { topic, guard, once, verb };
            let verbs = simpler_verbs(verb).into_iter().map(|verb| on(guard, once, verb));
            verbs.chain([on(TaskPrecondition::None, None, verb.clone())]).collect()
        }
    };
    found.retain(|other| other != task);
    found
}

fn changed<T: Clone>(original: &T, change: impl FnOnce(&mut T)) -> T {
    let mut other = original.clone();
    change(&mut other);
    other
}

fn simpler_verbs(verb: &TopicVerb) -> Vec<TopicVerb> {
    let simpler = |it| SUBSCRIPTION_SIMPLIFIERS.map(|simplify| changed(it, simplify));
    match verb {
        TopicVerb::Create(_) => vec![TopicVerb::Create(None)],
        TopicVerb::Update(_) => vec![TopicVerb::Update(None)],
        TopicVerb::Subscribe(it, from) => {
            let all = simpler(it).into_iter().map(|it| TopicVerb::Subscribe(it, *from));
            all.chain([TopicVerb::Subscribe(it.clone(), SeekSpec::Now)]).collect()
        }
        TopicVerb::Change(it) => simpler(it).map(TopicVerb::Change).into(),
        &TopicVerb::Seek { queue, to, .. } => vec![TopicVerb::Seek { queue, to, purge: false }],
        TopicVerb::Delete
        | TopicVerb::Isolate(_)
        | TopicVerb::Unsubscribe(_)
        | TopicVerb::Read(_) => Vec::new(),
    }
}

fn simpler_transactions(original: &TransactionSpec) -> Vec<TransactionSpec> {
    let mut found = vec![
        changed(original, |it| it.once = None),
        changed(original, |it| it.settles_twice = false),
        changed(original, |it| it.settle.truncate(it.settle.len().saturating_sub(1))),
    ];
    found.extend((0..original.put.len()).map(|at| changed(original, |it| drop(it.put.remove(at)))));
    for simplify in PUT_SIMPLIFIERS {
        found.push(changed(original, |it| it.put.iter_mut().for_each(simplify)));
    }
    for simplify in SEND_SIMPLIFIERS {
        let each = |put: &mut PutSpec| simplify(&mut put.message);
        found.push(changed(original, |it| it.put.iter_mut().for_each(each)));
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scenario::tape::ask::ClientOperation;

    #[test]
    fn a_task_loses_all_but_the_word_that_matters() {
        for (line, word, least) in [
            (
                "transact once 1 settle acknowledge send q0 m0.1 and t0 m0.2 ttl 5 ms subject a",
                "ttl",
                "transact send t0 m0.2 ttl 5 ms",
            ),
            (
                "topic t0 if-exists subscribe q1 match a.# where class absent wrapped since start",
                "match",
                "topic t0 subscribe q1 match a.#",
            ),
        ] {
            let ClientOperation::Topic(task) = line.parse().expect(line) else { panic!("{line}") };
            let next = |it: &TopicTask| {
                simpler_variants(it).into_iter().find(|it| it.to_string().contains(word))
            };
            assert_eq!(
                core::iter::successors(Some(task), next).last().expect(line).to_string(),
                least
            );
        }
    }
}
