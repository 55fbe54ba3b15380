//! The members' addresses, as far as this node knows them.
//!
//! There are four sources: the membership, the address that a member advertises when it connects, the operator's flags,
//! and the address at which a member last answered. Owns the order in which they are tried, and which of them the
//! membership should list. Never connects or changes the membership. Next: `peers` and `dialer`, which use them.

use crate::config::GivenAddresses;
use engine::ids::NodeId;
use engine::raft::Membership;
use engine::time::Micros;
use std::collections::{BTreeMap, BTreeSet};

/// A member may not yet know that its address in the membership has changed. For this long, its advertised address does
/// not override the membership.
const ADDRESS_CHANGE_GRACE: Micros = Micros::from_secs(1);

pub use crate::config::host_of;

/// The addresses learnt from dialling a peer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct DialledAddresses {
    /// The address at which the peer answered.
    pub(crate) at: String,
    /// The address that the peer advertises for itself; `None` if its build does not send one.
    pub(crate) own: Option<String>,
    /// This node's address, according to the peer.
    pub(crate) caller: Option<String>,
    /// The addresses that the peer uses for all members.
    pub(crate) all: Vec<String>,
}

impl DialledAddresses {
    /// Whether the peer answered at its advertised address, or advertises none.
    pub(crate) fn is_advertised(&self) -> bool {
        self.own.as_ref().is_none_or(|own| *own == self.at)
    }
}

/// The addresses of all members.
#[derive(Debug)]
pub(crate) struct AddressBook {
    this_node: NodeId,
    /// This node's advertised address.
    own: String,
    /// Whether another member has confirmed that it reaches this node at the advertised address `own`.
    is_own_confirmed: bool,
    given: GivenAddresses,
    members: BTreeMap<NodeId, MemberAddresses>,
    /// The addresses that a peer has been seen to use.
    used_by_peers: BTreeSet<String>,
}

/// The known addresses of one member.
#[derive(Debug, Default)]
struct MemberAddresses {
    /// The member's address in the newest membership.
    registered: String,
    /// When `registered` last changed, or the member last answered.
    since: Micros,
    /// The address that the member advertises when it connects.
    advertised: Option<String>,
    /// The address at which the member last answered a dial.
    answered: Option<String>,
    /// Whether the member advertises the address in `answered`.
    is_advertised: bool,
}

impl AddressBook {
    pub(crate) fn new(this_node: NodeId, own: String, given: GivenAddresses) -> Self {
        let (members, used_by_peers) = Default::default();
        Self { this_node, own, is_own_confirmed: false, given, members, used_by_peers }
    }

    /// This node's advertised address.
    pub(crate) fn own_address(&self) -> &str {
        &self.own
    }

    /// Records the newest membership, and returns whether this node adopts a new address from it. It does not if the
    /// operator gave its address at this start.
    pub(crate) fn on_membership(&mut self, now: Micros, membership: &Membership) -> bool {
        let is_start = self.members.is_empty();
        self.members.retain(|node, _| membership.contains(*node));
        let mut is_own_new = false;
        for member in membership.members() {
            let registered = member.address.clone();
            match self.members.get_mut(&member.node) {
                None => {
                    let place = MemberAddresses { registered, since: now, ..Default::default() };
                    self.members.insert(member.node, place);
                }
                Some(place) if place.registered != registered => {
                    (place.registered, place.since) = (registered, now);
                    is_own_new |= member.node == self.this_node;
                }
                Some(_) => {}
            }
        }
        // A node that joins a copy finds the original's addresses in its log, too.
        let is_new_here =
            is_start && self.has_own_address_changed() || !membership.is_voter(self.this_node);
        let others = self.members.iter().filter(|(node, _)| **node != self.this_node);
        let is_shunned = |address: &&String| {
            !self.is_listed(address)
                && !self.used_by_peers.contains(*address)
                && (is_new_here && self.given.has_both || self.given.shunned.contains(*address))
        };
        self.given.shunned =
            others.map(|(_, it)| &it.registered).filter(is_shunned).cloned().collect();
        let registered = self.registered_address(self.this_node).unwrap_or_default();
        if !is_own_new || self.given.is_own || registered == self.own || registered.is_empty() {
            return false;
        }
        self.own = registered.to_owned();
        self.is_own_confirmed = false;
        true
    }

    /// The registered addresses that the list lacked when this node moved or joined. The cluster may be a copy, and they the
    /// original's, so they are not used until they are listed, or a peer uses them.
    pub(crate) fn shunned(&self) -> &BTreeSet<String> {
        &self.given.shunned
    }

    /// Whether a node is in the newest membership.
    pub(crate) fn is_member(&self, node: NodeId) -> bool {
        self.members.contains_key(&node)
    }

    /// All members, including this node.
    pub(crate) fn members(&self) -> impl Iterator<Item = NodeId> {
        self.members.keys().copied()
    }

