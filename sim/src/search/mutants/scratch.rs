//! The scratch copy: the files of the workspace that git knows, in a directory of their own, with a target
//! directory beside them.
//!
//! Owns that directory. Only files whose content differs are written, so each mutant costs one incremental build. This
//! also undoes the previous patch, even after an interrupted run.

use super::Error;
use super::patch::Mutant;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

/// A program to build from the copy.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum BuildTarget<'a> {
    /// The `sim` binary with the lockstep simulation and the model checker.
    Sim,
    /// The `sim` binary with feature `sim`, which adds the madsim simulation.
    SimWithMadsim,
    /// The test binary that contains this suite: that of the package `tests`, or a package's unit tests for a name like
    /// `server/security`.
    Test(&'a str),
}

impl<'a> BuildTarget<'a> {
    /// Equal for targets that are the same program.
    pub(super) fn name(self) -> &'a str {
        match self {
            Self::Sim => "lockstep",
            Self::SimWithMadsim => "all-worlds",
            Self::Test(suite) => suite.split_once('/').map_or("suites", |(package, _)| package),
        }
    }
}

/// The contents of some files, by their paths in the workspace.
pub(super) type Sources = BTreeMap<PathBuf, String>;

/// A scratch copy of the workspace, with its build outputs.
#[derive(Debug)]
pub struct Scratch {
    /// The absolute path of the directory that contains `tree`, `target` and `bin`.
    directory: PathBuf,
    /// The contents of the workspace's files, read once at the start so that the workspace can be edited during the
    /// run.
    files: BTreeMap<PathBuf, Vec<u8>>,
}

/// The workspace that the current directory is in.
///
/// # Errors
/// The current directory is not in a git checkout.
pub fn workspace() -> Result<PathBuf, Error> {
    let mut git = Command::new("git");
    let output = run(git.args(["rev-parse", "--show-toplevel"]), "git")?;
    if !output.status.success() {
        let what = "run this inside a git checkout of the workspace".to_owned();
        return Err(Error::Program { what, output: output_tail(&output) });
    }
    Ok(PathBuf::from(String::from_utf8_lossy(&output.stdout).trim()))
}

pub(super) fn run(command: &mut Command, name: &str) -> Result<Output, Error> {
    command.stdin(Stdio::null()).output().map_err(Error::from_io_error("run", Path::new(name)))
}

/// The last lines of a program's standard output and standard error.
pub(super) fn output_tail(output: &Output) -> String {
    const LINES_MAX: usize = 40;
    let text = [&output.stdout[..], &output.stderr[..]].concat();
    let text = String::from_utf8_lossy(&text).into_owned();
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(LINES_MAX)..].join("\n")
}

impl Scratch {
    /// A copy of `workspace` in `directory`, which is made if it is not there.
    ///
    /// # Errors
    /// Files cannot be read or written, or git does not list them.
    pub fn new(workspace: &Path, directory: &Path) -> Result<Self, Error> {
        for part in ["tree", "bin"] {
            let path = directory.join(part);
            std::fs::create_dir_all(&path).map_err(Error::from_io_error("make", &path))?;
        }
        let directory =
            directory.canonicalize().map_err(Error::from_io_error("find", directory))?;
        // Include untracked files.
        const GIT_LIST_FILES_ARGUMENTS: [&str; 5] =
            ["ls-files", "-z", "--cached", "--others", "--exclude-standard"];
        let mut git = Command::new("git");
        let output =
            run(git.args(GIT_LIST_FILES_ARGUMENTS).current_dir(workspace), "git ls-files")?;
        let listed = String::from_utf8_lossy(&output.stdout).into_owned();
        let mut files = BTreeMap::new();
        for name in listed.split('\0').filter(|name| !name.is_empty()) {
            let path = workspace.join(name);
            // git also lists files whose deletion is not staged.
            if path.is_file() {
                let content = std::fs::read(&path).map_err(Error::from_io_error("read", &path))?;
                files.insert(PathBuf::from(name), content);
            }
        }
        let scratch = Self { directory, files };
        scratch.remove_stale_files()?;
        Ok(scratch)
    }

    fn source_tree_path(&self) -> PathBuf {
        self.directory.join("tree")
    }

    /// Makes the copy equal to the workspace.
    ///
    /// # Errors
    /// Files cannot be read or written.
    pub fn restore(&self) -> Result<(), Error> {
        self.restore_with(&Sources::new())
    }

    /// A file of the workspace; empty if there is no such text file.
    pub(super) fn source(&self, file: &Path) -> &str {
        self.files.get(file).and_then(|it| str::from_utf8(it).ok()).unwrap_or_default()
    }

    /// The files that a mutant's patch changes. Leaves the copy alone, or Cargo would build them again.
    pub(super) fn patched(&self, mutant: &Mutant) -> Result<Sources, Error> {
        let (patch, folder) = (
            PathBuf::from(format!("sim/mutants/{}.patch", mutant.name)),
            self.directory.join("patched"),
        );
        let files =
            self.source(&patch).lines().filter_map(|it| it.strip_prefix("+++ b/")).map(Path::new);
        for file in files.clone().chain([&*patch]) {
            write_if_changed(&folder.join(file), self.source(file).as_bytes())?;
        }
        self.apply_in(&folder, mutant)?;
        let read = |file| {
            std::fs::read_to_string(folder.join(file)).map_err(Error::from_io_error("read", file))
        };
        files.map(|file| Ok((file.to_owned(), read(file)?))).collect()
    }

