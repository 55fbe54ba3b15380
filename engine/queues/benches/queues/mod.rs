//! Helpers shared by the benchmarks of the queue state machine.

use engine::agreement::Agreement;
use engine::host::Feeder;
use engine::ids::MessageId;
use engine::limits::Limits;
use engine::state_machine::StateMachine;
use queues::{Command, Message, Queues, ReceiveMode, fixtures};

/// A test driver for an empty queue state machine at the newest cluster level.
pub(crate) fn empty_queues_feeder() -> Feeder<Queues> {
    let mut feeder = Feeder::new(Queues::new(&Limits::default()));
    feeder.begin_entry(feeder.context.log_time.next());
    feeder.machine.agree(feeder.context.index, &Agreement::newest(&Limits::default()));
    feeder
}

/// An empty message with a random-looking id derived from `number`.
pub(crate) fn message(number: usize) -> Message {
    let id = (number as u128 + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835);
    Message { id: MessageId(id.to_le_bytes()), ..fixtures::message("orders", 0, Vec::new()) }
}

pub(crate) fn receive(max: u32, mode: ReceiveMode) -> Vec<u8> {
    fixtures::encode(&Command::Receive { queue: "orders".into(), max, mode })
}
