//! Asks cargo about the crates, to enforce the dependency rules in ARCHITECTURE.md.

mod cycles;

use std::{collections::BTreeMap, env, path::Path, process::Command};

use serde_json::Value;

/// Each crate, with the crates that it must not depend on, even transitively.
const FORBIDDEN: &[(&str, &[&str])] = &[
    ("model", &["ledger", "tokio", "nix", "libc", "tracing"]),
    ("mirror-core", &["ledger", "tokio", "nix", "libc", "tracing"]),
    ("placement", &["api", "tokio", "nix", "libc", "tracing"]),
    ("api", &["wire", "tokio", "nix", "ring", "tracing"]),
    ("wire", &["gossip", "tokio", "nix", "ring", "tracing"]),
    ("estimate", &["agent-core", "gossip", "tokio", "nix", "oci-image", "tracing"]),
    ("agent-core", &["gossip", "host", "raft", "tokio", "nix", "oci-image", "tracing"]),
    ("raft", &["agent-core", "gossip", "oci-image"]),
    ("query", &["gossip", "history", "oci-image", "tokio"]),
    ("names", &["model", "oci-image", "tokio", "tracing"]),
    ("mesh", &["model", "gossip", "oci-network"]),
    ("mirror", &["ledger", "gossip", "tokio"]),
    ("oci-image", &["oci-network", "libcontainer"]),
    ("oci-network", &["oci-image", "libcontainer"]),
    ("sys", &["model", "oci-image", "tokio"]),
    ("oci", &["model", "tokio"]),
    ("web", &["gossip", "oci-image", "agent-core", "raft"]),
    ("render", &["ledger", "oci-image", "tokio"]),
    ("compose", &["model", "tokio", "nix"]),
    ("jobtext", &["tokio", "nix", "oci-image"]),
    ("agent-node", &["web", "backup"]),
    ("artifacts", &["agent-core", "gossip", "tokio", "nix"]),
    // The client contains neither the agent nor the container runtime. Each `agent-*` crate depends on `agent-core`.
    (
        "covey-client",
        &[
            "agent",
            "agent-core",
            "backup",
            "history",
            "host",
            "raft",
            "mesh",
            "mirror",
            "names",
            "oci",
            "oci-network",
            "waiter",
            "libcontainer",
            "openraft",
            "rustic_core",
            "rusqlite",
            "zstd",
        ],
    ),
    // The lab runs the binary. Its simulations link only pure crates.
    ("test-vms", &["covey-client", "agent", "gossip", "tokio"]),
    // Only the CLI may contain the Starlark interpreter.
    ("agent", &["render", "starlark"]),
];

#[test]
fn crates_depend_on_lower_layers_only() {
    let cargo = env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    for &(package, forbidden) in FORBIDDEN {
        let tree = Command::new(&cargo)
            .args([
                "tree",
                "--locked",
                "--offline",
                "--edges",
                "normal",
                "--prefix",
                "none",
                "--format",
                "{p}",
            ])
            .args(["--package", package])
            .current_dir(env!("CARGO_MANIFEST_DIR"))
            .output()
            .unwrap();
        assert!(tree.status.success(), "{}", String::from_utf8_lossy(&tree.stderr));
        let text = String::from_utf8(tree.stdout).unwrap();
        let names: Vec<&str> = text.lines().filter_map(|line| line.split(' ').next()).collect();
        assert!(names.contains(&package), "{text}");
        for name in forbidden {
            assert!(!names.contains(name), "{package} depends on {name}: see ARCHITECTURE.md");
        }
    }
}

/// The top-level folders. A crate may use the crates of its own folder, and those of the folders before it.
const LAYERS: [&str; 6] = ["placement", "oci", "gossip", "agent", "cli", "test-vms"];

/// The crates of the workspace, as `cargo metadata` describes them.
fn workspace() -> Vec<Value> {
    let cargo = env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let mut metadata = Command::new(cargo);
    metadata.args(["metadata", "--no-deps", "--offline", "--format-version", "1"]);
    let output = metadata.current_dir(env!("CARGO_MANIFEST_DIR")).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let metadata: Value = serde_json::from_slice(&output.stdout).unwrap();
    metadata["packages"].as_array().unwrap().clone()
}

fn layer_of(path: &Value) -> usize {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).unwrap();
    let path = Path::new(path.as_str().unwrap()).strip_prefix(root).unwrap();
    LAYERS.iter().position(|folder| path.starts_with(folder)).unwrap()
}

#[test]
fn the_top_level_folders_are_layers() {
    for package in workspace() {
        let dependencies = package["dependencies"].as_array().unwrap();
        for used in dependencies.iter().filter(|used| used["path"].is_string() && used["kind"] != "dev") {
            assert!(
                layer_of(&used["path"]) <= layer_of(&package["manifest_path"]),
                "{} uses {}, which is in a higher layer: see ARCHITECTURE.md",
                package["name"],
                used["name"]
            );
        }
    }
}

#[test]
fn each_crate_without_unsafe_code_forbids_it() {
    for package in workspace() {
        let src = Path::new(package["manifest_path"].as_str().unwrap()).with_file_name("src");
        let mut files = BTreeMap::new();
        cycles::read_modules(&src, &src, &mut files);
        let has = |text: &str| files.values().any(|source| source.contains(text));
        assert!(
            has("unsafe ") || has("#![forbid(unsafe_code)]"),
            "{} has no unsafe code, so it should forbid that",
            package["name"]
        );
    }
}
