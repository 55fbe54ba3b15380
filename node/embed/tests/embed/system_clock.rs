//! The simulator's nodes disagree about the date.

use embed::{Caller, CommandContext, Machine, simulate};
use serde::{Deserialize, Serialize};
use std::time::UNIX_EPOCH;

/// Stores the system's time in units of `SECONDS`, modulo `CYCLE`.
#[derive(Default, Debug, Serialize, Deserialize)]
struct Calendar<const SECONDS: u64, const CYCLE: u64>(u64);

impl<const SECONDS: u64, const CYCLE: u64> Machine for Calendar<SECONDS, CYCLE> {
    const NAME: &str = "calendar";
    type Command = ();
    type Query = ();
    type Reply = ();

    fn apply(&mut self, _: CommandContext, (): ()) {
        self.0 = UNIX_EPOCH.elapsed().unwrap().as_secs() / SECONDS % CYCLE;
    }

    fn query(&self, (): ()) {}
}

fn report_of<const SECONDS: u64, const CYCLE: u64>(seed: u64) -> Option<String> {
    let stamp = async |caller: Caller<Calendar<SECONDS, CYCLE>>| caller.command(()).await;
    simulate().clients(1, stamp).find_failure(seed..seed + 1).map(|it| it.report)
}

#[test]
fn the_year_the_weekday_and_the_hour_are_found_at_any_seed() {
    const DAY: u64 = 86_400;
    let reports =
        [report_of::<{ 365 * DAY }, 10_000>(0), report_of::<DAY, 7>(1), report_of::<3_600, 24>(2)];
    for report in reports {
        assert!(report.expect("it is found").contains("the system's clock"));
    }
    assert_eq!(report_of::<1, 1>(0), None, "a reading that leaves no trace is harmless");
}
