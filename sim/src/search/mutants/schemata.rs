//! Mutant schemata (Untch et al., ISSTA 1993): one build that holds many mutants.
//!
//! In the scratch copy, a mutated function gets one branch for each mutant and one with its own body. The program picks
//! a branch by its own file name, so a hard link makes a mutant, and child processes inherit it. A mutant that changes
//! more than function bodies gets a build of its own. Functions are found by the layout that rustfmt gives them.

use super::Error;
use super::scratch::{BuildTarget, Scratch, Sources};
use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Path, PathBuf};
use xxhash_rust::xxh3::xxh3_64;

/// Appended to the engine, on which all crates depend. A mutant leaves `NAME.reached` when its code first runs.
const SWITCH: &str = r#"
#[doc(hidden)]
pub fn is_mutant(hash: u64) -> bool {
    extern crate std;
    static PROGRAM: std::sync::LazyLock<(u64, std::path::PathBuf)> = std::sync::LazyLock::new(|| {
        let path = std::env::current_exe().unwrap();
        (xxhash_rust::xxh3::xxh3_64(path.file_name().unwrap().as_encoded_bytes()), path)
    });
    static REACHED: std::sync::Once = std::sync::Once::new();
    if PROGRAM.0 == hash {
        REACHED.call_once(|| drop(std::fs::write(PROGRAM.1.with_extension("reached"), "")));
    }
    PROGRAM.0 == hash
}
"#;
const SWITCH_FILE: &str = "engine/src/lib.rs";

/// A source file, split at the bodies of its functions.
struct Layout<'a> {
    lines: Vec<&'a str>,
    /// The lines of each body that can branch: not that of a `const fn`, nor one whose type is opaque.
    bodies: Vec<Range<usize>>,
}

impl<'a> Layout<'a> {
    fn of(text: &'a str) -> Self {
        let (lines, mut bodies, mut at) = (Vec::from_iter(text.lines()), Vec::new(), 0);
        while at < lines.len() {
            let body = body_after(&lines, at);
            at = body.as_ref().map_or(at + 1, |it| it.end);
            bodies.extend(body);
        }
        Self { lines, bodies }
    }

    fn body(&self, number: usize) -> &[&'a str] {
        &self.lines[self.bodies[number].clone()]
    }

    /// The code outside the bodies.
    fn outline(&self) -> impl Iterator<Item = &'a str> {
        let outside =
            (0..self.lines.len()).filter(|at| !self.bodies.iter().any(|it| it.contains(at)));
        outside.map(|at| self.lines[at].trim()).filter(|it| !it.is_empty() && !it.starts_with("//"))
    }
}

/// The body of the function whose signature begins in line `at`.
fn body_after(lines: &[&str], at: usize) -> Option<Range<usize>> {
    let (before, _) = lines[at].split_once("fn ")?;
    let is_qualifier =
        |word: &str| word.starts_with("pub") || word == "async" || word.ends_with(')');
    before.split_whitespace().all(is_qualifier).then_some(())?;
    let last = at + lines[at..].iter().position(|it| it.ends_with(['{', '}', ';']))?;
    let is_opaque =
        lines[at..=last].concat().rsplit_once(") -> ").is_some_and(|it| it.1.contains("impl "));
    let closing = format!("{}}}", &before[..before.len() - before.trim_start().len()]);
    let end = last + lines[last..].iter().position(|it| *it == closing)?;
    (lines[last].ends_with('{') && !is_opaque).then_some(last + 1..end)
}

/// For each file, which of its lines (from 1) belong to which mutant.
type Branches = BTreeMap<PathBuf, Vec<(Range<usize>, String)>>;

