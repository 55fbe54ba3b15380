//! This program has a dozen types of machines, and must not have a copy of the engine for each.

use std::process::Command;

/// The simulator also brings the broker's queues, and worlds of its own.
const COPIES_MAX: usize = if cfg!(feature = "sim") { 3 } else { 1 };

#[test]
fn all_typed_machines_share_one_copy_of_the_engine() {
    let output = Command::new("nm").arg("-C").arg(std::env::current_exe().unwrap()).output();
    let output = output.expect("binutils are installed");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let symbols = String::from_utf8_lossy(&output.stdout);
    let copies = [
        ("engine::replica::Replica<", ">::step"),
        ("engine::replica::Replica<", ">::handle"),
        ("server::driver::Driver<", ">::run_turn"),
        ("sim::lockstep::world::World<", ">::run"),
    ]
    .map(|(owner, method)| {
        (method, symbols.lines().filter(|it| it.contains(owner) && it.ends_with(method)).count())
    });
    println!("{copies:?}");
    // An optimised build may have inlined some of them.
    let most = copies.iter().map(|(_, count)| *count).max().unwrap();
    assert!((1..=COPIES_MAX).contains(&most), "{copies:?}");
}
