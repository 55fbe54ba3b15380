//! The programs of two builds: the build under test, and the release, built from the repository's history.

use crate::support::SERVER;
use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::LazyLock;

/// The commit of the release that users run.
const RELEASE: &str = "f8d09259db9b5d5299f0c11b1ace2b727e4e1e69";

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

    /// The build of the released version. If its commit is not in this checkout, prints a notice and returns `None`.
    pub(super) fn released() -> Option<Self> {
        static RELEASED: LazyLock<Option<Build>> = LazyLock::new(|| {
            let released = build_release();
            if released.is_none() {
                print_uncaptured(&format!(
                    "NOT TESTED with programs of the release: no commit {RELEASE} here"
                ));
            }
            released
        });
        RELEASED.clone()
    }
}

/// Prints a line, bypassing the test harness's output capture.
fn print_uncaptured(line: &str) {
    std::io::stderr().write_all(format!("{line}\n").as_bytes()).unwrap();
}

/// Builds the release in this build's profile, unless it is cached, and keeps only its programs.
fn build_release() -> Option<Build> {
    let name = if cfg!(debug_assertions) { "debug" } else { "release" };
    let target = Path::new(env!("CARGO_TARGET_TMPDIR")).parent().unwrap();
    let home = target.join(format!("released-{}", &RELEASE[..7])).join(name);
    let build = Build { server: home.join("node"), posthaste: home.join("posthaste") };
    std::fs::create_dir_all(&home).unwrap();
    // Other test programs wait here until it is built.
    let lock = File::create(home.join("lock")).unwrap();
    lock.lock().unwrap();
    if build.posthaste.exists() {
        return Some(build);
    }
    let (source, built) = (home.join("source"), home.join("target"));
    unpack_release(&source)?;
    print_uncaptured("building the programs of the release, once: a minute or two");
    compile(&source, &built);
    for program in ["node", "posthaste"] {
        std::fs::rename(built.join(name).join(program), home.join(program)).unwrap();
    }
    std::fs::remove_dir_all(&source).unwrap();
    std::fs::remove_dir_all(&built).unwrap();
    Some(build)
}

/// Extracts the release's sources; `None` in a checkout without git history.
fn unpack_release(source: &Path) -> Option<()> {
    std::fs::create_dir_all(source).unwrap();
    let checkout = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");
    let archive = Command::new("git")
        .args(["-C", checkout, "archive", RELEASE])
        .stderr(Stdio::null())
        .output()
        .ok()
        .filter(|archive| archive.status.success())?;
    let file = source.join("archive.tar");
    std::fs::write(&file, archive.stdout).unwrap();
    let unpacked = Command::new("tar").arg("xf").arg(&file).arg("-C").arg(source).status();
    assert!(unpacked.unwrap().success());
    Some(())
}

/// Builds the programs in this build's profile, but without debug information or link-time optimisation.
fn compile(source: &Path, target: &Path) {
    let mut cargo = Command::new(env!("CARGO"));
    cargo.current_dir(source).env("CARGO_TARGET_DIR", target);
    cargo.args(["build", "--quiet", "--locked", "--package=node", "--package=client"]);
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
