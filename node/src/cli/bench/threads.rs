//! Processor time by thread, as Linux accounts for it. Other systems report no threads.

use server::platform::read_kernel_file;
use std::collections::BTreeMap;
use std::fs;

/// The name under which a node's main thread is reported.
pub(super) const LOOP: &str = "loop";

/// How long each thread of some processes has run, by the thread's id: its name, and nanoseconds.
#[derive(Default)]
pub(super) struct ThreadTimes(BTreeMap<u32, (String, u64)>);

impl ThreadTimes {
    pub(super) fn of(processes: impl IntoIterator<Item = u32>) -> Self {
        let mut times = Self::default();
        for process in processes {
            let tasks = fs::read_dir(format!("/proc/{process}/task")).into_iter().flatten();
            times.0.extend(tasks.flatten().filter_map(|task| {
                let id = task.file_name().to_str()?.parse().ok()?;
                let read = |file| read_kernel_file(&task.path().join(file)).ok();
                let name = if id == process { LOOP.to_owned() } else { read("comm")? };
                let ran_ns = read("schedstat")?.split(' ').next()?.parse().ok()?;
                Some((id, (name.trim_end().to_owned(), ran_ns)))
            }));
        }
        times
    }

    /// Microseconds since `earlier` for each of `messages`, summed over the threads of one name.
    pub(super) fn us_per_message(&self, earlier: &Self, messages: u64) -> BTreeMap<String, f64> {
        let mut by_name = BTreeMap::new();
        for (id, (name, ran_ns)) in &self.0 {
            let spent_ns = ran_ns.saturating_sub(earlier.0.get(id).map_or(0, |(_, ns)| *ns));
            *by_name.entry(name.clone()).or_default() += (spent_ns / messages) as f64;
        }
        by_name.values_mut().for_each(|time| *time /= 1e3);
        by_name
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn threads_of_one_name_are_summed_and_a_new_one_counts_from_its_start() {
        let times = |threads: &[(u32, &str, u64)]| {
            ThreadTimes(threads.iter().map(|(id, name, ns)| (*id, ((*name).into(), *ns))).collect())
        };
        let earlier = times(&[(1, "loop", 5_000), (2, "http", 1_000)]);
        let later = times(&[(1, "loop", 9_000), (2, "http", 2_000), (3, "http", 6_000)]);
        let expected = [("http".to_owned(), 3.5), ("loop".to_owned(), 2.0)];
        assert_eq!(later.us_per_message(&earlier, 2), expected.into());
    }
}
