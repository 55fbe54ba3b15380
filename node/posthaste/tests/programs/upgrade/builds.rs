//! The programs of the build under test, and of the last release, built from the repository's history.

use crate::support::SERVER;
use sim::releases::{RELEASES, Release};
use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;

pub(super) const RELEASE: Release = RELEASES[RELEASES.len() - 1];

/// The paths of the server and command-line binaries of one build.
#[derive(Clone, Debug)]
pub(super) struct Build {
    pub(super) server: PathBuf,
    pub(super) posthaste: PathBuf,
}

impl Build {
    pub(super) fn new() -> Self {
        let posthaste = env!("CARGO_BIN_EXE_posthaste").into();
        Self { server: SERVER.into(), posthaste }
    }

    /// Builds the release in this build's profile, unless it is cached, and keeps only its programs.
    pub(super) fn released() -> Self {
        let profile = if cfg!(debug_assertions) { "debug" } else { "release" };
        let home = Path::new(env!("CARGO_TARGET_TMPDIR")).with_file_name("releases");
        let programs = home.join(RELEASE.commit).join(profile);
        let build = Self { server: programs.join("node"), posthaste: programs.join("posthaste") };
        std::fs::create_dir_all(&programs).unwrap();
        // Other tests wait here until it is built.
        let lock = File::create(home.join("lock")).unwrap();
        lock.lock().unwrap();
        if !build.posthaste.exists() {
            print_uncaptured(&format!(
                "building release {}, once: a minute or two",
                RELEASE.commit
            ));
            let (source, target) = (tempfile::tempdir().unwrap(), home.join("target"));
            unpack(RELEASE.commit, source.path());
            compile(source.path(), &target);
            for program in ["node", "posthaste"] {
                std::fs::copy(target.join(profile).join(program), programs.join("partial"))
                    .unwrap();
                std::fs::rename(programs.join("partial"), programs.join(program)).unwrap();
            }
        }
        build
    }
}

/// Prints a line, bypassing the test harness's output capture.
fn print_uncaptured(line: &str) {
    std::io::stderr().write_all(format!("{line}\n").as_bytes()).unwrap();
}

/// Extracts a commit's sources with new timestamps, so that Cargo does not take another release's crates for its own.
fn unpack(commit: &str, source: &Path) {
    let checkout = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");
    let archive = source.join("archive.tar");
    let mut git = Command::new("git");
    git.args(["-C", checkout, "archive", "--output"]).arg(&archive).arg(commit);
    assert!(
        git.status().unwrap().success(),
        "no commit {commit} here; run `git fetch --unshallow`"
    );
    let unpacked = Command::new("tar").arg("xmf").arg(&archive).arg("-C").arg(source).status();
    assert!(unpacked.unwrap().success());
}

/// Builds the programs in this build's profile, but without debug information or link-time optimisation.
fn compile(source: &Path, target: &Path) {
    let mut cargo = Command::new(env!("CARGO"));
    cargo.current_dir(source).env("CARGO_TARGET_DIR", target);
    cargo.args(["build", "--quiet", "--locked", "--package=node", "--package=posthaste"]);
    cargo.args(["--bin=node", "--bin=posthaste"]);
    if cfg!(debug_assertions) {
        cargo.args(["--config=profile.dev.debug=false", "--config=profile.dev.incremental=false"]);
        cargo.args(["--config=profile.dev.opt-level=0"]);
        cargo.args(["--config=profile.dev.package.\"*\".opt-level=0"]);
    } else {
        cargo.args(["--release", "--config=profile.release.lto=\"off\""]);
        cargo.args(["--config=profile.release.debug=false"]);
        cargo.args(["--config=profile.release.codegen-units=16"]);
    }
    assert!(cargo.status().unwrap().success(), "the release cannot be built");
}
