//! The playground's requests and responses, natively. `tests/playground` tests its page and its WebAssembly.

use serde_json::{Value, json};
use sim::lockstep::run_scenario;
use sim::playground::Session;
use sim::scenario::Scenario;

const DEFAULT: &str = include_str!("../../sim/playground/scenarios/default.toml");
const ACTION_MS: u64 = 3_000;

fn run(request: &Value) -> Result<Value, String> {
    let response = Session::new(request.to_string().as_bytes())?.run();
    Ok(serde_json::from_str(&response).expect("a response is JSON"))
}

/// A shorter default run, with these faults at [`ACTION_MS`].
fn run_with(faults: &[Value]) -> Value {
    let mut scenario = Scenario::parse(DEFAULT).expect("a scenario");
    scenario.faults_ms = 3 * ACTION_MS;
    let mut add = faults.to_vec();
    add.iter_mut().for_each(|fault| fault["at_ms"] = ACTION_MS.into());
    run(&json!({ "source": { "file": scenario.to_text() }, "add": add })).expect("a valid request")
}

fn list(value: &Value) -> &[Value] {
    value.as_array().expect("a list")
}

#[test]
fn an_action_leaves_the_past_unchanged_and_its_scenario_replays_to_the_same_hash() {
    let past = |response: &Value| {
        let steps = list(&response["page"]["run"]["steps"]).iter();
        Vec::from_iter(steps.filter(|it| it["at_us"].as_u64() < Some(ACTION_MS * 1_000)).cloned())
    };
    let before = run_with(&[]);
    assert!(past(&before).len() > 100);
    for action in [
        json!({ "fault": "send" }),
        json!({ "fault": "crash", "node": 1 }),
        json!({ "fault": "cut_pair", "one": 1, "other": 2 }),
        json!({ "fault": "disk_slow", "node": 2, "by_us": 150_000 }),
        json!({ "fault": "disk_corruption", "node": 3, "how": "bit" }),
        json!({ "fault": "clock_jump", "node": 1, "by_ms": 5_000 }),
    ] {
        let after = run_with(std::slice::from_ref(&action));
        assert!(past(&after) == past(&before), "{action} has changed the past");
        assert_ne!(after["hash"], before["hash"], "{action}");
        let file = after["scenario"].as_str().expect("text");
        let replayed = run_scenario(&Scenario::parse(file).expect("a scenario"));
        assert!(replayed.verdict.is_ok(), "{action}: {}", replayed.verdict);
        assert_eq!(after["hash"], format!("{:016x}", replayed.trace_hash), "{action}");
    }
}

#[test]
fn each_send_is_counted_once_although_the_leader_crashes() {
    let mut scenario = Scenario::parse(DEFAULT).expect("a scenario");
    (scenario.faults_ms, scenario.workload.mix.send) = (3 * ACTION_MS, 0);
    let counts = |sends| {
        let mut add = vec![json!({ "at_ms": ACTION_MS, "fault": "send" }); sends];
        add.push(
            json!({ "at_ms": ACTION_MS + 60, "fault": "leader_fault", "kind": "crash", "for_ms": 900 }),
        );
        let response = run(&json!({ "source": { "file": scenario.to_text() }, "add": add }));
        let counts = &response.expect("a valid request")["messages"];
        assert_eq!(counts["lost"], 0);
        ["acknowledged_us", "delivered_us"].map(|name| list(&counts[name]).len())
    };
    assert_eq!(counts(3), counts(0).map(|count| count + 3));
}

#[test]
fn a_bad_request_is_refused_with_its_cause() {
    let absent_node = json!([{ "at_ms": 1, "fault": "crash", "node": 9 }]);
    for (request, cause) in [
        (json!({ "source": { "file": "seed = " } }), "not a scenario"),
        (json!({ "source": { "seed": ["ten", "operations"] } }), "`ten` is not a seed"),
        (json!({ "source": { "seed": [u64::MAX.to_string(), "operations"] } }), "must be at most"),
        (json!({ "source": { "seed": ["1", "tour"] } }), "the lockstep world"),
        (json!({ "source": { "file": DEFAULT }, "add": absent_node }), "a node of a fault is 9"),
    ] {
        let error = run(&request).expect_err("it is refused");
        assert!(error.contains(cause), "{error}");
    }
}
