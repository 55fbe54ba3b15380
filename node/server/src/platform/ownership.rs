//! Keeps a data directory usable for its node after root has run a command in it.

use rustix::fs::{AtFlags, CWD, Gid, Uid};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// If root runs this process, changes a file's owner to the owner of its directory. If root owns the directory, as it
/// may a container's volume, the owner of the file `identity` is used instead.
pub(crate) fn chown_to_directory_owner(file: &Path) {
    let Some(data) = file.parent().filter(|_| rustix::process::geteuid().is_root()) else { return };
    let owners = [data.metadata(), data.join("identity").metadata()];
    let Some(owner) = owners.into_iter().flatten().find(|it| it.uid() != 0) else { return };
    let (user, group) = (Uid::from_raw(owner.uid()), Gid::from_raw(owner.gid()));
    // Do not follow symlinks: the directory's owner may have planted one to a file that root must keep. Ignore errors:
    // on some network file systems root may not change a file's owner.
    let _ = rustix::fs::chownat(CWD, file, Some(user), Some(group), AtFlags::SYMLINK_NOFOLLOW);
}
