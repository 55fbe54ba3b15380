//! The reports of a bug that needs a change of leader, for a machine and for a whole service.

use embed::{Caller, CommandContext, Handle, Machine, replicate, simulate};
use serde::{Deserialize, Serialize};
use sim::app::{ServiceError, Simulation, each_seed};
use std::time::Duration;

/// Takes a claim from an earlier term for abandoned, and refunds it; a late `Paid` then counts it again.
#[derive(Default, Debug, Serialize, Deserialize)]
struct Payouts {
    claimed_in: Option<u64>,
    open: i64,
}

#[derive(Debug, Serialize, Deserialize)]
enum Payout {
    Claim,
    Paid,
}

impl Machine for Payouts {
    const NAME: &str = "payouts";
    type Command = Payout;
    type Query = ();
    type Reply = i64;

    fn apply(&mut self, at: CommandContext, payout: Payout) -> i64 {
        match payout {
            Payout::Claim => (self.claimed_in, self.open) = (Some(at.term.0), self.open + 1),
            Payout::Paid if self.claimed_in < Some(at.term.0) => self.open -= 2,
            Payout::Paid => self.open -= 1,
        }
        self.open
    }

    fn query(&self, (): ()) -> i64 {
        self.open
    }
}

fn assert_in_order(report: &str, words: &[&str]) {
    println!("{report}");
    words.iter().fold(report, |rest, word| rest.split_once(word).expect(word).1);
}

#[test]
fn the_report_of_a_failover_bug_shows_the_failover() {
    let pay = async |caller: Caller<Payouts>| {
        caller.command(Payout::Claim).await?;
        caller.sleep(Duration::from_millis(200)).await;
        caller.command(Payout::Paid).await.map(drop)
    };
    let simulation = simulate().clients(2, pay).invariant(|it| assert!(it.open >= 0));
    let report = simulation.find_failure(0..50).expect("it is found").report;
    let states = ["`Paid` at entry", "before: Payouts { claimed_in: Some(", "after: ", "open: -1"];
    let story = ["becomes leader", ", term ", "Claim -> 1", "becomes leader", "Paid -> FAILS"];
    assert_in_order(&report, &[&states[..], &story].concat());
    assert!(!report.contains("... without"));
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn a_service_is_shrunk_and_its_report_has_its_commands() {
    let run = |seed| {
        let simulation = Simulation::service(seed, async |host| {
            let addresses = host.cluster().addresses();
            let node = replicate::<Payouts>("data").founder(host.number(), &addresses);
            drop(node.start().await?.stopped().await);
            Ok(())
        });
        simulation.run(async |cluster| {
            let payouts = Handle::<Payouts>::new(cluster.connect().await)?;
            let is_claimed = payouts.command(Payout::Claim).await.is_ok();
            cluster.repaired().await;
            match payouts.command(Payout::Paid).await {
                Ok(..0) if is_claimed => Err(ServiceError::from("paid twice")),
                _ => Ok(()),
            }
        })
    };
    let panic = std::panic::catch_unwind(|| each_seed(0..20, run)).unwrap_err();
    let report = panic.downcast::<String>().unwrap();
    let story = [r#""Claim" -> 1"#, "leads in term", r#""Paid" -> -1"#, "POSTHASTE_SEED="];
    assert_in_order(&report, &[&["paid twice", "shrunk from"][..], &story].concat());
    assert!(["to 1 fault(s)", "to 2 fault(s)"].iter().any(|it| report.contains(it)));
}
