//! The limits of the simulated code: bounds on sizes, and on the work per event-loop turn or log entry.
//!
//! Next: `scenario::bounds`, which lowers these limits at random, and `coverage`, which records the limits that were
//! hit.

use engine::limits::bound::BoundDeclaration;

pub(crate) use engine::limits::bounds::DECLARED_BOUNDS as OF_ENGINE;
pub(crate) use engine::limits::bounds::gateway::DECLARED_BOUNDS as OF_GATEWAY;
pub(crate) use engine::limits::bounds::network::DECLARED_BOUNDS as OF_NETWORK;

pub(crate) fn all() -> impl Iterator<Item = &'static BoundDeclaration> {
    [OF_ENGINE, OF_NETWORK, OF_GATEWAY].into_iter().flatten()
}

pub(crate) fn find_by_name(name: &str) -> Option<&'static BoundDeclaration> {
    all().find(|bound| bound.name == name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_bound_has_a_name_of_its_own_and_is_only_lowered() {
        for bound in all() {
            assert_eq!(all().filter(|other| other.name == bound.name).count(), 1, "{bound:?}");
            assert!(bound.lowest <= bound.default, "{bound:?}");
        }
    }
}
