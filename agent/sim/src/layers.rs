//! Uses `cargo tree` to enforce the dependency rules in ARCHITECTURE.md.

use std::{env, process::Command};

/// Each crate, with the crates that it must not depend on, even transitively.
const FORBIDDEN: [(&str, &[&str]); 12] = [
    ("placement", &["wire", "tokio", "nix", "libc", "tracing"]),
    ("wire", &["gossip", "tokio", "nix", "ring", "tracing"]),
    ("estimate", &["agent-core", "gossip", "tokio", "nix", "oci", "tracing"]),
    ("agent-core", &["gossip", "host", "ledger", "tokio", "nix", "oci", "tracing"]),
    ("ledger", &["agent-core", "gossip", "oci"]),
    ("query", &["gossip", "history", "oci", "tokio"]),
    ("names", &["placement", "wire", "gossip", "oci", "tokio", "tracing"]),
    ("oci", &["placement", "wire", "gossip", "tokio"]),
    ("web", &["gossip", "oci", "agent-core", "ledger"]),
    ("render", &["wire", "gossip", "oci", "agent", "tokio"]),
    ("compose", &["placement", "wire", "tokio", "nix"]),
    // Only the CLI may contain the Starlark interpreter.
    ("agent", &["render", "starlark"]),
];

#[test]
fn crates_depend_on_lower_layers_only() {
    let cargo = env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    for (package, forbidden) in FORBIDDEN {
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
