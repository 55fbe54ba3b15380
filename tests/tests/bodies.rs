//! A message body is read without the rest of its log entry where that saves much I/O, and is verified as thoroughly as
//! a whole entry.

use engine::agreement::LEVEL_PAGE_CHECKSUMS;
use engine::api::Token;
use engine::host::{self, Host};
use engine::ids::NodeId;
use engine::limits::Limits;
use engine::replica::driver::Input;
use engine::storage::disk::DiskOp;
use engine::storage::read_ahead::ReadAhead;
use engine::time::Micros;
use queues::{Command, Message, Queues, fixtures};
use sim::disk::SimDisk;
use tests::cluster::{Cluster, small_limits};
use tests::commands::{applied, take};
use tests::sole_voter::{SoleVoter, identity};

const BODY_BYTES: usize = 1_024;
/// The number of messages per log entry; enough to make the entry as large as a full batch.
const BATCH: u64 = 1_000;

/// A node whose messages are on the disk only. Message `n` is in queue `n % queues`.
struct Backlog {
    node: SoleVoter,
    queues: u64,
    sent: u64,
    read_ahead: ReadAhead,
    reads: Reads,
}

/// The disk reads that receives have caused, including what a node would have the kernel prefetch.
#[derive(Default, Debug)]
struct Reads {
    count: usize,
    bytes: usize,
    delivered_bytes: usize,
}

fn limits() -> Limits {
    let (log_cache_bytes_max, snapshot_log_bytes, segment_bytes_max) = (1_024, 2 << 20, 4 << 20);
    let plain = Limits { scrub_bytes_per_second: 0, ..Limits::default() };
    Limits { log_cache_bytes_max, snapshot_log_bytes, segment_bytes_max, ..plain }
}

impl Backlog {
    fn new(queues: u64, level: u16) -> Self {
        let mut node = SoleVoter::new(&limits());
        node.host.checks_invariants = false;
        let (read_ahead, reads) = Default::default();
        let mut backlog = Self { node, queues, sent: 0, read_ahead, reads };
        backlog.raise(level);
        backlog
    }

    fn raise(&mut self, level: u16) {
        self.node.host.replica.note_level(NodeId(1), level);
        self.node.wait(Micros::from_millis(1));
        assert_eq!(self.node.host.replica.agreement().level, level);
    }

    fn queue_of(&self, number: u64) -> String {
        format!("q{}", number % self.queues)
    }

    fn message(&self, number: u64) -> Message {
        fixtures::message(
            &self.queue_of(number),
            number,
            number.to_le_bytes().repeat(BODY_BYTES / 8),
        )
    }

    fn send(&mut self, batches: u64) {
        for _ in 0..batches {
            let messages = (self.sent..self.sent + BATCH).map(|it| self.message(it)).collect();
            self.node.command(&Command::Send { messages });
            self.sent += BATCH;
        }
    }

    fn restart(&mut self) {
        let config = host::config(&identity(1, 1), &limits());
        self.node.host.restart(config, Queues::new(&limits())).expect("a log");
        self.node.wait(Micros::from_secs(1));
    }

    /// Takes `count` messages from the queue whose next one is `first`.
    fn take(&mut self, first: u64, count: u32) {
        let request =
            self.node.session.request(&fixtures::encode(&take(&self.queue_of(first), count)));
        let Self { node, read_ahead, reads, .. } = self;
        node.host.run_with(Input::Request { token: Token(1), who: None, request }, |host| {
            for op in host.jobs.iter().flat_map(|job| &job.ops) {
                let DiskOp::Read { file, offset, len } = *op else { continue };
                let ahead = read_ahead.after(file, offset..offset + len as u64).unwrap_or_default();
                reads.bytes += len + (ahead.end - ahead.start) as usize;
                reads.count += 1;
            }
        });
        self.check(Token(1), first, count);
    }

    fn check(&mut self, token: Token, first: u64, count: u32) {
        let (_, messages) = applied(self.node.host.take_response(token).expect("an answer"));
        let numbers = (0..u64::from(count)).map(|at| first + at * self.queues);
        assert!(messages.into_iter().eq(numbers.map(|it| self.message(it))), "from {first} on");
        self.reads.delivered_bytes += count as usize * BODY_BYTES;
    }

