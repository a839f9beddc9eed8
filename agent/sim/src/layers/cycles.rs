//! Checks that the top-level modules of each crate do not import each other in a cycle. The compiler proves that only for
//! crates. An import of something that `lib.rs` re-exports counts as an import of the module that defines it. Tests may
//! import anything.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::Path,
};

/// For each top-level module, the other ones that it imports.
type Graph = BTreeMap<String, BTreeSet<String>>;

/// Returns the paths in a source file, with groups such as `a::{b, c}` expanded.
fn paths_in(source: &str) -> Vec<Vec<String>> {
    let product = source.split("#[cfg(test)]\nmod tests {").next().unwrap();
    let lines = product.lines().filter(|line| !line.trim_start().starts_with("//"));
    let code = lines.collect::<Vec<_>>().join("\n").replace("::{", "«").replace("::", "·");
    let mut paths = Vec::new();
    let mut groups = Vec::new();
    let mut word = String::new();
    for c in code.chars() {
        if c.is_alphanumeric() || c == '_' || c == '·' {
            word.push(c);
        } else if c == '«' {
            groups.push(std::mem::take(&mut word));
        } else {
            if word.contains('·') || !word.is_empty() && !groups.is_empty() {
                let parts = groups.iter().chain([&word]).flat_map(|part| part.split('·'));
                paths.push(parts.map(String::from).collect());
            }
            word.clear();
            if c == '}' {
                groups.pop();
            }
        }
    }
    paths
}

/// `files` maps the path of each module, such as `a/b` or `lib`, to its source.
fn imports(files: &BTreeMap<String, String>) -> Graph {
    let top_of = |module: &str| module.split('/').next().unwrap().to_owned();
    let modules: BTreeSet<String> = files.keys().map(|module| top_of(module)).collect();
    let mut defined_in = BTreeMap::new();
    for mut path in paths_in(&files["lib"]) {
        path.retain(|part| part != "self" && part != "crate");
        if let [module, .., name] = &path[..]
            && modules.contains(module)
        {
            defined_in.insert(name.clone(), module.clone());
        }
    }
    defined_in.extend(modules.into_iter().map(|module| (module.clone(), module)));

    let mut graph = Graph::new();
    for (module, source) in files.iter().filter(|(module, _)| *module != "lib") {
        let depth = module.split('/').count();
        for path in paths_in(source) {
            let climbs = path.iter().take_while(|part| *part == "super").count();
            let name =
                if path[0] == "crate" { path.get(1) } else { path.get(depth).filter(|_| climbs == depth) };
            let target =
                name.and_then(|name| defined_in.get(name)).filter(|target| **target != top_of(module));
            graph.entry(top_of(module)).or_default().extend(target.cloned());
        }
    }
    graph
}

/// Removes modules that import nothing or that nothing imports, until only the cycles remain.
fn cycles(mut graph: Graph) -> Graph {
    loop {
        let before = graph.clone();
        graph.retain(|module, targets| {
            targets.retain(|target| before.contains_key(target));
            !targets.is_empty() && before.values().any(|others| others.contains(module))
        });
        if graph == before {
            return graph;
        }
    }
}

pub(super) fn read_modules(src: &Path, dir: &Path, files: &mut BTreeMap<String, String>) {
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        let name = path.strip_prefix(src).unwrap().to_str().unwrap();
        // A directory with a `main.rs` is a crate of its own.
        if name.contains("tests") || path.join("main.rs").exists() {
            continue;
        }
        if path.is_dir() {
            read_modules(src, &path, files);
        } else if let Some(module) = name.strip_suffix(".rs") {
            files.insert(module.trim_end_matches("/mod").to_owned(), fs::read_to_string(&path).unwrap());
        }
    }
}

#[test]
fn top_level_modules_do_not_import_each_other_in_a_cycle() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let manifest = fs::read_to_string(root.join("Cargo.toml")).unwrap();
    let members = manifest.split("members = [").nth(1).unwrap().split(']').next().unwrap();
    let members: Vec<&str> = members.split('"').skip(1).step_by(2).collect();
    assert!(members.contains(&"agent/server"), "{members:?}");
    for member in members {
        let src = root.join(member).join("src");
        let mut files = BTreeMap::new();
        read_modules(&src, &src, &mut files);
        // A package without a library re-exports nothing.
        files.entry("lib".to_owned()).or_default();
        assert_eq!(cycles(imports(&files)), Graph::new(), "these modules of {member} import each other");
    }
}

#[test]
fn a_cycle_is_found_through_groups_relative_paths_and_re_exports() {
    let with_c = |source: &str| {
        let files = [
            ("lib", "pub use self::a::Thing;"),
            ("a", "use crate::{d::{X, Y}, b::Z};"),
            ("b/inner", "fn f() { super::super::c::g(); }"),
            ("c", source),
            ("d", ""),
        ];
        let files = files.map(|(module, source)| (module.to_owned(), source.to_owned()));
        cycles(imports(&files.into())).into_keys().collect::<Vec<_>>()
    };
    assert_eq!(with_c("use super::Thing;"), ["a", "b", "c"]);
    assert!(with_c("// See crate::a.\n#[cfg(test)]\nmod tests { use crate::a; }").is_empty());
}
