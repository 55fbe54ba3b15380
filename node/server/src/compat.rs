//! Makes this crate's log targets begin with `node` instead of `server`, as log filters and collectors expect.

/// The length of the log target for a module's path.
pub(crate) const fn log_target_len(module: &str) -> usize {
    module.len() - "server".len() + "node".len()
}

pub(crate) const fn log_target_for<const LEN: usize>(module: &str) -> [u8; LEN] {
    let mut target = [0; LEN];
    let (name, rest) = target.split_at_mut("node".len());
    name.copy_from_slice(b"node");
    rest.copy_from_slice(module.as_bytes().split_at("server".len()).1);
    target
}
