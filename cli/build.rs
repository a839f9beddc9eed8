//! Links the program: statically, and with the entry point of the crate `waiter`, which explains why.

use std::{env::var, error::Error, fs, path::PathBuf, process::Command};

/// The shared libraries that rustc and the crates ask for, each with the archives that replace it.
const ARCHIVES: [(&str, &[&str]); 8] = [
    ("c", &["libc.a", "libgcc_eh.a", "libgcc.a"]),
    ("gcc_s", &["libgcc_eh.a", "libgcc.a"]),
    ("dl", &["libdl.a"]),
    ("m", &["libm.a"]),
    ("pthread", &["libpthread.a"]),
    ("rt", &["librt.a"]),
    ("util", &["libutil.a"]),
    ("seccomp", &["libseccomp.a"]),
];

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed=build.rs");
    // With another relocation model, the waiter calls its own functions through a table that only the C library fills in. It then
    // starts from `main`, as on other architectures.
    let has_direct_calls = var("CARGO_ENCODED_RUSTFLAGS")?.contains("relocation-model=pie");
    if var("CARGO_CFG_TARGET_ARCH")? == "x86_64" && has_direct_calls {
        link("-Wl,-e,covey_entry");
    }
    // Relocations in the short format: 2 MB less to read at each start. Only glibc 2.36 and later applies them.
    if glibc_minor_version() >= Some(36) {
        link("-Wl,-z,pack-relative-relocs");
    }
    if !var("CARGO_CFG_TARGET_FEATURE")?.split(',').any(|feature| feature == "crt-static") {
        link_statically()?;
    }
    Ok(())
}

fn link(argument: &str) {
    println!("cargo::rustc-link-arg-bins={argument}");
}

fn glibc_minor_version() -> Option<u32> {
    let output = Command::new("getconf").arg("GNU_LIBC_VERSION").output().ok()?.stdout;
    String::from_utf8(output).ok()?.trim().split('.').nth(1)?.parse().ok()
}

/// Containers run covey as their init and as the follower of a branch, and they lack this machine's libraries.
///
/// `.cargo/config.toml` asks for a static program, but `cargo install --git` does not read that file, and a build script
/// cannot pass `crt-static` to rustc. So the linker gets a directory in which each shared library is a linker script that
/// names the archives.
fn link_statically() -> Result<(), Box<dyn Error>> {
    let directory = PathBuf::from(var("OUT_DIR")?);
    for (library, archives) in ARCHIVES {
        let paths: Vec<String> = archives.iter().map(|name| find_archive(name)).collect::<Result<_, _>>()?;
        fs::write(directory.join(format!("lib{library}.so")), format!("GROUP({})", paths.join(" ")))?;
    }
    link(&format!("-L{}", directory.display()));
    link("-static-pie");
    Ok(())
}

/// Returns the quoted path of a static library.
fn find_archive(name: &str) -> Result<String, Box<dyn Error>> {
    let compiler = var("RUSTC_LINKER").unwrap_or_else(|_| "cc".to_owned());
    let output = Command::new(compiler).arg(format!("-print-file-name={name}")).output()?;
    let path = String::from_utf8(output.stdout)?.trim().to_owned();
    if !path.starts_with('/') {
        let fix = "on Debian and Ubuntu, install the packages gcc, libc6-dev and libseccomp-dev";
        return Err(format!("cannot link covey statically, because {name} is missing; {fix}").into());
    }
    Ok(format!("\"{path}\""))
}
