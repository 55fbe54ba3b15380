//! Simpler variants of a recorded queue operation, for the shrinker. Next: `steps`, which tries them.

use crate::scenario::tape::task::{
    SendSpec, Settings, Task, TaskAction, TaskOptions, TaskPrecondition,
};

pub(super) const SEND_SIMPLIFIERS: [fn(&mut SendSpec); 7] = [
    |it| (it.bytes, it.is_wide) = (0, false),
    |it| it.options.delay_millis = 0,
    |it| it.options.deliver_at_millis = None,
    |it| it.options.group = None,
    |it| it.options.key = None,
    |it| it.options.priority = 0,
    |it| it.options.ttl_millis = None,
];

const SETTINGS_SIMPLIFIERS: [fn(&mut Settings); 6] = [
    |it| it.grouped = false,
    |it| it.paused = false,
    |it| (it.unused_ms, it.abandon_ms) = (None, None),
    |it| (it.copy_delay_ms, it.backoff_ms) = (None, None),
    |it| it.expired_to = None,
    |it| it.limit = it.second_limit.take(),
];

/// Simpler variants of a task, each with something removed or reduced.
pub(super) fn simpler_variants(task: &Task) -> Vec<Task> {
    let mut found = Vec::new();
    let mut add = |change: &dyn Fn(&mut Task)| {
        let mut other = task.clone();
        change(&mut other);
        found.extend((other != *task).then_some(other));
    };
    add(&|it| it.guard = TaskPrecondition::None);
    add(&|it| it.call = TaskOptions::default());
    add(&|it| {
        if let TaskAction::Create(own) | TaskAction::Update(own) = &mut it.verb {
            own.second_limit = None;
        }
    });
    let items = match &task.verb {
        TaskAction::Send(all) => all.len(),
        TaskAction::Settle(all) => all.len(),
        _ => 1,
    };
    for at in 0..items {
        add(&|it| match &mut it.verb {
            TaskAction::Send(all) if items > 1 => drop(all.remove(at)),
            TaskAction::Settle(all) if items > 1 => drop(all.remove(at)),
            TaskAction::Receive { max, .. } => *max = 1,
            _ => {}
        });
    }
    add(&|it| match &mut it.verb {
        TaskAction::Receive { watch_ms, .. } => *watch_ms = None,
        TaskAction::Redrive { per_second, .. } => *per_second = None,
        TaskAction::Create(own) | TaskAction::Update(own) => {
            (own.share_bytes, own.resets_share) = (None, false)
        }
        _ => {}
    });
    for (parcel, settings) in SEND_SIMPLIFIERS.into_iter().zip(SETTINGS_SIMPLIFIERS) {
        add(&|it| match &mut it.verb {
            TaskAction::Send(all) => all.iter_mut().for_each(parcel),
            TaskAction::Create(own) | TaskAction::Update(own) => settings(own),
            _ => {}
        });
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
                "on q1 if-exists send m0.1 and m0.2 9 bytes after 5 ms group a",
                "group",
                "q1 send m0.2 group a",
            ),
            ("on q1 update grouped paused limit 5 ms", "paused", "q1 update paused"),
            ("on q1 receive 5 for 9 ms within 7 ms", "for", "q1 receive 1 for 9 ms"),
        ] {
            let ClientOperation::Queue(task) = line.parse().expect(line) else { panic!("{line}") };
            let next = |it: &Task| {
                simpler_variants(it).into_iter().find(|it| it.to_string().contains(word))
            };
            assert_eq!(
                core::iter::successors(Some(task), next).last().expect(line).to_string(),
                least
            );
        }
    }
}
