//! Generates the random steps of a new recording.

use super::replay::{Player, SEPARATOR, hex};
use engine::agreement::{LEVEL_IDEMPOTENT_CALLS, LEVEL_MIN, LEVEL_OPERATIONS};
use engine::ids::{LogIndex, MessageId, Position};
use queues::{
    Action, CallId, CallOptions, Command, Inquiry, LeaseRef, Message, Operation, Outcome,
    Precondition, Query, QueueSettings, ReceiveMode, Reply, Retention, SendOptions, Settlement,
    order_by_sent_at, reorder_buffer_list_cursor,
};
use sim::history::Request;
use sim::scenario::Workload;
use sim::streams::Stream;
use sim::workload::Generator;

pub(crate) fn record(level: u16, seed: u64) -> String {
    let mut workload = Workload { body_bytes_max: 2, send_messages_max: 2, ..Workload::default() };
    workload.mix.set_operations_percent(100);
    workload.mix.set_topics(true);
    let mut recorder = Recorder {
        generator: Generator::new(seed, 0, &workload),
        player: Player::new(),
        text: String::new(),
        stream: Stream::new(seed, "recording"),
        level,
        ids: 0,
        leases: Vec::new(),
        bodies: Vec::new(),
        redrive: 0,
    };
    for entry in 0..if level < LEVEL_OPERATIONS { 150 } else { 500 } {
        let millis = recorder.pick(&[0, 0, 1, 20, 100, 300]);
        recorder.step(format!("entry {millis}"));
        if entry == 25 && level > LEVEL_MIN {
            recorder.step(format!("agree {level}"));
        } else if entry % 49 == 48 {
            recorder.step("snapshot".into());
        } else if entry % 10 == 9 {
            recorder.relocate();
        } else {
            (0..=recorder.below(3)).for_each(|_| recorder.request());
            if level >= LEVEL_IDEMPOTENT_CALLS {
                recorder.request_with_topics();
            }
        }
    }
    recorder.step("snapshot".into());
    recorder.text
}

struct Recorder {
    player: Player,
    /// Draws the requests that use topics, on queues of its own.
    generator: Generator,
    text: String,
    stream: Stream,
    level: u16,
    ids: u64,
    leases: Vec<(String, Vec<LeaseRef>)>,
    bodies: Vec<(Position, Message)>,
    redrive: u64,
}

impl Recorder {
    fn step(&mut self, step: String) {
        self.text += &format!("{step}{SEPARATOR}{}\n", self.player.play(&step));
    }

    fn below(&mut self, end: u64) -> u64 {
        self.stream.between(0, end - 1)
    }

    fn pick<T: Clone>(&mut self, all: &[T]) -> T {
        all[self.below(all.len() as u64) as usize].clone()
    }

    fn sometimes<T: Clone>(&mut self, all: &[T]) -> Option<T> {
        self.stream.one_in(3).then(|| self.pick(all))
    }

    fn queue(&mut self) -> String {
        self.pick(&["a", "a", "b", "b", "c", "dead"]).into()
    }

    /// One of the last twelve message ids.
    fn known_id(&mut self) -> MessageId {
        MessageId(u128::from(self.ids.saturating_sub(self.below(12))).to_le_bytes())
    }

    fn message(&mut self, to: String) -> Message {
        self.ids += 1;
        let id = MessageId(u128::from(self.ids).to_le_bytes());
        let id = if self.stream.one_in(6) { self.known_id() } else { id };
        let sent_at = self.player.context.log_time;
        let sent_at = engine::hlc::Hlc::from_millis(sent_at.millis() - self.below(200));
        let body = vec![7; self.below(3) as usize];
        Message { id, from: String::new(), to, sent_at, headers: Vec::new(), body }
    }

    fn mode(&mut self) -> ReceiveMode {
        let leases = [50, 400, 2_000].map(|millis| ReceiveMode::Lease { millis });
        self.pick(&[ReceiveMode::Take, leases[0], leases[1], leases[2]])
    }

    /// Picks a recent receive; returns its queue and some of its leases.
    fn leases(&mut self) -> (String, Vec<LeaseRef>) {
        let back = 1 + self.below(3) as usize;
        let found = self.leases.get(self.leases.len().saturating_sub(back)).cloned();
        let (queue, mut held) = found.unwrap_or_default();
        held.truncate(1 + self.below(4) as usize);
        (queue, held)
    }

