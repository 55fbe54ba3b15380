//! The exports of the playground's module. An instance serves one request: see `site/simulator.js`.

use sim::playground::Session;
use std::cell::RefCell;

thread_local! {
    /// Holds the request, and then the response.
    static BUFFER: RefCell<Vec<u8>> = RefCell::default();
}

/// Resizes the buffer, and returns its address.
#[unsafe(no_mangle)]
pub extern "C" fn buffer(len: usize) -> *mut u8 {
    BUFFER.with_borrow_mut(|buffer| {
        buffer.resize(len, 0);
        buffer.as_mut_ptr()
    })
}

#[unsafe(no_mangle)]
pub extern "C" fn buffer_len() -> usize {
    BUFFER.with_borrow(Vec::len)
}

/// Switches on the bug with this number, counted from 1.
#[cfg(feature = "mutants")]
#[unsafe(no_mangle)]
pub extern "C" fn select_mutant(number: u8) {
    engine::MUTANT.store(number, std::sync::atomic::Ordering::Relaxed);
}

/// Replaces the request by its response. A panic of the simulation does so too, and then traps.
#[unsafe(no_mangle)]
pub extern "C" fn run() {
    let response = match Session::new(&BUFFER.take()) {
        Ok(session) => {
            let recorded = session.clone();
            std::panic::set_hook(Box::new(move |panic| {
                BUFFER.set(recorded.panicked(panic.to_string()).into())
            }));
            session.run()
        }
        Err(error) => serde_json::json!({ "error": error }).to_string(),
    };
    BUFFER.set(response.into());
}
