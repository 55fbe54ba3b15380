//! Clients of a map that record what they see, on simulated and on real nodes.

use super::history::{Call, Entries, History, Watched, Write};
use client::ReadFrom;
use embed::{
    Condition, Data, Entry, Error, Handle, MapError, Operation, ReplicatedMap, Transaction,
};
use sim::streams::Stream;
use std::time::Duration;
use tokio::time::{sleep, timeout};

const KEYS: u64 = 6;

pub trait Value: Data + Sync + From<u64> + Into<u64> {}

impl<V: Data + Sync + From<u64> + Into<u64>> Value for V {}

pub type Map<V> = ReplicatedMap<u8, V>;

pub fn plain<V: Value>(entry: Entry<V>) -> (u64, u64) {
    (entry.value.into(), entry.revision)
}

pub async fn pause(stream: &mut Stream, millis_max: u64) {
    sleep(Duration::from_millis(stream.between(1, millis_max))).await;
}

pub async fn scan<V: Value>(
    map: &Handle<Map<V>>,
    history: &History,
) -> Result<(Entries, u64), Error> {
    let called_at = history.now();
    let page = map.scan(.., 100).await?;
    let entries: Entries =
        page.entries.into_iter().map(|(key, entry)| (key, plain(entry))).collect();
    history.answer(called_at, Call::Scan(entries.clone(), page.revision));
    Ok((entries, page.revision))
}

/// Reads a key, and then writes it in one of three ways.
pub async fn read_and_write<V: Value>(
    map: &Handle<Map<V>>,
    from: ReadFrom,
    history: &History,
    stream: &mut Stream,
) -> Result<(), Error> {
    let (key, called_at) = (stream.between(0, KEYS - 1) as u8, history.now());
    let entry = map.reading_from(from).get(key).await?.map(plain);
    history.answer(called_at, Call::Get(key, entry));
    pause(stream, 30).await;

    let (revision, called_at, kind) = (entry.map(|it| it.1), history.now(), stream.between(0, 2));
    let value = called_at as u64;
    let mut write = Write {
        when: Vec::from_iter((kind > 0).then_some((key, revision))),
        then: vec![(key, Some(value))],
    };
    let other = (key + stream.between(1, KEYS - 1) as u8) % KEYS as u8;
    write.then.extend((kind == 2).then_some((other, stream.one_in(2).then_some(value))));
    history.begin(called_at, &write);
    let written = match kind {
        0 => map.insert(key, value.into()).await.map(Some),
        1 => map.compare_and_set(key, revision, value.into(), None).await.map(Result::ok),
        _ => {
            let mut transaction = Transaction::new()
                .when(revision.map_or(Condition::Absent(key), |it| Condition::Revision(key, it)));
            let operation = |(key, value): &(u8, Option<u64>)| {
                value.map_or(Operation::Remove(*key), |it| Operation::Put(*key, it.into()))
            };
            transaction.then.extend(write.then.iter().map(operation));
            map.commit(transaction).await.map(|it| it.succeeded.then_some(it.revision))
        }
    };
    if written.as_ref().is_err_and(Error::has_no_effect) {
        history.cancel(called_at);
    }
    history.answer(called_at, Call::Write(write, written?));
    Ok(())
}

pub async fn keep_writing<V: Value>(map: Handle<Map<V>>, history: History, mut stream: Stream) {
    loop {
        let from = stream.pick(&[ReadFrom::Leader, ReadFrom::Anywhere]);
        drop(read_and_write(&map, from, &history, &mut stream).await);
        pause(&mut stream, 200).await;
    }
}

/// Mirrors a range of keys. It cancels its waits, resumes with new streams, and scans again after a compaction.
pub async fn keep_watching<V: Value>(map: Handle<Map<V>>, history: History, mut stream: Stream) {
    loop {
        pause(&mut stream, 100).await;
        let Ok((mut before, mut after)) = scan(&map, &history).await else { continue };
        let start = stream.between(0, KEYS - 1);
        let keys = start as u8..stream.between(start + 1, KEYS) as u8;
        before.retain(|key, _| keys.contains(key));
        let mut watch = map.watch_changes(keys.clone(), after);
        loop {
            let changes =
                match timeout(Duration::from_millis(stream.skewed(1, 2_000)), watch.next()).await {
                    Ok(Ok(changes)) => changes,
                    Ok(Err(Error::Map(MapError::Compacted { .. }))) => break,
                    Ok(Err(Error::Call(_) | Error::Refused(_))) | Err(_) => Vec::new(),
                    Ok(Err(error)) => panic!("{error}"),
                };
            let changes = changes
                .into_iter()
                .map(|it| (it.revision, it.key, it.entry.map(|it| it.value.into())))
                .collect();
            let batch =
                Watched { keys: keys.clone(), before, after, up_to: watch.revision(), changes };
            (before, after) = (batch.entries_at(batch.up_to), batch.up_to);
            history.watch(batch);
            if stream.one_in(8) {
                pause(&mut stream, 500).await;
                watch = map.watch_changes(keys.clone(), after);
            }
        }
    }
}
