//! Transactions, watches, leases, locks and permissions of a map, on real nodes.

use crate::hosts::{Hosts, leader_of, until};
use client::{Client, Options, Rights};
use embed::Condition::{Absent, Exists, Revision};
use embed::Operation::{Get, Put, PutLeased, Remove};
use embed::{
    Change, Error, Handle, LeaseId, MapCommand, MapError, MapReply, ReplicatedList, ReplicatedMap,
    Secret, Transaction, prefix, replicate,
};
use std::time::Duration;
use tokio::time::timeout;

type Map = ReplicatedMap<char, u64>;

const HOUR: Duration = Duration::from_secs(3_600);

fn brief(changes: Result<Vec<Change<char, u64>>, Error>) -> Vec<(u64, char, Option<u64>)> {
    changes
        .unwrap()
        .into_iter()
        .map(|it| (it.revision, it.key, it.entry.map(|it| it.value)))
        .collect()
}

#[tokio::test]
async fn a_long_range_is_returned_and_watched_in_full_or_fails() {
    let hosts = Hosts::new();
    let map = hosts.start::<ReplicatedMap<u32, String>>(1, 1).await;
    let put_thousand = async |first: u32, bytes: usize| {
        let puts = (first..first + 1_000).map(|key| Put(key, "x".repeat(bytes)));
        map.commit(puts.fold(Transaction::new(), Transaction::then)).await.unwrap();
    };
    put_thousand(0, 1).await;
    put_thousand(1_000, 1).await;
    assert_eq!(map.range(.., 1_500).await.unwrap().len(), 1_500);
    let mut watch = map.watch_range(.., 5_000);
    assert_eq!(watch.next().await.unwrap().len(), 2_000);
    put_thousand(2_000, 9_000).await;
    assert_eq!(watch.next().await.unwrap().len(), 3_000);
    put_thousand(3_000, 9_000).await;
    assert_eq!(map.range(.., 5_000).await.map(|it| it.len()), Err(Error::ReplyTooLarge));
}

#[tokio::test]
async fn a_transaction_takes_one_branch_and_one_revision_or_has_no_effect() {
    let hosts = Hosts::new();
    let map = hosts.start::<Map>(1, 1).await;
    map.insert('a', 1).await.unwrap();
    let transfer = Transaction::new().when(Revision('a', 1)).when(Exists('a')).when(Absent('b'));
    let transfer = transfer.then(Remove('a')).then(Put('b', 7)).then(Get('a')).otherwise(Get('b'));
    let (first, second) =
        (map.commit(transfer.clone()).await.unwrap(), map.commit(transfer).await.unwrap());
    assert_eq!((first.succeeded, first.revision, first.entries), (true, 2, vec![None]));
    assert_eq!(
        (second.succeeded, second.revision, second.entries),
        (false, 2, vec![map.get('b').await.unwrap()])
    );

    let partial =
        Transaction::new().then(Put('c', 1)).then(PutLeased('d', 1, LeaseId::new('d', 9)));
    assert_eq!(map.commit(partial).await, Err(MapError::LeaseEnded { number: 9 }.into()));
    let long = (0..1_025).fold(Transaction::new(), |all, _| all.then(Put('c', 1)));
    assert!(matches!(map.commit(long).await, Err(Error::Map(MapError::Limit { max: 1_024, .. }))));
    assert_eq!(brief(map.watch_changes(.., 1).next().await), [(2, 'a', None), (2, 'b', Some(7))]);
}

#[tokio::test]
async fn a_watch_resumes_after_a_restart_and_fails_only_if_its_own_changes_are_compacted() {
    let hosts = Hosts::new();
    let map = hosts.start::<Map>(1, 1).await;
    map.set_history_limit(1_000).await.unwrap();
    map.insert('a', 1).await.unwrap();
    map.insert('b', 1).await.unwrap();
    map.remove('b').await.unwrap();
    for value in 0..50 {
        map.insert('c', value).await.unwrap();
    }
    map.insert('a', 2).await.unwrap();
    map.backup(hosts.home.path().join("backup")).await.unwrap();
    map.stop().await.unwrap();

    let map = hosts.start::<Map>(1, 1).await;
    let watch = async |key, after| map.watch_changes(key..=key, after).next().await;
    assert_eq!(brief(watch('a', 1).await), [(54, 'a', Some(2))]);
    for (key, after) in [('a', 0), ('b', 1), ('c', 3)] {
        assert!(
            matches!(watch(key, after).await, Err(Error::Map(MapError::Compacted { .. }))),
            "{key}"
        );
    }
    assert_eq!(
        watch('a', 55).await,
        Err(MapError::FutureRevision { after: 55, current: 54 }.into())
    );

    let mut waiting = map.watch_changes('b'..'c', 3);
    timeout(Duration::from_millis(200), waiting.next()).await.unwrap_err();
    map.insert('b', 5).await.unwrap();
    assert_eq!(
        brief(timeout(Duration::from_secs(20), waiting.next()).await.unwrap()),
        [(55, 'b', Some(5))]
    );
}

