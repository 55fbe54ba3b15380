//! A seeded random sample of the mechanical mutants that cargo-mutants lists, with equally many from each area.

use super::Error;
use super::patch::{DetectionMethod, Mutant};
use super::scratch::{Scratch, Sources, output_tail, run};
use serde::Deserialize;
use std::path::{Path, PathBuf};
use std::process::Command;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// A file belongs to the first area that contains it.
const AREAS: [(&str, &str); 8] = [
    ("raft", "engine/src/raft"),
    ("storage", "engine/src/storage"),
    ("queues", "engine/queues/src"),
    ("engine", "engine/src"),
    ("client", "client/src"),
    ("server", "node/server/src"),
    ("gateway", "node/gateway/src"),
    ("embed", "node/embed/src"),
];

/// An item of `cargo mutants --list --json`.
#[derive(Deserialize)]
struct Listed {
    name: String,
    file: PathBuf,
    span: Span,
    replacement: String,
}

#[derive(Deserialize)]
struct Span {
    start: Place,
    end: Place,
}

/// Both count from 1; columns are characters.
#[derive(Deserialize)]
struct Place {
    line: usize,
    column: usize,
}

impl Place {
    fn offset_in(&self, text: &str) -> usize {
        let line: usize = text.split_inclusive('\n').take(self.line - 1).map(str::len).sum();
        line + text[line..].chars().take(self.column - 1).map(char::len_utf8).sum::<usize>()
    }
}

/// Mutants of which the first `quota` that compile and can be switched are scored.
pub(super) struct Stratum {
    pub(super) quota: usize,
    pub(super) candidates: Vec<(Mutant, Sources)>,
}

pub(super) fn draw(
    workspace: &Path,
    scratch: &Scratch,
    count: usize,
    seed: u64,
) -> Result<Vec<Stratum>, Error> {
    let mut listed = list(workspace)?;
    listed.sort_by_cached_key(|it| xxh3_64_with_seed(it.name.as_bytes(), seed));
    let stratum = |(at, (area, _)): (usize, (&str, &str))| {
        let quota = (count + AREAS.len() - 1 - at) / AREAS.len();
        // Many mutants do not compile.
        let drawn = listed.iter().filter(|it| it.area() == Some(area)).take(3 * quota + 5);
        let candidates = (1..)
            .zip(drawn)
            .map(|(number, it)| it.to_mutant(format!("{area}-{number:02}"), scratch));
        Stratum { quota, candidates: candidates.collect() }
    };
    Ok(AREAS.into_iter().enumerate().map(stratum).collect())
}

fn list(workspace: &Path) -> Result<Vec<Listed>, Error> {
    let mut cargo = Command::new("cargo");
    cargo.args(["mutants", "--list", "--json", "--workspace"]).current_dir(workspace);
    // No installed program has these.
    cargo.args([
        "--exclude=**/beliefs.rs",
        "--exclude=node/embed/**/audit.rs",
        "--exclude=client/src/driver/report.rs",
    ]);
    let output = run(cargo.args(AREAS.map(|(_, folder)| format!("--file={folder}/**"))), "cargo")?;
    serde_json::from_slice(&output.stdout).map_err(|error| Error::Program {
        what: format!("cargo-mutants gave no list ({error}); install it with `cargo install --locked cargo-mutants`"),
        output: output_tail(&output),
    })
}

impl Listed {
    fn area(&self) -> Option<&'static str> {
        AREAS.into_iter().find(|(_, folder)| self.file.starts_with(folder)).map(|(area, _)| area)
    }

    fn to_mutant(&self, name: String, scratch: &Scratch) -> (Mutant, Sources) {
        let mut text = scratch.source(&self.file).to_owned();
        text.replace_range(
            self.span.start.offset_in(&text)..self.span.end.offset_in(&text),
            &self.replacement,
        );
        let finder = match &self.file {
            file if file.starts_with("engine") => DetectionMethod::Lockstep,
            file if file.starts_with("node/gateway") => DetectionMethod::Gateway,
            _ => DetectionMethod::Madsim,
        };
        let (stands_for, seen_by) = Default::default();
        let mutant = Mutant {
            name,
            what: self.name.clone(),
            stands_for,
            seen_by,
            finder,
            is_in_short_form: false,
        };
        (mutant, Sources::from([(self.file.clone(), text)]))
    }
}