    /// A member's address in the newest membership.
    pub(crate) fn registered_address(&self, node: NodeId) -> Option<&str> {
        self.members.get(&node).map(|place| place.registered.as_str())
    }

    /// The address that clients are given for a member.
    pub(crate) fn address_for_clients(&self, node: NodeId) -> &str {
        let Some(place) = self.members.get(&node) else { return "" };
        match &place.answered {
            _ if node == self.this_node && !self.own.is_empty() => &self.own,
            Some(answered) => answered,
            None if self.may_dial(place) => &place.registered,
            None => self.listed_addresses(node, place).first().map_or("", |it| it),
        }
    }

    fn is_listed(&self, address: &str) -> bool {
        self.given.others.values().any(|listed| listed == address)
    }

    /// Whether a member's registered address may be used.
    fn may_dial(&self, place: &MemberAddresses) -> bool {
        !self.given.shunned.contains(&place.registered)
    }

    /// The listed addresses at which a member may be instead of its registered one. That of its own number is first.
    fn listed_addresses(&self, node: NodeId, place: &MemberAddresses) -> Vec<&String> {
        // If this node has moved, the others may have exchanged their addresses.
        let is_moving = self.has_own_address_changed();
        if self.is_listed(&place.registered) && !is_moving {
            return Vec::new();
        }
        let is_free =
            |address: &&String| self.members.values().all(|it| it.registered != **address);
        let listed = self.given.others.get(&node).into_iter().chain(self.given.others.values());
        listed.filter(|address| is_moving || is_free(address)).collect()
    }

    /// A member's candidate addresses, likeliest first. The one that last answered comes first, so that a process on a
    /// copied directory cannot displace the original node.
    pub(crate) fn candidate_addresses(&self, node: NodeId) -> Vec<String> {
        let Some(place) = self.members.get(&node) else { return Vec::new() };
        let listed = self.listed_addresses(node, place);
        let numbered = self.given.others.get(&node).filter(|it| listed.contains(it));
        let registered = self.may_dial(place).then_some(&place.registered);
        let known = [place.answered.as_ref(), place.advertised.as_ref(), numbered, registered];
        let mut places: Vec<String> = Vec::new();
        for address in known.into_iter().flatten().chain(listed).filter(|it| !it.is_empty()) {
            if !places.contains(address) {
                places.push(address.clone());
            }
        }
        places
    }

    /// Records the address that a connecting member advertises.
    pub(crate) fn on_peer_connected(&mut self, from: NodeId, address: String) {
        let Some(place) = self.members.get_mut(&from).filter(|_| !address.is_empty()) else {
            return;
        };
        place.is_advertised &= place.answered.as_ref() == Some(&address);
        place.advertised = Some(address);
    }

    /// Records the result of a successful dial.
    pub(crate) fn on_dial_succeeded(
        &mut self,
        now: Micros,
        node: NodeId,
        reached: &DialledAddresses,
    ) {
        self.used_by_peers.extend(reached.all.iter().cloned());
        self.given.shunned.retain(|address| !reached.all.contains(address));
        self.is_own_confirmed |= reached.caller.as_ref() == Some(&self.own);
        if let Some(place) = self.members.get_mut(&node) {
            place.answered = Some(reached.at.clone());
            place.is_advertised = reached.own.as_ref() == Some(&reached.at);
            place.since = now;
        }
    }

    /// Whether this node's address differs from the membership, and no other member has confirmed it.
    pub(crate) fn is_own_address_unconfirmed(&self) -> bool {
        let is_alone = self.members.len() < 2;
        self.has_own_address_changed() && !self.is_own_confirmed && !is_alone
    }

    /// Whether this node's address differs from the membership.
    pub(crate) fn has_own_address_changed(&self) -> bool {
        let registered = self.registered_address(self.this_node);
        !self.own.is_empty() && registered.is_some_and(|it| it != self.own && !it.is_empty())
    }

    /// Members whose confirmed address differs from the membership. Peers count only while connected.
    pub(crate) fn moved_members(
        &self,
        now: Micros,
        is_connected: impl Fn(NodeId) -> bool,
    ) -> Vec<(NodeId, String)> {
        let is_settled = |place: &MemberAddresses| now.since(place.since) >= ADDRESS_CHANGE_GRACE;
        let found = self.members.iter().filter_map(|(node, place)| {
            let address = match *node == self.this_node {
                true => (self.has_own_address_changed() && !self.is_own_address_unconfirmed())
                    .then_some(&self.own),
                false => {
                    place.answered.as_ref().filter(|_| place.is_advertised && is_connected(*node))
                }
            };
            let is_elsewhere = |address: &&String| **address != place.registered;
            Some((*node, address.filter(is_elsewhere).filter(|_| is_settled(place))?.clone()))
        });
        found.collect()
    }
}

#[cfg(test)]
#[path = "address_book_tests.rs"]
mod tests;
