//! The rules of the map and the list.

use embed::{
    CommandContext, ListCommand, ListQuery, ListReply, Machine, MapCommand, MapQuery, MapReply,
    ReplicatedList, ReplicatedMap,
};
use engine::hlc::Hlc;
use engine::ids::{LogIndex, Term};
use std::ops::Bound::{self, Excluded, Included, Unbounded};

type Map = ReplicatedMap<u32, Option<()>>;

fn at(millis: u64) -> CommandContext {
    CommandContext {
        term: Term(1),
        index: LogIndex(1),
        log_time: Hlc::from_millis(millis),
        offset: 0,
        version: 1,
    }
}

fn keys(map: &Map, start: Bound<u32>, end: Bound<u32>, max: usize) -> Vec<u32> {
    let MapReply::Page(page) = map.query(MapQuery::Range { start, end, max }) else {
        panic!("no page")
    };
    page.into_iter().map(|(key, _)| key).collect()
}

fn insert(map: &mut Map, key: u32, ttl_millis: Option<u64>) {
    map.apply(at(100), MapCommand::Insert { key, value: None, ttl_millis });
}

#[test]
fn a_comparison_fails_after_any_other_write_even_of_the_same_value() {
    let mut map = Map::default();
    let set =
        |revision| MapCommand::CompareAndSet { key: 7, revision, value: None, ttl_millis: None };
    assert_eq!(map.apply(at(0), set(Some(1))), MapReply::Found(None));
    assert_eq!(map.apply(at(0), set(None)), MapReply::Written(1));
    assert_eq!(map.apply(at(0), MapCommand::Remove { key: 7 }), MapReply::Removed(true));
    assert_eq!(map.apply(at(0), set(None)), MapReply::Written(2));
    for stale in [None, Some(1)] {
        assert!(
            matches!(map.apply(at(0), set(stale)), MapReply::Found(Some(entry)) if entry.revision == 2)
        );
    }
    for (revision, is_removed) in [(1, false), (2, true), (2, false)] {
        assert_eq!(
            map.apply(at(0), MapCommand::CompareAndRemove { key: 7, revision }),
            MapReply::Removed(is_removed)
        );
    }
}

#[test]
fn an_entry_expires_at_the_deadline_of_its_last_write() {
    let mut map = Map::default();
    for (key, ttl) in
        [(1, Some(10)), (2, Some(10)), (3, Some(10)), (2, Some(20)), (3, None), (4, Some(u64::MAX))]
    {
        insert(&mut map, key, ttl);
    }
    for (now, left) in [(109, &[1, 2, 3, 4][..]), (110, &[2, 3, 4]), (120, &[3, 4])] {
        map.advance(Hlc::from_millis(now));
        assert_eq!(keys(&map, Unbounded, Unbounded, 9), left);
        assert!(map.next_deadline() > Some(Hlc::from_millis(now)));
    }
}

#[test]
fn a_range_keeps_its_bounds_and_expiry_comes_in_bounded_parts() {
    let mut map = Map::default();
    (0..1_030).for_each(|key| insert(&mut map, key, Some(1)));
    assert_eq!(keys(&map, Excluded(3), Included(5), 9), [4, 5]);
    assert!(
        keys(&map, Excluded(5), Excluded(5), 9).is_empty()
            && keys(&map, Included(9), Included(2), 9).is_empty()
    );
    assert_eq!(keys(&map, Unbounded, Unbounded, usize::MAX).len(), 1_030);
    map.advance(Hlc::from_millis(200));
    assert_eq!(
        (keys(&map, Unbounded, Unbounded, 9).len(), map.next_deadline()),
        (6, Some(Hlc::from_millis(101)))
    );
}

#[test]
fn a_list_changes_at_both_ends() {
    let mut list = ReplicatedList::default();
    assert_eq!(list.apply(at(0), ListCommand::PopBack), ListReply::Items(vec![]));
    for command in [ListCommand::PushBack(2), ListCommand::PushFront(1), ListCommand::PushBack(3)] {
        list.apply(at(0), command);
    }
    assert_eq!(list.query(ListQuery::Items { start: 1, max: 9 }), ListReply::Items(vec![2, 3]));
    assert_eq!(list.apply(at(0), ListCommand::PopFront), ListReply::Items(vec![1]));
    assert_eq!(list.apply(at(0), ListCommand::PopBack), ListReply::Items(vec![3]));
}

#[test]
fn a_range_and_the_items_of_a_list_are_as_many_as_were_asked_for() {
    let (mut map, mut list) = (Map::default(), ReplicatedList::default());
    for number in 0..3_000 {
        insert(&mut map, number, None);
        list.apply(at(100), ListCommand::PushBack(number));
    }
    for (max, end) in [(2_000, 2_001), (usize::MAX, 3_000)] {
        let expected = Vec::from_iter(1..end);
        assert_eq!(keys(&map, Included(1), Unbounded, max), expected);
        assert_eq!(list.query(ListQuery::Items { start: 1, max }), ListReply::Items(expected));
    }
}
