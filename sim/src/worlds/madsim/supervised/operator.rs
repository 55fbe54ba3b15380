//! After the faults, does only what the manual asks of a person: deletes the volume of a removed member, brings
//! volumes back if the attached ones are no quorum, and discards a torn write that waits for a voter without any.
//! The nodes have to do the rest.

use super::checker::{Checker, Deployment};
use crate::checkers::oracle::quorums::has_quorum;
use crate::trace::{Party, format};
use crate::worlds::madsim::machine::ProcessState;
use crate::worlds::madsim::volume::{Volume, Volumes};
use crate::worlds::real_nodes::{lock, node_index};
use engine::ids::{LogIndex, NodeId};
use engine::raft::Membership;
use engine::storage::Store;
use madsim::runtime::Handle;
use madsim::task::NodeId as Host;
use madsim_tokio::time::sleep;
use std::time::Duration;

const LOOK_INTERVAL: Duration = Duration::from_secs(3);

pub(super) async fn run(Deployment { cluster, checker }: Deployment, hosts: Vec<Host>) {
    cluster.repaired().await;
    loop {
        sleep(LOOK_INTERVAL).await;
        let swaps = plan(&mut lock(&checker), &cluster.shared.lock().volumes);
        let stop = |machine| {
            Handle::current().kill(hosts[node_index(machine)]);
            let mut world = cluster.shared.lock();
            world.machine(machine).end_incarnation(ProcessState::Stopped);
            world
        };
        let stuck = waiting_in_vain(&lock(&checker), &cluster.shared.lock().volumes);
        if let Some(machine) = stuck.filter(|_| swaps.is_empty()) {
            let mut world = stop(machine);
            let discarded = Store::discard_torn_write(&mut world.machine(machine).disk);
            let what = format::discarded_torn_write(&discarded);
            world.trace_text(Party::Node(machine), format_args!("{what}"));
        }
        for (machine, place) in swaps {
            stop(machine).swap_volume(machine, place);
        }
    }
}

/// A machine that waits only for initial members that have never finished their first start.
fn waiting_in_vain(checker: &Checker, all: &[Volumes]) -> Option<u64> {
    (1..).zip(all).find_map(|(machine, it)| {
        let awaited = &it.attached.awaited_voters;
        (!awaited.is_empty() && !awaited.iter().any(|it| checker.has_started(*it)))
            .then_some(machine)
    })
}

/// The machines that get another volume, each with the place of a detached one.
fn plan(checker: &mut Checker, all: &[Volumes]) -> Vec<(u64, Option<usize>)> {
    let (committed, machines) = (&checker.committed.1, (1..).zip(all));
    if can_elect(&checker.committed, all) {
        let is_removed = |node| committed.was_given_out(node) && !committed.contains(node);
        return machines
            .filter(|(_, it)| it.attached.node.is_some_and(is_removed))
            .map(|(machine, _)| (machine, None))
            .collect();
    }
    let rank = |it: &Volume| {
        it.node.map_or((false, false), |node| (committed.is_voter(node), committed.contains(node)))
    };
    let swaps = Vec::from_iter(machines.filter_map(|(machine, it)| {
        let place = it.detached.iter().position(|(volume, _)| rank(volume) > rank(&it.attached))?;
        Some((machine, Some(place)))
    }));
    let lost = Volumes::lost_in_bootstrap(all);
    let founders = all.iter().filter(|it| it.is_founder).count();
    checker.is_excused |= swaps.is_empty() && 2 * lost > founders && checker.led.is_none();
    swaps
}

/// Whether the attached volumes are a quorum of every membership that may be in effect.
fn can_elect((index, committed): &(LogIndex, Membership), all: &[Volumes]) -> bool {
    let is_attached = |node: NodeId| {
        (1..).zip(all).any(|(machine, it)| {
            let will_bootstrap =
                *index == LogIndex::ZERO && it.detached.is_empty() && machine == node.0;
            it.attached.node.map_or(will_bootstrap, |own| own == node)
        })
    };
    let members = || {
        all.iter()
            .map(|it| &it.attached)
            .filter(|it| it.node.is_some_and(|node| committed.contains(node)))
    };
    let newer = members().filter_map(|it| it.membership.as_ref()).filter(|(at, _)| at > index);
    newer.map(|(_, it)| it).chain([committed]).all(|it| has_quorum(it, is_attached))
        && members().all(|it| it.awaited_voters.is_empty())
}