#[tokio::test]
async fn scans_and_watches_come_in_pages_that_split_no_revision() {
    let hosts = Hosts::new();
    let map = hosts.start::<ReplicatedMap<u8, String>>(1, 1).await;
    let put = |key| Put(key, "x".repeat(300_000));
    for key in [0, 2] {
        map.commit(Transaction::new().then(put(key)).then(put(key + 1))).await.unwrap();
    }
    let (first, rest) = (map.scan(.., 9).await.unwrap(), map.scan(3.., 9).await.unwrap());
    assert_eq!(
        (first.entries.len(), first.has_more, rest.entries.len(), rest.has_more),
        (3, true, 1, false)
    );
    let mut watch = map.watch_changes(.., 0);
    for revision in 1..=2 {
        assert_eq!((watch.next().await.unwrap().len(), watch.revision()), (2, revision));
    }
}

#[tokio::test]
async fn the_keys_of_a_lease_end_together_when_it_is_dropped_or_not_renewed() {
    let hosts = Hosts::new();
    let map = hosts.start::<Map>(1, 1).await;
    assert!(matches!(
        map.grant_lease('a', Duration::ZERO).await,
        Err(Error::Map(MapError::TtlTooShort { .. }))
    ));
    let lease = map.grant_lease('a', Duration::from_secs(4)).await.unwrap();
    for key in ['a', 'b', 'c'] {
        lease.insert(key, 1).await.unwrap();
    }
    let mut watch = map.watch_changes(.., map.insert('c', 2).await.unwrap());
    timeout(Duration::from_secs(5), watch.next()).await.unwrap_err();
    assert!(lease.is_held());
    drop(lease);
    assert_eq!(brief(watch.next().await), [(6, 'a', None), (6, 'b', None)]);

    assert_eq!(
        map.command(MapCommand::Lock { key: 'd', value: 1, ttl_millis: 50 }).await,
        Ok(MapReply::Leased(7))
    );
    assert_eq!(brief(map.watch_changes(.., 7).next().await), [(8, 'd', None)]);
}

#[tokio::test]
async fn an_elected_holder_keeps_its_token_and_is_fenced_once_it_is_deposed() {
    let hosts = Hosts::new();
    let map = hosts.start::<Map>(1, 1).await;
    let first = map.lock('l', 1, Duration::from_secs(6)).await.unwrap();
    first.proclaim(2).await.unwrap();
    let holder = map.try_lock('l', 3, HOUR).await.unwrap().unwrap_err();
    assert_eq!((holder.value, holder.lease), (2, Some(first.token())));

    let (second, _) = tokio::join!(map.lock('l', 3, HOUR), map.remove('l'));
    assert!(second.as_ref().unwrap().token() > first.token());
    assert!(!map.commit(first.transaction()).await.unwrap().succeeded);
    first.proclaim(4).await.unwrap_err();
    first.lost().await;
    assert_eq!(
        (first.is_held(), first.unlock().await, second.unwrap().unlock().await),
        (false, Ok(false), Ok(true))
    );
}

