//! The model and the real queues give the same replies.

use super::commands::encoded_len;
use super::queue::REORDER_BUFFER_LIST_CURSOR;
use super::*;
use crate::fixtures::{id, message};
use crate::support::streams::Stream;
use engine::ids::Term;
use engine::limits::Limits;
use engine::state_machine::StateMachine;
use engine::wire;
use queues::{Command, LeaseRef, Message, Query, Queues, ReceiveMode, order_by_sent_at};

#[test]
fn lengths_are_those_of_encodings() {
    for len in [0, 1, 250, 251, 70_000] {
        for sent_at in [0, 250, 251, 0xffff, 0x1_0000, 0xffff_ffff, 0x1_0000_0000] {
            let text = "t".repeat(len);
            let headers = vec![("name".to_owned(), text.clone()); len % 7];
            let (sent_at, body) = (Hlc(sent_at), vec![0; len]);
            let message = Message { from: text, sent_at, headers, body, ..message(7, "q") };
            assert_eq!(encoded_len(&message) as usize, message.encode().len());
        }
    }
}

/// A random command over a few ids and queues; `dead` is the dead-letter queue.
fn any_command(stream: &mut Stream, held: &mut Vec<LeaseRef>) -> Command {
    let queue = stream.pick(&["a", "b", "dead"]).to_owned();
    match stream.between(0, 11) {
        10 => {
            let window = (!stream.one_in(3)).then(|| stream.between(1, 40));
            order_by_sent_at(stream.pick(&["a", "c"]), window)
        }
        11 => Command::Purge { queue },
        0..=3 => Command::Send {
            messages: (0..stream.between(1, 3))
                .map(|_| {
                    let empty =
                        message(stream.between(0, 4), stream.pick(&["a", "b", "c", "dead"]));
                    Message { sent_at: Hlc::from_millis(stream.between(0, 400)), ..empty }
                })
                .collect(),
        },
        4 | 5 => Command::Receive { queue, max: 3, mode: ReceiveMode::Lease { millis: 20 } },
        6 => Command::Receive { queue, max: 1, mode: ReceiveMode::Take },
        7 => Command::Delete { queue, ids: vec![id(stream.between(0, 4)); 2] },
        _ if held.is_empty() => Command::Purge { queue: "c".to_owned() },
        _ => Command::Nack { queue, held: std::mem::take(held), delay_millis: 0 },
    }
}

/// The engine's queues and the reference model, which are fed the same log entries.
struct QueuesAndModel {
    queues: Queues,
    model: QueueModel,
    index: LogIndex,
}

impl QueuesAndModel {
    fn advance(&mut self) -> CommandContext {
        self.index = self.index.next();
        let (index, log_time) = (self.index, Hlc::from_millis(self.index.0 * 3));
        self.queues.advance(index, log_time);
        self.model.advance(index, log_time);
        CommandContext { term: Term(1), index, log_time, offset: 0 }
    }

    fn apply(&mut self, command: &Command) -> Reply {
        let (context, mut bytes) = (self.advance(), Vec::new());
        command.encode_into(&mut bytes);
        let reply = self.queues.apply(context, &bytes);
        assert_eq!(reply, self.model.apply(context, &command.clone().into()), "{command:?}");
        reply
    }

    fn compare(&self) {
        let queues = ["a", "b", "c", "dead"].map(str::to_owned);
        let room = format!("{REORDER_PREFIX}a");
        let get = |queue: &String| {
            let queue = queue.clone();
            (0..5).map(move |number| Query::Get { queue: queue.clone(), id: id(number) })
        };
        let browse = |queue: &String| Query::Browse { queue: queue.clone(), after: None, max: 99 };
        let list = [None, Some(REORDER_BUFFER_LIST_CURSOR.to_owned())];
        let list = list.map(|after| Query::List { after, max: 99 });
        for query in
            queues.iter().flat_map(get).chain(queues.iter().chain([&room]).map(browse)).chain(list)
        {
            assert_eq!(self.queues.query(&query.encode()), self.model.query(&query), "{query:?}");
        }
    }
}

#[test]
fn ids_count_as_in_the_real_queues_before_and_after_an_agreement() {
    for seed in 0..300 {
        let mut stream = Stream::new(seed, "ids");
        let limits = Limits { dedup_window_millis: 60, ..Limits::default() };
        let settings = ReplicatedSettings::of(&Limits { remembered_ids_max: 2, ..limits.clone() });
        let agreement = wire::encode(&(
            stream.pick(&[
                LEVEL_SETTINGS,
                LEVEL_WITH_TIME_EXCHANGE,
                LEVEL_LEFTOVER_REORDER_BUFFERS,
            ]),
            LogIndex(1),
            settings,
            stream.next_u64(),
        ));
        let agreement = wire::decode("an agreement", &agreement).expect("these are its parts");
        let model = QueueModel::new(limits.dedup_window_millis);
        let mut both =
            QueuesAndModel { queues: Queues::new(&limits), model, index: LogIndex::ZERO };
        for queue in ["a", "b"].map(str::to_owned) {
            let (max_deliveries, dead_letter) = (Some(1), Some("dead".to_owned()));
            let retention = Retention { max_deliveries, dead_letter, ..Retention::default() };
            both.apply(&Command::Configure { queue, retention });
        }
        let (mut held, agreed_at) = (Vec::new(), stream.between(1, 60));
        for step in 0..100 {
            if step == agreed_at {
                let index = both.advance().index;
                both.queues.agree(index, &agreement);
                both.model.agree(&agreement);
            }
            let command = any_command(&mut stream, &mut held);
            if let Reply::Received { token, deliveries, .. } = both.apply(&command) {
                held.extend(deliveries.iter().map(|it| LeaseRef { position: it.position, token }));
            }
            both.compare();
        }
    }
}

/// Sets retention limits on two queues, whose excess messages are too many to drop within one log entry.
#[test]
fn an_entry_drops_as_many_messages_as_the_real_queues_do_and_the_same() {
    let limits = Limits::default();
    let mut model = QueueModel::new(limits.dedup_window_millis);
    let mut queues = Queues::new(&limits);
    let message = |number: u64| message(number, if number.is_multiple_of(3) { "a" } else { "b" });
    let configure = |queue: &str| Command::Configure {
        queue: queue.to_owned(),
        retention: Retention { max_messages: Some(7), ..Retention::default() },
    };
    let send = |from| Command::Send { messages: (from..from + 2_000).map(message).collect() };
    let mut entries: Vec<Vec<Command>> = (0..5).map(|at| vec![send(at * 2_000)]).collect();
    entries.push(vec![configure("a"), configure("b")]);
    entries.extend([Vec::new(), Vec::new()]);
    for (index, commands) in (1..).zip(entries) {
        let (index, log_time) = (LogIndex(index), Hlc(index));
        model.advance(index, log_time);
        queues.advance(index, log_time);
        for (offset, command) in (0..).zip(commands) {
            let context = CommandContext { term: Term(1), index, log_time, offset };
            let mut bytes = Vec::new();
            command.encode_into(&mut bytes);
            assert_eq!(queues.apply(context, &bytes), model.apply(context, &command.into()));
        }
        for queue in ["a", "b"] {
            let query = Query::Browse { queue: queue.to_owned(), after: None, max: 100 };
            assert_eq!(queues.query(&query.encode()), model.query(&query), "entry {index}");
        }
        let query = Query::List { after: None, max: 2 };
        assert_eq!(queues.query(&query.encode()), model.query(&query), "entry {index}");
    }
    assert_eq!([queues.available("a"), queues.available("b")], [7, 7]);
}