    /// Makes the copy equal to the workspace, but for the `changed` files.
    pub(super) fn restore_with(&self, changed: &Sources) -> Result<(), Error> {
        for (file, original) in &self.files {
            let wanted = changed.get(file).map_or(&original[..], String::as_bytes);
            write_if_changed(&self.source_tree_path().join(file), wanted)?;
        }
        Ok(())
    }

    /// Deletes files that the workspace no longer has: a stray source file might be compiled.
    fn remove_stale_files(&self) -> Result<(), Error> {
        let tree = self.source_tree_path();
        let mut waiting = vec![tree.clone()];
        while let Some(directory) = waiting.pop() {
            let cannot = || Error::from_io_error("list", &directory);
            for entry in std::fs::read_dir(&directory).map_err(cannot())? {
                let path = entry.map_err(cannot())?.path();
                if path.is_dir() {
                    waiting.push(path);
                } else if path.strip_prefix(&tree).is_ok_and(|it| !self.files.contains_key(it)) {
                    std::fs::remove_file(&path).map_err(Error::from_io_error("delete", &path))?;
                }
            }
        }
        Ok(())
    }

    /// Applies the mutant's patch to the copy, which must have been restored first.
    ///
    /// # Errors
    /// [`Error::Apply`] if the patch does not apply.
    pub fn apply(&self, mutant: &Mutant) -> Result<(), Error> {
        self.apply_in(&self.source_tree_path(), mutant)
    }

    fn apply_in(&self, folder: &Path, mutant: &Mutant) -> Result<(), Error> {
        let mut git = Command::new("git");
        // Keep git from finding the enclosing repository, or it would resolve the patch's paths against the workspace.
        git.args(["apply", "--whitespace=nowarn"])
            .arg(format!("sim/mutants/{}.patch", mutant.name))
            .current_dir(folder)
            .env("GIT_CEILING_DIRECTORIES", &self.directory);
        let output = run(&mut git, "git apply")?;
        if output.status.success() {
            return Ok(());
        }
        Err(Error::Apply { name: mutant.name.clone(), output: output_tail(&output) })
    }

    /// Builds the copy and saves the program under its own name, so that the next build does not overwrite it.
    ///
    /// # Errors
    /// [`Error::Build`] if the copy does not compile.
    pub fn build(&self, name: &str, product: BuildTarget<'_>) -> Result<PathBuf, Error> {
        let mut cargo = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
        match product {
            // Without the default feature `processes`, the node and client crates need not be built.
            BuildTarget::Sim => cargo.args(["build", "-p", "simulator", "--no-default-features"]),
            BuildTarget::SimWithMadsim => {
                cargo.args(["build", "-p", "simulator", "--features=sim"])
            }
            BuildTarget::Test(suite) => match suite.split_once('/') {
                Some((package, _)) => cargo.args(["test", "-p", package, "--no-run", "--lib"]),
                None => cargo.args(["test", "-p", "tests", "--no-run", "--test", "suites"]),
            },
        };
        if !matches!(product, BuildTarget::Test(_)) {
            // Read by `cli`, for the commands that it prints.
            cargo.env("SIM_SCRATCH_BUILD", "1");
        }
        cargo
            .args([
                "--profile=mutants",
                "--locked",
                "--color=never",
                "--message-format=json-render-diagnostics",
                "--target-dir",
            ])
            .arg(self.directory.join("target"))
            .current_dir(self.source_tree_path())
            .env("CARGO_INCREMENTAL", "1")
            .env_remove("RUSTFLAGS");
        let output = run(&mut cargo, "cargo")?;
        if !output.status.success() {
            let output = String::from_utf8_lossy(&output.stderr).into_owned();
            return Err(Error::Build { name: name.to_owned(), output });
        }
        let built = last_executable_path(&String::from_utf8_lossy(&output.stdout));
        let Some(built) = built else {
            let what = format!("cargo named no program for {name}");
            return Err(Error::Program { what, output: output_tail(&output) });
        };
        // Replace slashes, which occur in the names of unit-test suites, to get a file name.
        let kept = self.directory.join("bin").join(name.replace('/', "-"));
        // Unlink instead of overwriting: the old program may still be running.
        let _ = std::fs::remove_file(&kept);
        std::fs::copy(&built, &kept).map_err(Error::from_io_error("keep", &built))?;
        Ok(kept)
    }
}

fn write_if_changed(file: &Path, wanted: &[u8]) -> Result<(), Error> {
    if std::fs::read(file).is_ok_and(|found| found == wanted) {
        return Ok(());
    }
    let parent = file.parent().expect("a file of the tree has a parent");
    std::fs::create_dir_all(parent)
        .and_then(|()| std::fs::write(file, wanted))
        .map_err(Error::from_io_error("write", file))
}

/// The path of the last executable in Cargo's JSON messages.
fn last_executable_path(messages: &str) -> Option<PathBuf> {
    let mut programs = messages.lines().rev().filter_map(|line| {
        let message: serde_json::Value = serde_json::from_str(line).ok()?;
        Some(PathBuf::from(message.get("executable")?.as_str()?))
    });
    programs.next()
}