#[tokio::test]
async fn a_restore_in_a_new_epoch_keeps_all_tokens_rising() {
    let hosts = Hosts::new();
    let (old, file) = (hosts.start::<Map>(1, 1).await, hosts.home.path().join("backup"));
    old.insert('a', 1).await.unwrap();
    old.backup(&file).await.unwrap();
    let (mut token, mut term) = (old.lock('l', 1, HOUR).await.unwrap().token(), old.leadership());
    let restore = |epoch: u16| {
        replicate::<Map>(hosts.data(10 + u64::from(epoch)))
            .restoring(&hosts.addresses[1], &file)
            .fencing_epoch(epoch)
            .start()
    };
    for epoch in [0, 9_001] {
        assert!(
            restore(epoch).await.unwrap_err().to_string().contains("the fencing epoch is")
                && !hosts.data(10).exists()
        );
    }
    for epoch in 1..=2 {
        let map = restore(epoch).await.unwrap();
        let lock = map.lock('l', 1, HOUR).await.unwrap();
        assert!(
            lock.token() > token
                && map.leadership() > term
                && map.get('a').await.unwrap().is_some()
        );
        assert!(matches!(
            map.watch_changes(.., token).next().await,
            Err(Error::Map(MapError::Compacted { .. }))
        ));
        (token, term) = (lock.token(), map.leadership());
    }
}

#[tokio::test]
async fn a_linearizable_local_read_sees_everything_right_after_a_start() {
    let hosts = Hosts::new();
    let mut nodes = hosts.three::<ReplicatedList<u64>>().await;
    let follower = nodes.remove((leader_of(&nodes).await + 1) % 3).id();
    for item in 0..200 {
        nodes[0].push_back(item).await.unwrap();
    }
    let follower = hosts.start::<ReplicatedList<u64>>(follower.0, 3).await;
    assert_eq!(follower.read_linearizable(|list| list.iter().last()).await, Ok(Some(Ok(199))));
}

#[tokio::test]
async fn a_user_reaches_only_the_keys_of_its_patterns() {
    type Map = ReplicatedMap<String, u64>;
    let hosts = Hosts::new();
    let node = replicate::<Map>(hosts.data(1))
        .founder(1, &hosts.addresses[..1])
        .secret(Secret::mint().unwrap())
        .start()
        .await
        .unwrap();
    let foreign = node.grant_lease("secret".into(), HOUR).await.unwrap().id();
    let mut rights = Rights::default();
    (rights.read_keys, rights.write_keys) =
        (vec!["config/*".into(), "motd".into()], vec!["shop/*".into()]);
    let pass = node.client().admin().add_user("shop", rights.clone()).await.unwrap();
    let map =
        Handle::<Map>::new(Client::connect_as(pass, Options::default()).await.unwrap()).unwrap();
    assert_eq!(map.client().admin().whoami().await.unwrap().unwrap().rights, rights);

    let lock = map.lock("shop/lock".into(), 1, HOUR).await.unwrap();
    map.commit(lock.transaction().when(Absent("motd".into())).then(Put("shop/a".into(), 1)))
        .await
        .unwrap();
    map.scan(prefix("config/eu/"), 9).await.unwrap();
    map.watch_changes(prefix("shop/"), 0).next().await.unwrap();
    assert_eq!(node.read(|map| map.get("shop/a").unwrap().unwrap().value).await, Ok(1));
    let commit = async |transaction| map.commit(transaction).await.map(drop);
    let denied = [
        map.insert("config/a".into(), 1).await.map(drop),
        map.get("motd2".into()).await.map(drop),
        map.get("shop0".into()).await.map(drop),
        map.range("shop/".to_owned().., 9).await.map(drop),
        map.scan("config/".to_owned().."shop/".to_owned(), 9).await.map(drop),
        map.watch_changes(prefix("shop"), 0).next().await.map(drop),
        commit(Transaction::new().when(Exists("secret".into()))).await,
        commit(Transaction::new().otherwise(Remove("motd".into()))).await,
        commit(Transaction::new().then(PutLeased("shop/b".into(), 1, foreign.clone()))).await,
        map.command(MapCommand::RevokeLease(foreign)).await.map(drop),
        map.set_history_limit(0).await,
    ];
    assert!(
        denied.iter().all(|it| matches!(it, Err(Error::Call(error)) if error.denied().is_some())),
        "{denied:#?}"
    );

    let text = denied[7].as_ref().unwrap_err().to_string();
    assert!(text.contains(r#"user `shop` may not write the key "motd""#), "{text}");

    let other = node.lock("secret".into(), 1, HOUR).await.unwrap();
    map.command(MapCommand::RevokeLease(LeaseId::new("shop/a".into(), other.token())))
        .await
        .unwrap();
    assert_eq!(other.unlock().await, Ok(true), "a lease is not found under another name");
    drop(lock);
    until("the dropped lock is free", async || map.get("shop/lock".into()).await == Ok(None)).await;
}
