//! No event-loop turn exceeds its work limit: apart from work that is limited separately, a turn does at most
//! [`engine::limits::work::turn_work_budget`] units.

use crate::checkers::oracle::{Rule, Violation};
use engine::ids::NodeId;
use engine::limits::work::{WorkAmount, turn_work_budget};

pub(super) fn check(at_us: u64, node: NodeId, work: WorkAmount) -> Result<(), Violation> {
    if work.units <= work.units_max() {
        return Ok(());
    }
    let explanation = format!(
        "a turn of node {node} did {} units of work; bounds allow {} of them, and the ration for the rest is {}",
        work.units,
        work.allowed,
        turn_work_budget()
    );
    Err(Violation::new(Rule::Ration, at_us, explanation))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn work_beyond_what_is_allowed_and_rationed_is_noticed() {
        let mut work = WorkAmount::from_bounded_units(100);
        work.units += turn_work_budget();
        assert_eq!(check(0, NodeId(1), work), Ok(()));
        work.units += 1;
        assert_eq!(check(0, NodeId(1), work).map_err(|it| it.rule), Err(Rule::Ration));
    }
}
