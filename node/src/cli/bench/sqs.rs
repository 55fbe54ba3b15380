//! `node bench sqs`: the throughput of the SQS listener, on three nodes of its own.
//!
//! The load generator shares the machine with them, so it writes HTTP by hand and signs nothing. Its requests carry the
//! headers of an SDK, and are spread evenly over the nodes.

use crate::cli::Failure;
use crate::cli::children::Nodes;
use serde::Deserialize;
use serde_json::json;
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::path::PathBuf;
use std::process::ExitCode;
use std::rc::Rc;
use std::time::Instant;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::task::JoinSet;

const BATCH_SIZE: u64 = 10;
const QUEUE_URL: &str = r#""QueueUrl":"http://127.0.0.1/000000000000/bench""#;

#[derive(Debug, clap::Args)]
pub(in crate::cli) struct Sqs {
    /// Where to keep the data directories; without it, the data is temporary and removed at the end.
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    /// Messages in each phase, ten to a request.
    #[arg(long, default_value_t = 200_000, value_parser = clap::value_parser!(u64).range(1..=1 << 32))]
    messages: u64,
    /// Connections, each with one request at a time.
    #[arg(long, default_value_t = 16, value_parser = clap::value_parser!(u16).range(1..=4_096))]
    connections: u16,
    /// Bytes in each body.
    #[arg(long, default_value_t = 256, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    payload: u32,
    /// Print one JSON object a line.
    #[arg(long)]
    json: bool,
}

/// One phase of the benchmark: the requests that each connection repeats.
#[derive(Clone, Copy)]
struct Phase {
    name: &'static str,
    sends: bool,
    receives: bool,
    deletes: bool,
}

const PHASES: [Phase; 4] = [
    Phase { name: "send", sends: true, receives: false, deletes: false },
    Phase { name: "receive", sends: false, receives: true, deletes: false },
    Phase { name: "delete", sends: false, receives: false, deletes: true },
    Phase { name: "send, receive and delete", sends: true, receives: true, deletes: true },
];

/// The pending delete requests for received messages, oldest first.
type PendingDeletes = Rc<RefCell<VecDeque<String>>>;

impl Sqs {
    pub(super) async fn run(self) -> Result<ExitCode, Failure> {
        let mut nodes = Nodes::prepare(self.data.clone(), 3, None)?;
        nodes.listen_for_http(None)?;
        nodes.start_all()?;
        let (client, _) = nodes.wait_for_leader().await?;
        for member in &nodes.members {
            client.status(member.node).await?;
        }
        let addresses: Vec<_> = nodes.members.iter().filter_map(|it| it.http.clone()).collect();
        let mut first = Connection::open(&addresses[0]).await?;
        first
            .call(
                "CreateQueue",
                r#"{"QueueName":"bench","Attributes":{"VisibilityTimeout":"43200"}}"#,
            )
            .await?;
        let messages = self.messages.next_multiple_of(BATCH_SIZE);
        let deletions = PendingDeletes::default();
        for phase in PHASES {
            let began = Instant::now();
            self.run_load_phase(&addresses, phase, &deletions).await?;
            let rate = (messages as f64 / began.elapsed().as_secs_f64()).round();
            let info = client.queue("bench").describe().await?.info;
            let found = (info.available, info.leased);
            let expected = match phase {
                Phase { deletes: true, .. } => (0, 0),
                Phase { receives: true, .. } => (0, messages),
                Phase { .. } => (messages, 0),
            };
            if found != expected {
                return Err(format!(
                    "waiting and held are {found:?} messages instead of {expected:?}"
                )
                .into());
            }
            if self.json {
                let line = json!({"phase": phase.name, "messages": messages, "per_second": rate});
                say!("{line}");
            } else {
                say!("{:<26}{rate:>9} messages a second", phase.name);
            }
        }
        nodes.stop_all();
        Ok(ExitCode::SUCCESS)
    }

