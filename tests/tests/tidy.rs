//! Repository checks beyond the compiler's: links to and in the documentation resolve, and the mutation patches still
//! apply.

use std::path::{Path, PathBuf};

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the workspace").to_owned()
}

fn read(path: &Path) -> String {
    std::fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// The README and the pages under docs/.
fn pages() -> Vec<PathBuf> {
    let mut pages = vec![root().join("README.md")];
    files_below(&root().join("docs"), &["md"], &mut pages);
    pages
}

/// Collects the files with one of these extensions, skipping `target` and `.git`.
fn files_below(folder: &Path, extensions: &[&str], found: &mut Vec<PathBuf>) {
    for entry in std::fs::read_dir(folder).expect("a folder") {
        let path = entry.expect("readable").path();
        let extension = path.extension().and_then(|extension| extension.to_str());
        if path.is_dir() {
            if !path.ends_with("target") && !path.ends_with(".git") {
                files_below(&path, extensions, found);
            }
        } else if extensions.contains(&extension.unwrap_or_default()) {
            found.push(path);
        }
    }
}

/// The anchors that GitHub generates for a page's headings.
fn anchors(page: &str) -> Vec<String> {
    let headings = page.lines().filter(|line| line.starts_with('#'));
    let anchor = |heading: &str| {
        let text = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        text.chars().filter(|c| c.is_alphanumeric() || matches!(c, '-' | '_')).collect()
    };
    headings.map(anchor).collect()
}

/// Panics unless `link`, a path relative to `folder` with an optional anchor, resolves.
fn follow(link: &str, folder: &Path, from: &Path) {
    let (file, heading) = link.split_once('#').unwrap_or((link, ""));
    let target = if file.is_empty() { from.to_owned() } else { folder.join(file) };
    assert!(target.exists(), "{} links to {link}: there is no such file", from.display());
    let is_there = heading.is_empty() || anchors(&read(&target)).iter().any(|it| it == heading);
    assert!(is_there, "{} links to {link}: there is no such heading", from.display());
}

#[test]
fn no_page_links_to_a_file_or_a_heading_that_is_not_there() {
    for page in pages() {
        let text = read(&page);
        for link in text.split("](").skip(1).filter_map(|rest| rest.split(')').next()) {
            if !link.contains("://") {
                follow(link, page.parent().expect("a folder"), &page);
            }
        }
    }
}

/// mdBook silently omits a page that its summary does not list.
#[test]
fn both_tables_of_contents_list_every_page() {
    let (docs, tables) = (root().join("docs"), ["README.md", "SUMMARY.md"]);
    for page in pages().iter().filter(|page| !tables.iter().any(|it| page.ends_with(it))) {
        let link = format!("({})", page.strip_prefix(&docs).expect("a page").display());
        for table in tables {
            assert!(read(&docs.join(table)).contains(&link), "docs/{table} lacks {link}");
        }
    }
}

#[test]
fn no_source_names_a_page_or_a_heading_that_is_not_there() {
    let mut sources = vec![root().join(".ci/run")];
    files_below(&root(), &["rs", "toml", "patch"], &mut sources);
    let is_of_link =
        |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '#' | '.' | '/');
    for source in sources {
        let text = read(&source);
        for rest in text.split("docs/").skip(1) {
            let name = rest.split(|c| !is_of_link(c)).next().unwrap_or_default();
            // Strip a sentence's final full stop from the path. Check only `.md` files, since other folders are called
            // docs too.
            let name = name.trim_end_matches('.');
            if name.split('#').next().is_some_and(|file| file.ends_with(".md")) {
                follow(name, &root().join("docs"), &source);
            }
        }
    }
}

/// Each build applies only a few of the mutation patches, so the others could stop applying unnoticed.
#[test]
fn every_planted_bug_still_finds_its_lines() {
    let mut patches = Vec::new();
    files_below(&root().join("sim/mutants"), &["patch"], &mut patches);
    patches.retain(|patch| {
        let mut git = std::process::Command::new("git");
        git.current_dir(root()).args(["apply", "--check"]).arg(patch);
        !git.status().expect("git is installed").success()
    });
    assert!(patches.is_empty(), "make the same mistakes in today's code: {patches:#?}");
}
