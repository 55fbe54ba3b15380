//! Runs `inspect` and `recover` on a copy of an intact disk, and compares their results with the committed log.

use super::late_restore::{back_up, open_session, sole_member, start};
use crate::hardware::disk::SimDisk;
use crate::history::CommittedLog;
use engine::ids::LogIndex;
use engine::limits::Limits;
use engine::storage::backup::Header;
use engine::storage::{Findings, Inspection, Rescue, Standing, StorageError, list_records};
use engine::time::{Micros, Now};
use std::collections::BTreeMap;
use std::error::Error;

type Checked = Result<(), Box<dyn Error>>;

pub(super) fn check(disk: &SimDisk, log: &CommittedLog, limits: &Limits, now: Now) -> Checked {
    let (mut source, mut target) = (disk.clone(), SimDisk::new());
    let mut rescue = Rescue::open(&mut source)?;
    let findings = rescue.findings().clone();
    check_inspection(&mut disk.clone(), &findings, log)?;

    let identity = sole_member(findings.identity.group, rescue.next_node());
    rescue.copy(&mut target, &identity, drop).map_err(|it| format!("recovery fails: {it}"))?;
    check_inspection(&mut target, &findings, log).map_err(|it| format!("after recovery, {it}"))?;
    let now = Now { wall: Micros::from_millis(findings.last_stamp.millis()), ..now };
    let mut node = start(&identity, target, limits, now);
    open_session(&mut node).ok_or("the recovered node opens no session")?;
    // A backup reads the body of every message.
    let (cluster, group) = (identity.cluster, identity.group);
    back_up(&mut node, |node, meta| Header { cluster, group, node, meta })
        .map_err(|it| format!("the recovered node lacks data: {it}"))?;
    Ok(())
}

/// The listing has all committed entries in the range of `findings`, and the summary counts the listed records.
fn check_inspection(disk: &mut SimDisk, findings: &Findings, log: &CommittedLog) -> Checked {
    let mut listed = Vec::new();
    list_records(disk, None, |it| {
        listed.push(it);
        Ok::<_, StorageError>(())
    })?;
    let (mut entries, mut counts) = (BTreeMap::new(), BTreeMap::<u64, [u64; 2]>::new());
    for record in listed {
        let (head, standing) = record.content.map_err(|it| format!("the listing reports: {it}"))?;
        counts.entry(record.segment).or_default()[usize::from(standing == Standing::Archived)] += 1;
        entries.insert(head.index, (head.term, head.hlc, head.kind));
    }
    let indices = findings.base.0 + 1..=findings.last.index.0;
    for entry in indices.filter_map(|it| log.entry(LogIndex(it))) {
        let (expected, found) = ((entry.term, entry.stamp, entry.kind), entries.get(&entry.index));
        if found != Some(&expected) {
            return Err(format!(
                "entry {} is {expected:?}, and is listed as {found:?}",
                entry.index
            )
            .into());
        }
    }
    for segment in Inspection::of(disk)?.segments {
        let listed = counts.remove(&segment.segment).unwrap_or_default();
        if listed != [segment.entries, segment.archived] {
            return Err(format!(
                "{listed:?} entries and archived records are listed for {segment:?}"
            )
            .into());
        }
    }
    Ok(())
}
