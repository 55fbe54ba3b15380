//! Makes this crate's log targets begin with `node` instead of `server`, as log filters and collectors expect, and fits
//! newer errors into [`NodeError`](crate::NodeError), which released programs match on.

use engine::replica::OpenError;
use engine::storage::StorageError;
use engine::storage::disk::DiskError;

/// The `operation` of a disk error that stands for a directory which must not be used.
const CHECK_DIRECTORY: &str = "checking the state";
/// What the `reason` of a [`NodeError::Disk`](crate::NodeError::Disk) begins with if the disk is sound.
const SOUND_DISK: &str = "not by a fault of the disk: ";

/// The error for a directory of another state machine, or one whose state has diverged.
pub(crate) fn refused_directory_error(error: impl std::error::Error) -> OpenError {
    let (file, reason) = ("the state machine".to_owned(), error.to_string());
    let error =
        DiskError { operation: CHECK_DIRECTORY, file, reason, is_full: false, is_medium: false };
    OpenError::Storage(error.into())
}

pub(crate) fn open_error_text(error: &OpenError) -> String {
    match error {
        OpenError::Storage(StorageError::Disk(error)) if error.operation == CHECK_DIRECTORY => {
            error.reason.clone()
        }
        error => format!("cannot open the data directory: {error}"),
    }
}

/// The `reason` with which a node stops because of its state or its build.
pub(crate) fn reason_with_sound_disk(reason: impl std::fmt::Display) -> String {
    format!("{SOUND_DISK}{reason}")
}

pub(crate) fn stop_error_text(reason: &str) -> String {
    match reason.strip_prefix(SOUND_DISK) {
        Some(reason) => format!("the node has stopped: {reason}"),
        None => format!(
            "the node stopped because its disk failed: {reason}. Keep its data directory, which may have the only \
             copy of some messages. Check the disk, then start the node again"
        ),
    }
}

/// The layers that released log targets do not name: each with the beginning of the paths that lack it.
const UNNAMED_LAYERS: [(&str, &str); 3] = [
    ("server::net", "server::net::"),
    ("server::disk", "server::disk::claims"),
    ("server::driver", "server::driver::opening"),
];

/// The part of a module's path that follows `node` in its log target.
const fn log_target_suffix(module: &str) -> &[u8] {
    let (module, mut at) = (module.as_bytes(), 0);
    while at < UNNAMED_LAYERS.len() {
        let (layer, start) = UNNAMED_LAYERS[at];
        if module.len() >= start.len()
            && module.split_at(start.len()).0.eq_ignore_ascii_case(start.as_bytes())
        {
            return module.split_at(layer.len()).1;
        }
        at += 1;
    }
    module.split_at("server".len()).1
}

pub(crate) const fn log_target_len(module: &str) -> usize {
    "node".len() + log_target_suffix(module).len()
}

pub(crate) const fn log_target_for<const LEN: usize>(module: &str) -> [u8; LEN] {
    let mut target = [0; LEN];
    let (name, rest) = target.split_at_mut("node".len());
    name.copy_from_slice(b"node");
    rest.copy_from_slice(log_target_suffix(module));
    target
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_targets_are_those_of_the_releases() {
        assert_eq!(&log_target_for("server::net::dialer"), b"node::dialer");
        assert_eq!(&log_target_for("server::disk::claims::machine"), b"node::claims::machine");
        assert_eq!(&log_target_for("server::disk::worker"), b"node::disk::worker");
        assert_eq!(&log_target_for("server::driver::opening"), b"node::opening");
        assert_eq!(&log_target_for("server::driver"), b"node::driver");
    }
}