    async fn run_load_phase(
        &self,
        addresses: &[String],
        phase: Phase,
        deletions: &PendingDeletes,
    ) -> Result<(), Failure> {
        let body: String = ('a'..='z').cycle().take(self.payload as usize).collect();
        let send = batch("MessageBody", (0..BATCH_SIZE).map(|_| body.as_str()));
        let rounds_left = Rc::new(Cell::new(self.messages.div_ceil(BATCH_SIZE)));
        let mut tasks = JoinSet::new();
        for address in addresses.iter().cycle().take(self.connections.into()) {
            let mut connection = Connection::open(address).await?;
            let (send, rounds_left, deletions) =
                (send.clone(), rounds_left.clone(), deletions.clone());
            tasks.spawn_local(async move {
                while rounds_left.replace(rounds_left.get().saturating_sub(1)) > 0 {
                    if phase.sends {
                        connection.call("SendMessageBatch", &send).await?;
                    }
                    if phase.receives {
                        let deletion = connection.receive().await?;
                        deletions.borrow_mut().push_back(deletion);
                    }
                    if phase.deletes {
                        let deletion =
                            deletions.borrow_mut().pop_front().expect("one for each receive");
                        connection.call("DeleteMessageBatch", &deletion).await?;
                    }
                }
                Ok(())
            });
        }
        tasks.join_all().await.into_iter().collect()
    }
}

/// A batch request with one entry for each value, none of which needs escaping.
fn batch<'a>(member: &str, values: impl Iterator<Item = &'a str>) -> String {
    let entries =
        values.enumerate().map(|(id, it)| format!(r#"{{"Id":"{id}","{member}":"{it}"}}"#));
    format!(r#"{{{QUEUE_URL},"Entries":[{}]}}"#, entries.collect::<Vec<_>>().join(","))
}

#[derive(Deserialize)]
struct Received<'a> {
    #[serde(borrow, rename = "Messages")]
    messages: Vec<Message<'a>>,
}

#[derive(Deserialize)]
struct Message<'a> {
    #[serde(rename = "ReceiptHandle")]
    handle: &'a str,
}

struct Connection {
    stream: BufReader<TcpStream>,
    invocation: u64,
}

impl Connection {
    async fn open(address: &str) -> Result<Self, Failure> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        let invocation = getrandom::u64().map_err(|error| format!("no entropy: {error}"))?;
        Ok(Self { stream: BufReader::new(stream), invocation })
    }

    /// Receives a batch, and returns the request that deletes it.
    async fn receive(&mut self) -> Result<String, Failure> {
        let receive = format!(r#"{{{QUEUE_URL},"MaxNumberOfMessages":{BATCH_SIZE}}}"#);
        let answer = self.call("ReceiveMessage", &receive).await?;
        let Received { messages } = serde_json::from_str(&answer)?;
        Ok(batch("ReceiptHandle", messages.iter().map(|message| message.handle)))
    }

    async fn call(&mut self, action: &str, body: &str) -> Result<String, Failure> {
        self.invocation = self.invocation.wrapping_add(1);
        let (invocation, length) = (self.invocation, body.len());
        let request = format!(
            "POST / HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Type: application/x-amz-json-1.0\r\n\
             X-Amz-Target: AmazonSQS.{action}\r\nX-Amz-Date: 20260101T000000Z\r\n\
             Authorization: AWS4-HMAC-SHA256 Credential=any/20260101/us-east-1/sqs/aws4_request, \
             SignedHeaders=content-type;host;x-amz-date;x-amz-target, Signature=0\r\n\
             amz-sdk-invocation-id: {invocation}\r\nContent-Length: {length}\r\n\r\n{body}"
        );
        self.stream.write_all(request.as_bytes()).await?;
        let mut head = String::new();
        while self.stream.read_line(&mut head).await? > "\r\n".len() {}
        let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
        let mut answer = vec![0; length.ok_or("a node has closed its connection")?.parse()?];
        self.stream.read_exact(&mut answer).await?;
        let answer = String::from_utf8(answer)?;
        if !head.starts_with("HTTP/1.1 200") {
            return Err(format!("{action} failed: {answer}").into());
        }
        Ok(answer)
    }
}