fn weave(
    file: &Path,
    original: &str,
    mutants: &[(&str, Layout<'_>)],
    branches: &mut Branches,
) -> String {
    let engine = if file.starts_with("engine/src") { "crate" } else { "::engine" };
    let (own, mut lines, mut copied) = (Layout::of(original), Vec::<String>::new(), 0);
    let copy = |lines: &mut Vec<String>, more: &[&str]| {
        lines.extend(more.iter().map(|it| (*it).to_owned()))
    };
    for (number, body) in own.bodies.iter().enumerate() {
        let mut changed =
            mutants.iter().filter(|it| it.1.body(number) != own.body(number)).peekable();
        if changed.peek().is_none() {
            continue;
        }
        copy(&mut lines, &own.lines[copied..body.start]);
        for (name, mutant) in changed {
            lines.push(format!("if {engine}::is_mutant({}) {{", xxh3_64(name.as_bytes())));
            let first = lines.len();
            copy(&mut lines, mutant.body(number));
            copy(&mut lines, &["} else"]);
            branches
                .entry(file.to_owned())
                .or_default()
                .push((first..lines.len() + 1, (*name).to_owned()));
        }
        [&["{"], own.body(number), &["}"]].into_iter().for_each(|it| copy(&mut lines, it));
        copied = body.end;
    }
    copy(&mut lines, &own.lines[copied..]);
    lines.join("\n") + "\n"
}

/// The mutants in whose branches the compiler reports errors, each with its message.
fn blame(output: &str, branches: &Branches) -> BTreeMap<String, String> {
    let blame_one = |message: &str| {
        let mut place = message.split_once("--> ")?.1.split(':');
        let (file, line) = (place.next()?, place.next()?.parse().ok()?);
        let (_, name) = branches.get(Path::new(file))?.iter().find(|it| it.0.contains(&line))?;
        Some((name.clone(), format!("error{message}")))
    };
    output.split("\nerror").skip(1).filter_map(|it| blame_one(it.split("\n\n").next()?)).collect()
}

/// Builds the programs of a set of mutants.
pub(super) struct Schemata<'a> {
    scratch: &'a Scratch,
    /// The changed files of each mutant.
    switched: BTreeMap<String, Sources>,
    separate: BTreeMap<String, Sources>,
    /// The compiler's message for each mutant that does not compile.
    unviable: BTreeMap<String, String>,
    controls: BTreeMap<String, PathBuf>,
}

impl<'a> Schemata<'a> {
    pub(super) fn new(scratch: &'a Scratch, mutants: BTreeMap<String, Sources>) -> Self {
        let (switched, separate) = mutants.into_iter().partition(|(_, files)| {
            files.iter().all(|(file, text)| {
                Layout::of(scratch.source(file)).outline().eq(Layout::of(text).outline())
            })
        });
        Self { scratch, switched, separate, unviable: BTreeMap::new(), controls: BTreeMap::new() }
    }

    /// Writes the switches into the copy, except for the files in `replaced`.
    fn write(&self, replaced: &Sources) -> Result<Branches, Error> {
        let mut by_file = BTreeMap::<_, Vec<_>>::from([(Path::new(SWITCH_FILE), Vec::new())]);
        for (name, files) in &self.switched {
            for (file, text) in files {
                by_file.entry(file).or_default().push((name.as_str(), Layout::of(text)));
            }
        }
        let (mut sources, mut branches) = (Sources::new(), Branches::new());
        for (file, mutants) in by_file {
            sources.insert(
                file.to_owned(),
                weave(file, self.scratch.source(file), &mutants, &mut branches),
            );
        }
        sources.extend(replaced.clone());
        sources.entry(SWITCH_FILE.into()).or_default().push_str(SWITCH);
        self.scratch.restore_with(&sources).map(|()| branches)
    }

    /// The program with all switches off.
    pub(super) fn control(&mut self, target: BuildTarget<'_>) -> Result<PathBuf, Error> {
        let name = format!("control-{}", target.name());
        while !self.controls.contains_key(&name) {
            eprintln!(
                "building {} with {} mutants; the first build takes minutes",
                target.name(),
                self.switched.len()
            );
            let branches = self.write(&Sources::new())?;
            match self.scratch.build(&name, target) {
                Ok(program) => drop(self.controls.insert(name.clone(), program)),
                Err(Error::Build { output, .. }) if !blame(&output, &branches).is_empty() => {
                    self.unviable.extend(blame(&output, &branches));
                    self.switched.retain(|name, _| !self.unviable.contains_key(name));
                }
                Err(error) => return Err(error),
            }
        }
        Ok(self.controls[&name].clone())
    }

    /// The program of one mutant.
    pub(super) fn program(
        &mut self,
        name: &str,
        target: BuildTarget<'_>,
    ) -> Result<PathBuf, Error> {
        let control = self.control(target)?;
        if let Some(output) = self.unviable.get(name).cloned() {
            return Err(Error::Build { name: name.to_owned(), output });
        }
        if let Some(files) = self.separate.get(name) {
            eprintln!("building {name}, which cannot be switched at run time");
            return self.write(files).and_then(|_| self.scratch.build(name, target));
        }
        let link = control.with_file_name(name);
        // Neither has to exist.
        let _ = [&link, &link.with_extension("reached")].map(std::fs::remove_file);
        std::fs::hard_link(&control, &link)
            .map_err(Error::from_io_error("create", &link))
            .map(|()| link)
    }

    pub(super) fn is_switched(&self, name: &str) -> bool {
        self.switched.contains_key(name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SOURCE: &str = "const A: u8 = 1;\nimpl B {\n    pub(crate) fn c(\n        &self,\n    ) -> u8 {\n        2\n    }\n\
                          \x20   const fn d() -> u8 {\n        3\n    }\n}\nfn e() -> impl Copy {\n    4\n}\n";

    #[test]
    fn only_changes_to_ordinary_function_bodies_are_switched() {
        let is_switched = |digit| {
            Layout::of(SOURCE).outline().eq(Layout::of(&SOURCE.replace(digit, "0")).outline())
        };
        assert_eq!(['1', '2', '3', '4'].map(is_switched), [false, true, false, false]);
    }

    #[test]
    fn a_compiler_error_is_blamed_on_the_mutant_whose_branch_has_it() {
        let (texts, mut branches) =
            (["good", "bad"].map(|it| (it, SOURCE.replace('2', it))), Branches::new());
        let mutants = texts.each_ref().map(|(name, text)| (*name, Layout::of(text)));
        let woven = weave(Path::new("a.rs"), SOURCE, &mutants, &mut branches);
        let [good, bad, own] = ["good", "bad", "2"]
            .map(|it| 1 + woven.lines().position(|line| line.trim() == it).expect(it));
        let output = format!(
            "warning: w\n --> a.rs:{good}:1\n\nerror[E1]: x\n --> a.rs:{bad}:1\n\nerror: y\n --> a.rs:{own}:1\n"
        );
        assert_eq!(Vec::from_iter(blame(&output, &branches).into_keys()), ["bad"]);
    }
}
