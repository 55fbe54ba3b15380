//! The bare core through its public interface. `driver` is the driver of docs/guide/raft-core.md.

extern crate alloc;

mod calls;
#[cfg(feature = "kit")]
#[expect(unreachable_pub, reason = "the guide shows it as the root of a crate")]
mod driver;
mod group;
#[cfg(feature = "kit")]
mod kit;
#[cfg(feature = "kit")]
mod mutants;
mod recovery;
#[cfg(feature = "kit")]
mod unwrapped;

#[test]
fn the_guide_shows_the_driver_that_is_tested() {
    let (page, driver) =
        (include_str!("../../../docs/guide/raft-core.md"), include_str!("driver.rs"));
    assert!(page.contains(&format!("\n{driver}```\n")), "copy driver.rs into the page");
    assert!(driver.lines().count() <= 120);
}
