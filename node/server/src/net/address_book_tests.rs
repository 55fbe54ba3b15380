//! Tests of which address is used when a member's dialled, advertised and registered addresses differ.

use super::*;

const START: Micros = Micros::from_secs(1);
const AFTER_GRACE_PERIOD: Micros = Micros::from_secs(3);

fn address(name: &str) -> String {
    format!("{name}:7400")
}

fn membership(names: [&str; 3]) -> Membership {
    Membership::founding((1..).map(NodeId).zip(names.map(address)).collect())
}

fn dialled_addresses(at: &str, own: Option<&str>, caller: &str) -> DialledAddresses {
    let (at, own, caller) = (address(at), own.map(address), Some(address(caller)));
    DialledAddresses { at, own, caller, all: Vec::new() }
}

/// The address book of node 1, started with these addresses.
fn new_address_book(own: &str, given: GivenAddresses) -> AddressBook {
    let mut address_book = AddressBook::new(NodeId(1), address(own), given);
    assert!(!address_book.on_membership(START, &membership(["a", "b", "c"])));
    address_book
}

fn candidate_addresses(address_book: &AddressBook, node: u64) -> Vec<String> {
    let places = address_book.candidate_addresses(NodeId(node)).into_iter();
    places.map(|address| address.trim_end_matches(":7400").to_owned()).collect()
}

#[test]
fn addresses_are_tried_in_order_last_reached_then_advertised_then_registered() {
    let others = BTreeMap::from([(NodeId(2), address("told"))]);
    let mut address_book = new_address_book("a", GivenAddresses { others, ..Default::default() });
    assert_eq!(candidate_addresses(&address_book, 2), ["told", "b"]);
    address_book.on_peer_connected(NodeId(2), address("said"));
    assert_eq!(candidate_addresses(&address_book, 2), ["said", "told", "b"]);
    address_book.on_dial_succeeded(START, NodeId(2), &dialled_addresses("b", None, "a"));
    assert_eq!(candidate_addresses(&address_book, 2), ["b", "said", "told"]);
    assert_eq!(candidate_addresses(&address_book, 3), ["c", "told"]);
}

#[test]
fn a_node_that_has_moved_with_a_list_uses_no_stored_address_that_the_list_lacks() {
    let others = BTreeMap::from([(NodeId(2), address("b2")), (NodeId(7), address("c2"))]);
    let mut address_book = new_address_book(
        "a2",
        GivenAddresses { is_own: true, others, has_both: true, ..Default::default() },
    );
    assert_eq!(candidate_addresses(&address_book, 2), ["b2", "c2"]);
    assert_eq!(candidate_addresses(&address_book, 3), ["b2", "c2"]);
    assert_eq!(address_book.address_for_clients(NodeId(2)), address("b2"));
    address_book.on_membership(START, &membership(["a2", "b2", "c"]));
    assert_eq!(candidate_addresses(&address_book, 2), ["b2"]);
    assert_eq!(candidate_addresses(&address_book, 3), ["c2"]);
    address_book.on_membership(START, &membership(["a2", "b2", "d"]));
    assert_eq!(candidate_addresses(&address_book, 3), ["d", "c2"]);
}

#[test]
fn a_node_that_joins_with_a_list_uses_no_stored_address_until_a_peer_does() {
    let others = BTreeMap::from([(NodeId(1), address("a2")), (NodeId(2), address("b2"))]);
    let given = GivenAddresses { is_own: true, others, has_both: true, ..Default::default() };
    let mut address_book = AddressBook::new(NodeId(4), address("c2"), given);
    for names in [["a", "b", "c"], ["a2", "b2", "c"]] {
        address_book.on_membership(START, &membership(names));
        assert!(!candidate_addresses(&address_book, 3).contains(&"c".to_owned()));
        assert_ne!(address_book.address_for_clients(NodeId(3)), address("c"));
    }
    let reached =
        DialledAddresses { all: vec![address("c")], ..dialled_addresses("b2", None, "c2") };
    address_book.on_dial_succeeded(START, NodeId(2), &reached);
    address_book.on_membership(START, &membership(["a2", "b2", "c"]));
    assert_eq!(candidate_addresses(&address_book, 3), ["c"]);
}

