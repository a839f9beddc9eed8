//! Compiles the program of the image `hello:1`, which the agent embeds. Stable cargo cannot make one crate depend on
//! another crate's binary.

use std::{env, error::Error, path::Path, process::Command};

const SOURCE: &str = "hello/src/main.rs";

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed={SOURCE}");
    let mut rustc = Command::new(env::var("RUSTC")?);
    rustc.args([SOURCE, "--edition=2024", "--crate-name=hello", "--target", &env::var("TARGET")?]);
    rustc.args(env::var("CARGO_ENCODED_RUSTFLAGS")?.split('\x1f').filter(|flag| !flag.is_empty()));
    rustc.args([
        "-Ctarget-feature=+crt-static",
        "-Copt-level=s",
        "-Clto",
        "-Cpanic=abort",
        "-Cstrip=symbols",
    ]);
    if let Ok(linker) = env::var("RUSTC_LINKER") {
        rustc.arg(format!("-Clinker={linker}"));
    }
    let status = rustc.arg("-o").arg(Path::new(&env::var("OUT_DIR")?).join("hello")).status()?;
    if !status.success() {
        return Err(format!("cannot compile {SOURCE}: rustc ended with {status}").into());
    }
    Ok(())
}
