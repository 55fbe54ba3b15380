//! The header of a patch: the text before its first `diff`.
//!
//! ```text
//! What is wrong, in a sentence.
//!
//! Stands for: the project, and what happened.
//! Seen by: the rules that should see it, by their names; or "the delivery contract" or
//!          "the rules of schedules", for their seeds.
//! Found by: lockstep | madsim | gateway | check PROFILE | test SUITE | test PACKAGE/MODULE
//! Short form: yes                                            (if it is one of the few for every build)
//! ```
//!
//! A field may span several lines. The catalogue of patches is sorted by name.

use super::Error;
use std::path::Path;

/// The method used to detect a planted bug.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum DetectionMethod {
    /// Random seeds in the lockstep simulation.
    Lockstep,
    /// Random seeds in the madsim simulation.
    Madsim,
    /// Random seeds in the madsim simulation with HTTP gateways.
    Gateway,
    /// The model checker, run with the named profile.
    Check(String),
    /// A test suite of the package `tests`, or a module's unit tests in another package, as in `server/security`.
    Test(String),
}

impl DetectionMethod {
    fn parse(text: &str) -> Option<Self> {
        let mut words = text.split_whitespace();
        let (kind, name) = (words.next()?, words.next());
        match (kind, name, words.next()) {
            ("lockstep", None, None) => Some(Self::Lockstep),
            ("madsim", None, None) => Some(Self::Madsim),
            ("gateway", None, None) => Some(Self::Gateway),
            ("check", Some(profile), None) => Some(Self::Check(profile.to_owned())),
            ("test", Some(suite), None) => Some(Self::Test(suite.to_owned())),
            _ => None,
        }
    }

    /// Whether the search runs and counts seeds.
    #[must_use]
    pub const fn has_seeds(&self) -> bool {
        matches!(self, Self::Lockstep | Self::Madsim | Self::Gateway)
    }

    /// The method as it is written after `Found by:` in a patch header.
    #[must_use]
    pub fn name(&self) -> String {
        match self {
            Self::Lockstep => "lockstep".to_owned(),
            Self::Madsim => "madsim".to_owned(),
            Self::Gateway => "gateway".to_owned(),
            Self::Check(profile) => format!("check {profile}"),
            Self::Test(suite) => format!("test {suite}"),
        }
    }
}

/// A planted bug.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Mutant {
    /// The file's name without `.patch`.
    pub name: String,
    /// A one-sentence description of the bug.
    pub what: String,
    /// The real bug that it imitates.
    pub stands_for: String,
    /// The names of the oracle rules that should detect the bug.
    pub seen_by: String,
    /// The method used to detect the bug.
    pub finder: DetectionMethod,
    /// Whether it is in the short list that every CI build checks.
    pub is_in_short_form: bool,
}

impl Mutant {
    /// Where the seeds begin whose rules should see this bug.
    pub(super) fn first_seed(&self) -> u64 {
        if self.seen_by.starts_with("the delivery contract") {
            crate::scenario::seed_ranges::CONTRACT_SEEDS.start
        } else if self.seen_by.starts_with("the rules of schedules") {
            crate::scenario::seed_ranges::SCHEDULE_SEEDS.start
        } else if self.seen_by.starts_with("corruption scenarios") {
            crate::scenario::corruption::CORRUPTION_SEEDS.start
        } else {
            0
        }
    }

    /// Parses the header of the patch `text`.
    ///
    /// # Errors
    /// A field is missing or cannot be read.
    pub fn parse(name: &str, text: &str) -> Result<Self, Error> {
        let wrong =
            |reason: &str| Error::Header { name: name.to_owned(), reason: reason.to_owned() };
        let mut fields: Vec<(&str, String)> = vec![("", String::new())];
        for line in text.lines().take_while(|line| !line.starts_with("diff ")) {
            let known = ["Stands for:", "Seen by:", "Found by:", "Short form:"];
            let field = known.into_iter().find(|field| line.starts_with(field));
            let rest = field.map_or(line, |field| &line[field.len()..]).trim();
            match field {
                Some(field) => fields.push((field, rest.to_owned())),
                None if !rest.is_empty() => {
                    let (_, value) = fields.last_mut().expect("there is one from the start");
                    value.push_str(if value.is_empty() { "" } else { " " });
                    value.push_str(rest);
                }
                None => {}
            }
        }
        let find = |wanted: &str| {
            let found = fields.iter().find(|(field, _)| *field == wanted);
            found.map(|(_, value)| value.clone()).filter(|value| !value.is_empty())
        };
        let finder = find("Found by:").ok_or_else(|| {
            wrong("write `Found by: lockstep`, `madsim`, `gateway`, `check PROFILE` or `test SUITE` before the diff")
        })?;
        Ok(Self {
            name: name.to_owned(),
            what: find("").ok_or_else(|| wrong("say in its first line what is wrong"))?,
            stands_for: find("Stands for:")
                .ok_or_else(|| wrong("say after `Stands for:` which real bug it is"))?,
            seen_by: find("Seen by:")
                .ok_or_else(|| wrong("name after `Seen by:` the rules that should see it"))?,
            finder: DetectionMethod::parse(&finder)
                .ok_or_else(|| wrong(&format!("`Found by: {finder}` is no way to find it")))?,
            is_in_short_form: find("Short form:").is_some_and(|value| value == "yes"),
        })
    }
}

/// All patches of a workspace, by name.
///
/// # Errors
/// A patch cannot be read or has an invalid header.
pub fn catalogue(workspace: &Path) -> Result<Vec<Mutant>, Error> {
    let directory = workspace.join("sim/mutants");
    let cannot = || Error::from_io_error("list", &directory);
    let mut mutants = Vec::new();
    for entry in std::fs::read_dir(&directory).map_err(cannot())? {
        let path = entry.map_err(cannot())?.path();
        if path.extension().is_none_or(|extension| extension != "patch") {
            continue;
        }
        let name = path.file_stem().map(|stem| stem.to_string_lossy().into_owned());
        let name = name.expect("a path with an extension has a stem");
        let text = std::fs::read_to_string(&path).map_err(Error::from_io_error("read", &path))?;
        mutants.push(Mutant::parse(&name, &text)?);
    }
    mutants.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(mutants)
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "Votes are given twice.\n\nStands for: a project\nthat forgot.\n\
                        Seen by: one-vote-a-term\nFound by: check elections\n\ndiff --git a/x b/x\nFound by: no\n";

    #[test]
    fn a_patch_says_what_it_is_and_how_it_is_found() {
        let mutant = Mutant::parse("twice", TEXT).expect("it says all");
        assert_eq!(mutant.what, "Votes are given twice.");
        assert_eq!(mutant.stands_for, "a project that forgot.");
        assert_eq!(mutant.finder, DetectionMethod::Check("elections".to_owned()));
        assert!(!mutant.is_in_short_form);
    }

    #[test]
    fn a_patch_that_does_not_say_how_it_is_found_is_refused() {
        for text in [&TEXT.replace("Found by", "Found"), &TEXT.replace("check elections", "luck")] {
            let error = Mutant::parse("twice", text).expect_err("it says too little");
            assert!(matches!(error, Error::Header { .. }), "{error}");
        }
    }

    #[test]
    fn every_patch_of_the_workspace_can_be_read() {
        let workspace = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
        let mutants = catalogue(&workspace).expect("all say what they are");
        assert!(mutants.iter().any(|mutant| mutant.is_in_short_form));
        assert!(mutants.iter().all(|mutant| !mutant.what.contains("diff")));
    }
}
