//! Uses `cargo tree` to enforce the dependency rules in ARCHITECTURE.md.

mod cycles;

use std::{env, process::Command};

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
    ("sandbox", &["model", "oci-image", "tokio"]),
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
