//! The checks of `node inspect` beyond the checksums of the log: what a start or a later read would notice.

use super::Failure;
use super::closed::check_secret_is_kept;
use crate::disk::Directory;
use crate::security::Secret;
use engine::ids::LogIndex;
use engine::storage::{Identity, Inspection, Rescue};
use server::bootstrap::{check_bodies, keep_live_entries};
use server::claims;
use std::path::Path;

/// Describes each problem that `inspection` does not have.
pub(super) fn further_problems(
    data: &Path,
    disk: &mut Directory,
    inspection: &Inspection,
) -> Vec<String> {
    let mut problems = Vec::from_iter(check_secret_is_kept(data).err());
    problems.extend(disk.check_has_no_links().err().map(|error| error.to_string()));
    // The checksums of the metadata files depend on the identity.
    let Ok(identity) = &inspection.identity else { return problems };
    problems.extend(claims::inspect(data, identity).iter().map(ToString::to_string));
    problems.extend(claims::divergence_of(data, identity));
    problems.extend(Secret::of(data).err().map(|error| error.to_string()));
    let Ok(start) = &inspection.start else { return problems };
    problems.extend(shortened_log(
        data,
        identity,
        start.last_index.max(start.snapshot),
        start.vouched.index,
    ));
    if start.snapshot > LogIndex::ZERO && claims::custom_machine_of(data, identity).is_none() {
        problems.extend(check_state(data, identity, disk).err().map(|error| error.to_string()));
    }
    problems
}

/// Describes a log that ends at `last`, before the position in its own last flush or in the file `vouched`.
pub(super) fn shortened_log(
    data: &Path,
    identity: &Identity,
    last: LogIndex,
    in_log: LogIndex,
) -> Option<String> {
    let acknowledged = claims::acknowledged_position(data, identity).index.max(in_log);
    (acknowledged > last).then(|| {
        format!("the intact log ends at entry {last}, but this node had acknowledged entry {acknowledged}")
    })
}

/// Restores the snapshot, and looks for the bodies that it refers to.
fn check_state(data: &Path, identity: &Identity, disk: &mut Directory) -> Result<(), Failure> {
    let missing = keep_live_entries(&mut Rescue::open(disk)?)?;
    check_bodies(disk, &claims::initial_limits(data, identity), &missing)
}
