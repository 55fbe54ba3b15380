//! `node bench sqs`: the throughput and processor time of the SQS listener, on three nodes of its own.
//!
//! The load generator shares the machine with them, so it writes HTTP by hand and signs nothing. Its requests carry the
//! headers of an SDK, and are spread evenly over the nodes.

use super::rig::{Figures, Rig, RigArgs};
use crate::cli::Failure;
use serde::Deserialize;
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::io::Write;
use std::process::ExitCode;
use std::rc::Rc;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinSet;

const QUEUE_URL: &str = r#""QueueUrl":"http://127.0.0.1/000000000000/bench""#;
/// More than the head of any answer.
const HEAD_BYTES_MAX: usize = 1 << 10;

#[derive(Debug, clap::Args)]
pub(in crate::cli) struct Sqs {
    #[command(flatten)]
    rig: RigArgs,
    /// Connections, each with one request at a time.
    #[arg(long, default_value_t = 16, value_parser = clap::value_parser!(u16).range(1..=4_096))]
    connections: u16,
    /// Messages in a request; 1 uses SendMessage and DeleteMessage instead of their batches.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u8).range(1..=10))]
    batch: u8,
    /// The phases to report; lives is all three for each message. Others run if they must fill or empty the queue.
    #[arg(long, value_delimiter = ',', default_value = "send,receive,delete,lives")]
    phases: Vec<Phase>,
}

/// One phase of the benchmark: the requests that each connection repeats.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, clap::ValueEnum)]
enum Phase {
    Send,
    Receive,
    Delete,
    Lives,
}

/// What the connections share.
struct Work {
    batch: u8,
    send: String,
    receive: String,
    rounds_left: Cell<u64>,
    /// The delete requests for received messages, oldest first.
    deletions: RefCell<VecDeque<String>>,
}