    fn retention(&mut self) -> Retention {
        let max_deliveries = self.pick(&[None, Some(1), Some(1), Some(2)]);
        Retention {
            max_age_millis: self.sometimes(&[300, 2_000]),
            max_bytes: self.sometimes(&[0, 200, 900, 900]),
            max_messages: self.sometimes(&[3, 10]),
            max_deliveries,
            dead_letter: max_deliveries
                .and(self.pick(&[None, Some("dead"), Some("dead"), Some("c")]))
                .map(Into::into),
        }
    }

    fn request(&mut self) {
        let operations = if self.level < LEVEL_OPERATIONS { 1 } else { 12 };
        let (mut bytes, mut sent, mut queue) = (Vec::new(), Vec::new(), String::new());
        match self.below(12 + operations) {
            0..2 => return self.query(),
            2..12 => match self.command() {
                Command::Send { messages }
                    if self.level >= LEVEL_IDEMPOTENT_CALLS && self.stream.one_in(3) =>
                {
                    Command::encode_send_with_transient_ids(&messages, &mut bytes);
                }
                command => {
                    command.encode_into(&mut bytes);
                    match command {
                        Command::Send { messages } => sent = messages,
                        Command::Receive { queue: name, .. } => queue = name,
                        _ => {}
                    }
                }
            },
            _ => {
                let operation = self.operation();
                operation.encode_into(&mut bytes);
                queue = operation.queue;
            }
        }
        if self.stream.one_in(50) {
            bytes.pop();
        }
        self.step(format!("apply {}", hex(&bytes)));
        self.learn(queue, sent);
    }

    fn request_with_topics(&mut self) {
        self.generator.draw_pause_us();
        let ask = self.generator.draw_any();
        let request = self.generator.plan(&ask).expect("only held leases are settled").request;
        let verb = if request.is_read() { "query" } else { "apply" };
        self.step(format!("{verb} {}", hex(&request.encode())));
        self.generator.observe(&request, &self.player.reply);
        if let (Request::Transaction(it), Some(Outcome::Committed(all))) =
            (request, Outcome::of(&self.player.reply))
        {
            let positions = all.iter().map(|it| it.accepted.sent.receipt.position);
            self.bodies.extend(positions.zip(it.put.into_iter().map(|put| put.message)));
        }
    }

    /// Records the leases and bodies in the last reply, so that later requests can refer to them.
    fn learn(&mut self, queue: String, sent: Vec<Message>) {
        let (token, positions): (_, Vec<_>) =
            match (&self.player.reply, Outcome::of(&self.player.reply)) {
                (Reply::Received { token, deliveries, .. }, _) => {
                    (*token, deliveries.iter().map(|it| it.position).collect())
                }
                (_, Some(Outcome::Received { token, handouts, .. })) => {
                    (token, handouts.iter().map(|it| it.delivered.position).collect())
                }
                (Reply::SentMany(all), _) => {
                    return self.bodies.extend(all.iter().map(|it| it.receipt.position).zip(sent));
                }
                (_, Some(Outcome::Redrive(redrive))) => return self.redrive = redrive.id,
                _ => return,
            };
        if token.0 != 0 {
            self.leases.push((
                queue,
                positions.into_iter().map(|position| LeaseRef { position, token }).collect(),
            ));
        }
    }

    fn relocate(&mut self) {
        for (Position { index, offset }, message) in
            std::mem::take(&mut self.bodies).into_iter().rev().take(3)
        {
            self.step(format!("relocate {} {offset} {}", index.0, hex(&message.encode())));
        }
    }

    fn command(&mut self) -> Command {
        let (queue, (leased, held)) = (self.queue(), self.leases());
        match self.below(32) {
            0..11 => {
                let queues: Vec<_> = (0..=self.below(3)).map(|_| self.queue()).collect();
                Command::Send { messages: queues.into_iter().map(|to| self.message(to)).collect() }
            }
            11..19 => Command::Receive {
                queue,
                max: self.pick(&[0, 1, 1, 2, 3, 3, 9]),
                mode: self.mode(),
            },
            19..22 => Command::Acknowledge { queue: leased, held },
            22..25 => Command::Nack { queue: leased, held, delay_millis: self.pick(&[0, 200]) },
            25 => Command::Extend { queue: leased, held, lease_millis: 700 },
            26..28 => Command::Delete { queue, ids: (0..3).map(|_| self.known_id()).collect() },
            28 => Command::Purge { queue },
            29 => order_by_sent_at(&queue, self.pick(&[None, Some(150)])),
            _ => Command::Configure { queue, retention: self.retention() },
        }
    }

