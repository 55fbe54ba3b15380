//! The records, results and cancellations of calls.

use super::*;
use crate::test_your_app::worker::run;
use client::{AttemptOutcome, JobRecord, JobState};

async fn ended(client: &Client, id: MessageId, wait: Duration) -> JobRecord {
    client.queue("q").wait_for(id, wait).await.unwrap().unwrap()
}

#[test]
fn a_result_is_stored_with_or_without_follow_ups_and_only_by_a_success() {
    run(async |client| {
        let (ledger, tasks) = (Ledger::default(), ["tracked", "tracked chain", "tracked broken"]);
        let _worker = ledger.start(&client, app(&tasks));
        for task in tasks {
            let id = send(&client, task, 1).await[0];
            let it = ended(&client, id, 60 * SECOND).await;
            let expected = match task.contains("broken") {
                true => (JobState::Failed, None, 4),
                false => (JobState::Completed, Some(id.0.to_vec()), 1),
            };
            assert_eq!((it.info.state, it.result, it.info.attempts.len()), expected);
            let worker = it.info.attempts[0].worker.as_deref();
            assert_eq!((it.info.progress.as_deref(), worker), (Some("begun"), Some("host:1")));
        }
        assert_eq!(held(&client, "results").await, 1);
    });
}

#[test]
fn a_cancelled_call_is_stopped_within_its_lease_unless_it_completes() {
    let cases = [
        ("tracked async hang", 2, AttemptOutcome::Nacked),
        ("tracked hang", 30, AttemptOutcome::Nacked),
        ("tracked slow", 2, AttemptOutcome::Completed),
    ];
    for (task, seconds, outcome) in cases {
        run(async move |client| {
            let ledger = Ledger::default();
            let _worker = ledger.start(&client, app(&[task]));
            let id = send(&client, task, 1).await[0];
            while ledger.lock().starts.is_empty() {
                sleep(10 * MILLI).await;
            }
            assert_eq!(client.queue("q").cancel(id).await, Ok(Some((id, JobState::Running))));
            let it = ended(&client, id, seconds * SECOND).await.info;
            assert_eq!(
                it.state == JobState::Cancelled,
                outcome == AttemptOutcome::Nacked,
                "{task}"
            );
            assert!(it.attempts.iter().map(|it| it.end.unwrap().1).eq([outcome]), "{task}");
            sleep(60 * SECOND).await;
            assert_eq!(held(&client, "q.dead").await, 0);
            assert_eq!(ledger.lock().starts[&id].len(), 1);
        });
    }
}