impl Sqs {
    pub(super) async fn run(self) -> Result<ExitCode, Failure> {
        let mut rig = Rig::start(&self.rig, true).await?;
        let create = r#"{"QueueName":"bench","Attributes":{"VisibilityTimeout":"43200"}}"#;
        self.open_connections(&rig, 1).await?[0].call("CreateQueue", create).await?;
        let (body, batch) = (self.rig.body(), self.batch);
        let work = Rc::new(Work {
            batch,
            send: request("MessageBody", &vec![body.as_str(); batch.into()]),
            receive: format!(r#"{{{QUEUE_URL},"MaxNumberOfMessages":{batch}}}"#),
            rounds_left: Cell::new(0),
            deletions: RefCell::default(),
        });
        let messages = self.rig.messages.next_multiple_of(batch.into());
        for (phase, name, expected) in [
            (Phase::Send, "send", (messages, 0)),
            (Phase::Receive, "receive", (0, messages)),
            (Phase::Delete, "delete", (0, 0)),
            (Phase::Lives, "send, receive and delete", (0, 0)),
        ] {
            let is_alone = self.phases.iter().all(|it| *it == Phase::Lives);
            if self.phases.iter().all(|it| *it < phase) || is_alone && phase != Phase::Lives {
                continue;
            }
            let figures = self.measure(&rig, &work, phase, messages).await?;
            rig.check_queue(expected).await?;
            if self.phases.contains(&phase) {
                rig.report(name, &figures);
            }
        }
        rig.nodes.stop_all();
        Ok(ExitCode::SUCCESS)
    }

    async fn open_connections(&self, rig: &Rig, count: u16) -> Result<Vec<Connection>, Failure> {
        let addresses = rig.nodes.members.iter().filter_map(|it| it.http.as_ref());
        let mut connections = Vec::new();
        for address in addresses.cycle().take(count.into()) {
            connections.push(Connection::open(address).await?);
        }
        Ok(connections)
    }

    async fn measure(
        &self,
        rig: &Rig,
        work: &Rc<Work>,
        phase: Phase,
        messages: u64,
    ) -> Result<Figures, Failure> {
        let connections = self.open_connections(rig, self.connections).await?;
        work.rounds_left.set(messages / u64::from(self.batch));
        let load = async {
            let mut tasks = JoinSet::new();
            for connection in connections {
                tasks.spawn_local(work.clone().repeat(connection, phase));
            }
            tasks.join_all().await.into_iter().collect()
        };
        rig.measure(messages, load).await
    }
}

impl Work {
    async fn repeat(self: Rc<Self>, mut link: Connection, phase: Phase) -> Result<(), Failure> {
        let (send, delete) = match self.batch {
            1 => ("SendMessage", "DeleteMessage"),
            _ => ("SendMessageBatch", "DeleteMessageBatch"),
        };
        while self.rounds_left.replace(self.rounds_left.get().saturating_sub(1)) > 0 {
            if matches!(phase, Phase::Send | Phase::Lives) {
                link.call(send, &self.send).await?;
            }
            if matches!(phase, Phase::Receive | Phase::Lives) {
                let answer = link.call("ReceiveMessage", &self.receive).await?;
                let Received { messages } = serde_json::from_str(answer)?;
                if messages.len() != usize::from(self.batch) {
                    let (count, batch) = (messages.len(), self.batch);
                    return Err(format!("a receive got {count} messages instead of {batch}").into());
                }
                let handles = Vec::from_iter(messages.iter().map(|message| message.handle));
                self.deletions.borrow_mut().push_back(request("ReceiptHandle", &handles));
            }
            if matches!(phase, Phase::Delete | Phase::Lives) {
                let deletion = self.deletions.borrow_mut().pop_front();
                link.call(delete, &deletion.expect("one for each receive")).await?;
            }
        }
        Ok(())
    }
}

/// A request for one value, or a batch request for several. None of them needs escaping.
fn request(member: &str, values: &[&str]) -> String {
    if let [value] = values {
        return format!(r#"{{{QUEUE_URL},"{member}":"{value}"}}"#);
    }
    let entries =
        values.iter().enumerate().map(|(id, it)| format!(r#"{{"Id":"{id}","{member}":"{it}"}}"#));
    format!(r#"{{{QUEUE_URL},"Entries":[{}]}}"#, entries.collect::<Vec<_>>().join(","))
}

#[derive(Deserialize)]
struct Received<'a> {
    #[serde(borrow, default, rename = "Messages")]
    messages: Vec<Message<'a>>,
}

#[derive(Deserialize)]
struct Message<'a> {
    #[serde(rename = "ReceiptHandle")]
    handle: &'a str,
}

struct Connection {
    stream: TcpStream,
    /// The request, and then its answer.
    buffer: Vec<u8>,
    invocation: u64,
}

impl Connection {
    async fn open(address: &str) -> Result<Self, Failure> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        let invocation = getrandom::u64().map_err(|error| format!("no entropy: {error}"))?;
        Ok(Self { stream, buffer: Vec::with_capacity(16 << 10), invocation })
    }

    async fn call(&mut self, action: &str, body: &str) -> Result<&str, Failure> {
        self.invocation = self.invocation.wrapping_add(1);
        let (invocation, length) = (self.invocation, body.len());
        self.buffer.clear();
        write!(
            self.buffer,
            "POST / HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Type: application/x-amz-json-1.0\r\n\
             X-Amz-Target: AmazonSQS.{action}\r\nX-Amz-Date: 20260101T000000Z\r\n\
             Authorization: AWS4-HMAC-SHA256 Credential=any/20260101/us-east-1/sqs/aws4_request, \
             SignedHeaders=content-type;host;x-amz-date;x-amz-target, Signature=0\r\n\
             amz-sdk-invocation-id: {invocation}\r\nContent-Length: {length}\r\n\r\n{body}"
        )?;
        self.stream.write_all(&self.buffer).await?;
        self.buffer.clear();
        let body_at = loop {
            if self.stream.read_buf(&mut self.buffer).await? == 0 {
                return Err("a node has closed its connection".into());
            }
            if let Some(body_at) = start_of_complete_body(&self.buffer)? {
                break body_at;
            }
        };
        let answer = str::from_utf8(&self.buffer[body_at..])?;
        if !self.buffer.starts_with(b"HTTP/1.1 200") {
            return Err(format!("{action} failed: {answer}").into());
        }
        Ok(answer)
    }
}

/// Where the body of an answer starts, once all of it has come.
fn start_of_complete_body(answer: &[u8]) -> Result<Option<usize>, Failure> {
    let start = String::from_utf8_lossy(&answer[..answer.len().min(HEAD_BYTES_MAX)]);
    let (mut at, mut length) = (0, None);
    for line in start.split_inclusive('\n') {
        at += line.len();
        if line == "\r\n" {
            let length: usize = str::parse(length.ok_or("a response has no Content-Length")?)?;
            return Ok((answer.len() >= at + length).then_some(at));
        }
        length = length.or(line.strip_prefix("content-length: ").map(str::trim_end));
    }
    if answer.len() < HEAD_BYTES_MAX {
        Ok(None)
    } else {
        Err("a response is not valid HTTP".into())
    }
}