#[test]
fn an_address_is_shunned_after_a_restart_until_a_peer_uses_it() {
    let shunned = BTreeSet::from(["b", "c"].map(address));
    let mut address_book = new_address_book("a", GivenAddresses { shunned, ..Default::default() });
    assert_eq!(candidate_addresses(&address_book, 3), [""; 0]);
    let reached =
        DialledAddresses { all: vec![address("c")], ..dialled_addresses("b2", None, "a") };
    address_book.on_dial_succeeded(START, NodeId(2), &reached);
    assert_eq!(candidate_addresses(&address_book, 3), ["c"]);
}

#[test]
fn a_new_address_is_registered_only_if_the_member_advertises_it_and_answers_there() {
    let found = |own: Option<&str>| {
        let mut address_book = new_address_book("a", GivenAddresses::default());
        address_book.on_dial_succeeded(START, NodeId(2), &dialled_addresses("b2", own, "a"));
        address_book
    };
    let misplaced =
        |address_book: &AddressBook| address_book.moved_members(AFTER_GRACE_PERIOD, |_| true);
    assert_eq!(misplaced(&found(None)), [], "an older build repeats the membership");
    assert_eq!(misplaced(&found(Some("b3"))), []);
    let mut address_book = found(Some("b2"));
    let expected = [(NodeId(2), address("b2"))];
    assert_eq!(misplaced(&address_book), expected);
    assert_eq!(address_book.moved_members(AFTER_GRACE_PERIOD, |_| false), [], "it is gone again");
    assert_eq!(address_book.address_for_clients(NodeId(2)), address("b2"));

    // An operator changes the address, and the member adopts it once it learns of the change.
    address_book.on_membership(AFTER_GRACE_PERIOD, &membership(["a", "b4", "c"]));
    assert_eq!(misplaced(&address_book), [], "it may not have heard");
    let much_later = AFTER_GRACE_PERIOD + AFTER_GRACE_PERIOD;
    assert_eq!(address_book.moved_members(much_later, |_| true), expected, "it insists");
    address_book.on_peer_connected(NodeId(2), address("b4"));
    assert_eq!(address_book.moved_members(much_later, |_| true), []);
}

#[test]
fn a_node_adopts_its_address_from_the_membership_unless_started_with_one() {
    let moved = membership(["a2", "b", "c"]);
    let mut address_book = new_address_book("a", GivenAddresses::default());
    assert!(address_book.on_membership(START, &moved));
    assert_eq!(address_book.own_address(), address("a2"));
    let mut address_book =
        new_address_book("a", GivenAddresses { is_own: true, ..GivenAddresses::default() });
    assert!(!address_book.on_membership(START, &moved));
    assert_eq!(address_book.own_address(), address("a"));
    // An unrelated change of membership still has the node's old address, which it must not adopt.
    let mut address_book = new_address_book("a2", GivenAddresses::default());
    assert!(!address_book.on_membership(START, &membership(["a", "b2", "c"])));
    assert_eq!(address_book.own_address(), address("a2"));
}

#[test]
fn a_leader_registers_its_new_address_only_once_another_member_reaches_it_there() {
    let mut address_book =
        new_address_book("a2", GivenAddresses { is_own: true, ..GivenAddresses::default() });
    assert!(address_book.has_own_address_changed() && address_book.is_own_address_unconfirmed());
    address_book.on_dial_succeeded(START, NodeId(2), &dialled_addresses("b", Some("b"), "a"));
    assert_eq!(address_book.moved_members(AFTER_GRACE_PERIOD, |_| true), []);
    address_book.on_dial_succeeded(START, NodeId(3), &dialled_addresses("c", Some("c"), "a2"));
    assert!(!address_book.is_own_address_unconfirmed());
    assert_eq!(
        address_book.moved_members(AFTER_GRACE_PERIOD, |_| true),
        [(NodeId(1), address("a2"))]
    );
}
