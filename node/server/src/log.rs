//! `tracing`'s macros, with targets like `node::driver`: filters and log collectors know this crate by that name.

/// The length of the target for a module's path.
pub(crate) const fn target_len(module: &str) -> usize {
    module.len() - "server".len() + "node".len()
}

pub(crate) const fn target_of<const LEN: usize>(module: &str) -> [u8; LEN] {
    let mut target = [0; LEN];
    let (name, rest) = target.split_at_mut("node".len());
    name.copy_from_slice(b"node");
    rest.copy_from_slice(module.as_bytes().split_at("server".len()).1);
    target
}

macro_rules! event {
    ($level:ident, $($fields:tt)*) => {{
        const BYTES: [u8; $crate::log::target_len(module_path!())] = $crate::log::target_of(module_path!());
        const TARGET: &str = match str::from_utf8(&BYTES) {
            Ok(target) => target,
            Err(_) => panic!("the path of a module is UTF-8"),
        };
        tracing::event!(target: TARGET, tracing::Level::$level, $($fields)*)
    }};
}

macro_rules! error {
    ($($fields:tt)*) => { $crate::log::event!(ERROR, $($fields)*) };
}

macro_rules! warning {
    ($($fields:tt)*) => { $crate::log::event!(WARN, $($fields)*) };
}

macro_rules! info {
    ($($fields:tt)*) => { $crate::log::event!(INFO, $($fields)*) };
}

pub(crate) use {error, event, info, warning as warn};
