//! The test server `hello` without the rest of covey. `make test` puts this small program into the image `hello:1`.

// The module's own modules are found relative to this directory.
#[path = "../src"]
mod source {
    pub(crate) mod hello;
}

fn main() -> std::process::ExitCode {
    source::hello::main()
}
