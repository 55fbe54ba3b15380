//! Keeps a data directory usable for its node after root has run a command in it.

use rustix::fs::{AtFlags, CWD, Gid, Uid};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// If root runs this process, gives a file to the owner of its directory. In a directory of root's, as a container's
/// volume may be, the node's user is the owner of `identity`.
pub(crate) fn give_to_owner(file: &Path) {
    let Some(data) = file.parent().filter(|_| rustix::process::geteuid().is_root()) else { return };
    let owners = [data.metadata(), data.join("identity").metadata()];
    let Some(owner) = owners.into_iter().flatten().find(|it| it.uid() != 0) else { return };
    let (user, group) = (Uid::from_raw(owner.uid()), Gid::from_raw(owner.gid()));
    // The owner may have put a link there, to a file that must stay root's. Where root may not give files away, as on
    // some network file systems, the command works as well as it can without.
    let _ = rustix::fs::chownat(CWD, file, Some(user), Some(group), AtFlags::SYMLINK_NOFOLLOW);
}
