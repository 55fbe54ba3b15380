//! Tries every interleaving of the loop, which appends, with a writer on another thread. Both share nothing but what is
//! behind a lock, so it is enough to switch threads before each.

use super::{DeferredWakes, Outbound};
use bytes::BytesMut;
use std::cell::Cell;
use std::sync::Arc;
use std::task::Waker;

thread_local!(static IS_EXPLORING: Cell<bool> = const { Cell::new(false) });

pub(super) fn may_switch_threads() {
    if IS_EXPLORING.get() {
        shuttle::thread::yield_now();
    }
}

/// Runs `turns` of the loop against a writer, which must get `expected` and then end. A lost wake-up is a deadlock.
fn explore(turns: &'static [fn(&Outbound)], expected: &'static [u8]) {
    let run = move || {
        let outbound = Arc::new(Outbound::open(100));
        let wakes = Arc::new(DeferredWakes::default());
        let (queue, list) = (outbound.clone(), wakes.clone());
        let writer = shuttle::future::spawn(async move {
            let mut written = Vec::new();
            while let Some((_, bytes)) = queue.take(BytesMut::new(), Some(&list)).await {
                written.extend_from_slice(&bytes);
            }
            written
        });
        for turn in turns {
            turn(&outbound);
            wakes.take().into_iter().for_each(Waker::wake);
        }
        assert_eq!(shuttle::future::block_on(writer).expect("nothing aborts it"), expected);
    };
    IS_EXPLORING.set(true);
    shuttle::check_dfs(run, None);
    IS_EXPLORING.set(false);
}

fn append(outbound: &Outbound, bytes: &[u8]) {
    outbound.append(|out| out.extend_from_slice(bytes)).expect("the queue has room");
}

#[test]
fn a_writer_gets_all_bytes_in_order_and_learns_of_the_end() {
    fn last(outbound: &Outbound) {
        append(outbound, b"c");
        outbound.finish();
    }
    explore(&[|it| append(it, b"a"), |it| append(it, b"b"), Outbound::finish], b"ab");
    explore(&[|it| append(it, b"a"), last], b"ac");
}
