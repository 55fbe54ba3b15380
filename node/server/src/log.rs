//! `tracing`'s macros, with log targets that begin with `node`, the name of the crate that users see.

macro_rules! event {
    ($level:ident, $($fields:tt)*) => {{
        const TARGET_BYTES: [u8; $crate::log::target_len(module_path!())] = $crate::log::target_of(module_path!());
        const TARGET: &str = match str::from_utf8(&TARGET_BYTES) {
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

pub(crate) const fn target_len(module: &str) -> usize {
    "node".len() + module.len() - "server".len()
}

pub(crate) const fn target_of<const LEN: usize>(module: &str) -> [u8; LEN] {
    let mut target = [0; LEN];
    let (name, rest) = target.split_at_mut("node".len());
    name.copy_from_slice(b"node");
    rest.copy_from_slice(module.as_bytes().split_at("server".len()).1);
    target
}
