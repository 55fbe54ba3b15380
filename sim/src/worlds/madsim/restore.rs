//! Replaces the cluster of a service by one node that is restored from a backup.

use super::cluster::Cluster;
use super::hosts::address;
use super::machine::ProcessState;
use super::service::ServiceError;
use crate::hardware::disk::SimDisk;
use crate::trace::Party;
use bytes::Bytes;
use engine::ids::ClusterId;
use engine::ids::fencing::fenced_term_before;
use engine::storage::Identity;
use engine::storage::backup::{Header, restore_after_term, restored_node};
use madsim::runtime::Handle;
use std::time::Duration;

impl Cluster {
    /// After the fault phase: kills all nodes for good, and starts the first host from `backup`, without an epoch.
    #[doc(hidden)]
    pub async fn restore(&self, header: &Header, mut backup: Bytes) -> Result<(), ServiceError> {
        let hosts = self.shared.lock().service_hosts.clone();
        for (node, host) in (1..).zip(&hosts) {
            self.shared.lock().machine(node).end_incarnation(ProcessState::Killed);
            Handle::current().kill(host);
        }
        madsim_tokio::time::sleep(Duration::from_secs(1)).await;
        let mut world = self.shared.lock();
        let (now_us, node) = (world.now_us(), restored_node(header));
        let machine = world.machine(1);
        let term = fenced_term_before(None, header.meta.last.term, machine.clock.now(now_us).wall)?;
        let cluster = ClusterId(u128::from(now_us).to_le_bytes());
        machine.identity = Identity::founder(cluster, header.group, node, vec![(node, address(1))]);
        machine.disk = SimDisk::new();
        let read = |len: usize| Ok::<_, std::io::Error>(backup.split_to(len.min(backup.len())));
        restore_after_term(&mut machine.disk, &machine.identity, term, read, drop)?;
        world.trace_text(Party::Node(1), format_args!("is restored after term {term}"));
        drop(world);
        Handle::current().restart(hosts[0]);
        Ok(())
    }
}