    fn operation(&mut self) -> Operation {
        let mut queue = self.queue();
        let action = match self.below(32) {
            0..9 => Action::Send(
                (0..=self.below(3))
                    .map(|_| (self.message(queue.clone()), self.send_options(&queue)))
                    .collect(),
            ),
            9..16 => Action::Receive { max: self.pick(&[1, 2, 9]), mode: self.mode() },
            16..22 => {
                let held;
                (queue, held) = self.leases();
                Action::Settle(held.into_iter().map(|held| (held, self.settlement())).collect())
            }
            22 => Action::Purge,
            23 => Action::Create(self.settings(&queue)),
            24..27 => Action::Update(self.settings(&queue)),
            27 => Action::Delete,
            28 | 29 => {
                let to = self.sometimes(&["a", "nowhere"]).map(Into::into);
                queue = "dead".into();
                Action::StartRedrive { to, per_second: self.pick(&[None, Some(1)]) }
            }
            30 if self.level >= LEVEL_IDEMPOTENT_CALLS => Action::Touch,
            _ => {
                queue = "dead".into();
                Action::CancelRedrive { id: self.redrive }
            }
        };
        let mut options = CallOptions::default();
        if self.level >= LEVEL_IDEMPOTENT_CALLS && !matches!(action, Action::Send(_)) {
            options.once = self.sometimes(&[CallId([1; 16]), CallId([2; 16])]);
            let index = self.player.context.index.0;
            options.as_of =
                self.sometimes(&[1, 5, 40]).map(|back| LogIndex(index.saturating_sub(back)));
            (options.is_detailed, options.resets) =
                (self.stream.one_in(2), self.stream.one_in(3).into());
        }
        let precondition = self.sometimes(&[
            Precondition::Exists,
            Precondition::Exists,
            Precondition::Revision(0),
        ]);
        Operation::new(queue, action).provided(precondition.unwrap_or_default()).with(options)
    }

    fn send_options(&mut self, queue: &str) -> SendOptions {
        let mut options = SendOptions::default();
        options.delay_millis = self.pick(&[0, 0, 250]);
        options.group = (queue == "b").then(|| self.pick(&["x", "y"]).into());
        options.key = self.sometimes(&["k", "l"]).map(|key| (key.into(), 1_500));
        options
    }

    fn settlement(&mut self) -> Settlement {
        let all = [
            Settlement::Acknowledge,
            Settlement::Release { delay_millis: 0 },
            Settlement::Release { delay_millis: 200 },
            Settlement::Extend { lease_millis: 700 },
            Settlement::Return,
            Settlement::Remove,
            Settlement::Hide { millis: self.pick(&[0, 300]) },
        ];
        self.pick(&all[..if self.level < LEVEL_IDEMPOTENT_CALLS { 4 } else { 7 }])
    }

    fn settings(&mut self, queue: &str) -> Box<QueueSettings> {
        let mut settings = Box::new(QueueSettings::default());
        (settings.retention, settings.grouped) = (self.retention(), queue == "b");
        settings.paused = self.stream.one_in(8);
        settings.unused_millis_max = self.sometimes(&[200]);
        settings.tags.extend(self.sometimes(&[("team".into(), "shop".into())]));
        settings.share_bytes =
            self.sometimes(&[3_000]).filter(|_| self.level >= LEVEL_IDEMPOTENT_CALLS);
        settings
    }

    fn query(&mut self) {
        let (queue, (leased, held)) = (self.queue(), self.leases());
        let bytes = match self.below(7) {
            0 => Query::Get { queue, id: self.known_id() }.encode(),
            1 => {
                Query::Browse { queue, after: held.first().map(|it| it.position), max: 4 }.encode()
            }
            2 => Query::List {
                after: self.pick(&[None, Some(reorder_buffer_list_cursor())]),
                max: 9,
            }
            .encode(),
            3 => Query::Available { queue }.encode(),
            4 => Inquiry::Leases {
                queue: leased,
                positions: held.iter().map(|it| it.position).collect(),
            }
            .encode(),
            5 if self.level >= LEVEL_IDEMPOTENT_CALLS => {
                Inquiry::DescribeInDetail { queue }.encode()
            }
            _ => Inquiry::Describe { queue }.encode(),
        };
        self.step(format!("query {}", hex(&bytes)));
    }
}