    #[track_caller]
    fn assert_reads_little(&mut self) {
        let reads = std::mem::take(&mut self.reads);
        assert!(reads.count > 0 && reads.bytes <= 8 * reads.delivered_bytes, "{reads:?}");
    }
}

#[test]
fn with_a_backlog_over_1_000_queues_a_receive_reads_at_most_8_times_what_it_delivers() {
    let mut backlog = Backlog::new(1_000, LEVEL_PAGE_CHECKSUMS);
    backlog.send(8);
    for first_queue in [0, 1] {
        for queue in (first_queue..1_000).step_by(100) {
            backlog.take(queue, 1);
            backlog.assert_reads_little();
            backlog.take(queue + BATCH, 7);
            backlog.assert_reads_little();
        }
        backlog.restart();
    }
}

#[test]
fn whatever_the_number_of_queues_working_off_one_reads_at_most_8_times_what_it_delivers() {
    for queues in [1, 3, 10, 100] {
        let mut backlog = Backlog::new(queues, LEVEL_PAGE_CHECKSUMS);
        backlog.send(3);
        (0..3 * BATCH).step_by(10 * queues as usize).for_each(|first| backlog.take(first, 10));
        backlog.assert_reads_little();
    }
}

#[test]
fn a_queue_that_is_worked_off_in_the_order_of_the_log_is_read_in_whole_entries() {
    let mut backlog = Backlog::new(1, LEVEL_PAGE_CHECKSUMS);
    backlog.send(5);
    (0..BATCH).step_by(10).for_each(|first| backlog.take(first, 10));
    backlog.reads = Reads::default();
    (BATCH..5 * BATCH).step_by(10).for_each(|first| backlog.take(first, 10));
    assert_eq!(backlog.reads.count, 4, "one read for each entry");
}

#[test]
fn entries_from_before_the_level_of_pages_are_read_whole_beside_later_ones() {
    let mut backlog = Backlog::new(1_000, LEVEL_PAGE_CHECKSUMS - 1);
    backlog.send(1);
    backlog.take(0, 1);
    assert!(backlog.reads.count == 1 && backlog.reads.bytes > 1_000 * BODY_BYTES);
    backlog.raise(LEVEL_PAGE_CHECKSUMS);
    backlog.send(1);
    backlog.restart();
    backlog.take(1, 2);
    backlog.reads = Reads::default();
    backlog.take(BATCH, 1);
    backlog.assert_reads_little();
}

#[test]
fn an_answer_that_comes_while_other_pages_of_its_entry_are_read_gets_its_own() {
    let mut backlog = Backlog::new(1_000, LEVEL_PAGE_CHECKSUMS);
    backlog.send(1);
    let (mut held, queues) = (Vec::new(), [3, 4, 700]);
    for queue in queues {
        let request =
            backlog.node.session.request(&fixtures::encode(&take(&format!("q{queue}"), 1)));
        let hold_reads = |host: &mut Host<Queues, SimDisk>| {
            held.extend(host.jobs.extract_if(.., |job| matches!(job.ops[0], DiskOp::Read { .. })));
        };
        backlog
            .node
            .host
            .run_with(Input::Request { token: Token(queue), who: None, request }, hold_reads);
    }
    assert_eq!(held.len(), 1);
    backlog.node.host.jobs.append(&mut held);
    backlog.node.host.run(Input::Turn);
    queues.into_iter().for_each(|queue| backlog.check(Token(queue), queue, 1));
}

#[test]
fn a_damaged_unreadable_or_stale_page_is_repaired_and_never_delivered() {
    for damage in [Cluster::rot, Cluster::make_unreadable, Cluster::lose_overwrite] {
        let quiet = Limits { scrub_bytes_per_second: 0, ..small_limits() };
        let mut cluster = Cluster::of(1, 3, Limits { snapshot_log_bytes: 1 << 20, ..quiet });
        cluster.raise_level(LEVEL_PAGE_CHECKSUMS);
        cluster.send_together(1..=100);
        cluster.send(101..=110);
        let leader = cluster.elect();
        assert_eq!(damage(&mut cluster, leader, 1), 1);
        cluster.take_all(1..=110);
        cluster.run_until("it is repaired", |cluster| cluster.is_complete(leader));
        let reports = cluster.reports(leader);
        assert_eq!((reports.damaged.len(), reports.repaired), (1, vec![1]));
    }
}
