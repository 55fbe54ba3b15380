//! Simulates processing time: a node and all its connections are paused for as long as the work of its event-loop
//! iterations would take.
//!
//! madsim cannot slow a task down, so the node's host is paused. Next: `watcher`, which reports the work of each
//! iteration.

use super::hosts::Subnet;
use super::machine::ProcessState;
use super::world::{SharedWorld, World};
use crate::worlds::real_nodes::pause::pause_us;
use madsim::runtime::Handle;
use madsim::task::NodeId as Host;

/// Shortest pause, in microseconds. Less processing time than this is carried over to the next loop iteration.
const PAUSE_US_MIN: u64 = 500;

/// Adds `work_us` of processing time to the node whose task is running, and pauses it once enough has added up.
pub(super) fn add_processing_time(
    shared: &SharedWorld,
    world: &mut World,
    node: u64,
    work_us: u64,
) {
    let machine = world.machine(node);
    machine.work_owed_us += work_us;
    if machine.work_owed_us < PAUSE_US_MIN || std::mem::replace(&mut machine.is_working, true) {
        return;
    }
    let (life, host, handle) = (machine.life, madsim::plugin::node(), Handle::current());
    // The timer runs on a separate host, which is never paused or killed.
    let timer = *world.work_timer.get_or_insert_with(|| Subnet::Visitors.host(4, "work").id());
    let timer = handle.get_node(timer).expect("hosts are never removed");
    timer.spawn(resume_when_done(shared.clone(), (node, life), host));
    handle.pause(host);
}

async fn resume_when_done(shared: SharedWorld, (node, life): (u64, u64), host: Host) {
    loop {
        let owed_us = {
            let mut world = shared.lock();
            let machine = world.machine(node);
            if machine.life != life {
                return;
            }
            if machine.work_owed_us == 0 {
                machine.is_working = false;
                if machine.process == ProcessState::Running {
                    Handle::current().resume(host);
                }
                return;
            }
            std::mem::take(&mut machine.work_owed_us)
        };
        pause_us(owed_us).await;
    }
}
