//! Checks the module layering of each crate, using the `crate::`, `super::` and `use` paths in its sources.
//!
//! An import is attributed to the file that defines the name, even if it goes through a re-export. Unit tests and
//! comments do not count.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// For each module, such as `raft::log`, the modules that it imports. The crate's root is the empty string.
type Graph = BTreeMap<String, BTreeSet<String>>;

const CRATES: [&str; 9] = [
    "engine",
    "engine/queues",
    "client",
    "node",
    "node/server",
    "node/gateway",
    "node/embed",
    "node/posthaste",
    "sim",
];

fn join(module: &str, name: &str) -> String {
    format!("{module}::{name}").trim_matches(':').to_owned()
}

fn parent(module: &str) -> &str {
    module.rsplit_once("::").map_or("", |(parent, _)| parent)
}

fn is_within(module: &str, folder: &str) -> bool {
    module == folder || module.starts_with(&format!("{folder}::"))
}

fn read_modules(folder: &Path, module: &str, sources: &mut BTreeMap<String, String>) {
    for entry in std::fs::read_dir(folder).expect("a folder") {
        let path = entry.expect("readable").path();
        let name = path.file_stem().and_then(|name| name.to_str()).expect("a name");
        if path.is_dir() {
            read_modules(&path, &join(module, name), sources);
        } else if path.extension().is_some_and(|it| it == "rs") && !name.ends_with("tests") {
            let text = std::fs::read_to_string(&path).expect("text");
            let lines = text.lines().take_while(|line| !line.ends_with("mod tests {"));
            let code: Vec<_> = lines.filter(|line| !line.trim().starts_with("//")).collect();
            let name = if matches!(name, "mod" | "lib") { "" } else { name };
            sources.insert(join(module, name), code.join("\n"));
        }
    }
}

/// The paths in a piece of code, with `a::{b, c}` spelled out.
fn paths(code: &str) -> Vec<String> {
    let (mut found, mut prefixes) = (Vec::new(), Vec::<String>::new());
    let ends_path = |c: char| !c.is_alphanumeric() && !matches!(c, '_' | ':');
    for piece in code.split_inclusive(ends_path) {
        let word = piece.trim_end_matches(ends_path);
        let path = join(prefixes.last().map_or("", |it| it), word);
        if piece.ends_with("::{") {
            prefixes.push(path);
        } else if !word.is_empty() && path.contains("::") {
            found.push(path);
        }
        if piece.ends_with('}') {
            prefixes.pop();
        }
    }
    found
}

/// The module that defines `path`, as written in `module`; `module` itself for paths into other crates.
fn resolve(module: &str, path: &str, sources: &BTreeMap<String, String>) -> String {
    let mut at = module.to_owned();
    for name in path.split("::") {
        at = match name {
            "crate" => String::new(),
            "self" => at,
            "super" => parent(&at).to_owned(),
            _ if sources.contains_key(&join(&at, name)) => join(&at, name),
            _ if at == module => break,
            _ => {
                let uses = sources[&at].split(';').filter_map(|it| it.split_once("use "));
                let mut uses = uses.flat_map(|(_, tree)| paths(tree));
                let origin = uses.find(|path| path.ends_with(&format!("::{name}")));
                return origin.map_or(at.clone(), |path| resolve(&at, &path, sources));
            }
        };
    }
    at
}

fn imports(package: &str) -> Graph {
    let mut sources = BTreeMap::new();
    read_modules(&Path::new("..").join(package).join("src"), "", &mut sources);
    let of = |(module, code): (&String, &String)| {
        let is_export = |it: &&str| it.contains("pub use ") || it.contains(") use ");
        let paths = code.split(';').filter(|it| !is_export(it)).flat_map(paths);
        let used = paths.map(|path| resolve(module, &path, &sources));
        (module.clone(), used.filter(|used| used != module).collect())
    };
    sources.iter().map(of).collect()
}

/// The import cycles: the sets of modules that all depend on each other, directly or not.
fn circles(graph: &Graph) -> BTreeSet<Vec<String>> {
    let mut reach = graph.clone();
    for via in graph.keys() {
        let beyond = reach[via].clone();
        reach.values_mut().filter(|it| it.contains(via)).for_each(|it| it.extend(beyond.clone()));
    }
    let circle = |(module, reached): (&String, &BTreeSet<String>)| -> Vec<String> {
        reached.iter().filter(|other| reach[*other].contains(module)).cloned().collect()
    };
    reach.iter().map(circle).filter(|circle| circle.len() > 1).collect()
}

/// The imports among the files and folders directly inside `folder`.
fn among_children(graph: &Graph, folder: &str) -> Graph {
    let children: Vec<_> =
        graph.keys().filter(|it| !it.is_empty() && parent(it) == folder).collect();
    let child_of = |module: &String| children.iter().copied().find(|it| is_within(module, it));
    let of = |child: &&String| {
        let used = graph.iter().filter(|(it, _)| is_within(it, child)).flat_map(|(_, used)| used);
        ((*child).clone(), used.filter_map(child_of).cloned().collect())
    };
    children.iter().map(of).collect()
}

#[test]
fn raft_knows_neither_store_nor_api_nor_wire() {
    let used = &among_children(&imports("engine"), "")["raft"];
    assert!(used.contains("ids"), "no imports were read: {used:?}");
    assert!(["storage", "api", "wire"].iter().all(|above| !used.contains(*above)), "{used:?}");
}

#[test]
fn no_folder_is_in_a_circle_with_its_neighbours() {
    let mut found = Vec::new();
    for package in CRATES {
        let graph = imports(package);
        let folders: BTreeSet<&str> = graph.keys().map(|module| parent(module)).collect();
        let all = folders.iter().flat_map(|folder| circles(&among_children(&graph, folder)));
        let has_folder = |circle: &Vec<String>| circle.iter().any(|it| folders.contains(&**it));
        found.extend(all.filter(has_folder).map(|circle| format!("{package}: {circle:?}")));
    }
    assert!(found.is_empty(), "{}", found.join("\n"));
}

#[test]
fn the_queues_have_no_circle_and_import_only_lower_layers() {
    let graph = imports("engine/queues");
    let found = circles(&graph);
    assert!(found.is_empty(), "{found:?}");
    let layers =
        ["sequence_id", "legacy", "protocol", "store", "state", "verbs", "snapshot", "machine"];
    let height = |module: &String| layers.iter().position(|it| it == module).unwrap_or(usize::MAX);
    let among_layers = among_children(&graph, "");
    assert!(among_layers["verbs"].contains("state"), "no imports were read");
    for (layer, used) in &among_layers {
        assert!(used.iter().all(|used| height(used) <= height(layer)), "{layer} imports {used:?}");
    }
}

#[test]
fn no_circle_in_raft_or_the_store_has_more_than_two_files() {
    let mut found = circles(&imports("engine"));
    let is_core = |module: &String| is_within(module, "raft") || is_within(module, "storage");
    found.retain(|circle| circle.len() > 2 && circle.iter().any(is_core));
    assert!(found.is_empty(), "{found:?}");
}

#[test]
fn each_layer_of_the_server_imports_only_lower_ones() {
    let graph = among_children(&imports("node/server"), "");
    assert!(graph["driver"].contains("net"), "no imports were read");
    let layers = ["security", "disk", "net", "driver", "bootstrap"];
    let height = |module: &str| layers.iter().position(|it| *it == module);
    for layer in layers {
        assert!(
            graph[layer].iter().all(|it| height(it) <= height(layer)),
            "{layer} imports {:?}",
            graph[layer]
        );
    }
}
