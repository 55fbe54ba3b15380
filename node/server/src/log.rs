//! `tracing`'s macros, with log targets that begin with `node`; see `compat`.

macro_rules! event {
    ($level:ident, $($fields:tt)*) => {{
        const TARGET_BYTES: [u8; $crate::compat::log_target_len(module_path!())] = $crate::compat::log_target_for(module_path!());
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
