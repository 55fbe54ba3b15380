//! The example in the release's state-machine.md that drives three replicas, as printed.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    use engine::host::{MemoryDisk, clocks, config, formatted, founder};
    use engine::replica::driver::{Input, Output, Setup};
    use engine::{ids::NodeId, limits::Limits, replica::Replica, time::Micros};
    // The upgrade step of 0.2.0; this was `engine::queue::Queues`.
    use queues::Queues;

    let limits = Limits::default();
    let mut members = Vec::new();
    for node in 1..=3 {
        let (identity, now) = (founder(node, 3), clocks(Micros::ZERO));
        let mut disk = formatted(MemoryDisk::default(), &identity);
        let replica = Replica::open(config(&identity, &limits), Queues::new(&limits), now, &mut disk)?;
        let mut setup = Box::<Setup>::default();
        setup.memory_bytes = Some(1 << 30);
        members.push((replica, disk, vec![Input::Start(setup)]));
    }
    let mut network = Vec::new();
    // A real loop sleeps until an input comes, or until `replica.next_deadline()`.
    for elapsed in (0..20_000).step_by(5).map(Micros::from_millis) {
        for (replica, disk, inputs) in &mut members {
            let me = replica.raft().node();
            inputs.push(Input::SteadyClock(elapsed));
            for (from, _, bytes) in network.extract_if(.., |(_, to, _)| *to == me) {
                inputs.push(Input::Packet { from, packet: replica.decode_packet(bytes)? });
            }
            let mut outputs = Vec::new();
            for input in inputs.drain(..).chain([Input::Turn]) {
                replica.handle(clocks(elapsed), input, &mut outputs);
            }
            let mut send = |to: NodeId, packet: &_| {
                let mut bytes = Default::default();
                replica.encode_packet(packet, &mut bytes);
                network.push((me, to, bytes));
            };
            for output in outputs {
                match output {
                    Output::Disk(job) => inputs.push(Input::Disk(job.perform(disk))),
                    Output::Send { to, packet } => send(to, &packet),
                    Output::Broadcast(packet) => (1..=3).map(NodeId).filter(|to| *to != me).for_each(|to| send(to, &packet)),
                    _ => {} // Responses go to your clients, and events to your log.
                }
            }
        }
    }
    for (replica, ..) in &members {
        assert_eq!(replica.agreement().level, engine::agreement::LEVEL_MAX);
        assert!(replica.state_checks().confirmed_at.0 > 0);
        assert!(!replica.raft().is_leader() || replica.usage().memory.len() == 3);
    }
    Ok(())
}
