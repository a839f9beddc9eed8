//! The image `hello:1`, which every node has without a registry.

use std::{
    env, fs, io,
    path::{Path, PathBuf},
};

use oci_image::{
    binary::{Binary, image_from_binary},
    content::Store,
};

/// The executable that `build.rs` has compiled from `agent/hello`.
const PROGRAM: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/hello"));
/// Selects another executable. Tests and the lab set it to `test-vms/hello`, which misbehaves on request.
const PROGRAM_VARIABLE: &str = "COVEY_HELLO";

/// Creates the image, unless the store already has it with the current program.
pub(super) fn create_image(store: &Store, data_directory: &Path) -> io::Result<()> {
    let exe = match env::var_os(PROGRAM_VARIABLE) {
        Some(path) => path.into(),
        None => write_program(data_directory)?,
    };
    let name = "hello:1".parse().map_err(io::Error::other)?;
    image_from_binary(store, &Binary { exe: &exe, name: "hello", cmd: &[] }, &name)
        .map_err(io::Error::other)?;
    Ok(())
}

fn write_program(directory: &Path) -> io::Result<PathBuf> {
    let path = directory.join("hello");
    // A new modification time would make the store build the image again.
    if !fs::read(&path).is_ok_and(|stored| stored == PROGRAM) {
        fs::write(&path, PROGRAM)?;
    }
    Ok(path)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::{
        io::{BufRead as _, BufReader, Read as _, Write as _},
        net::TcpStream,
        os::unix::fs::PermissionsExt as _,
        process::{Command, Stdio},
    };

    use nix::{
        sys::signal::{Signal, kill},
        unistd::Pid,
    };

    use super::*;

    fn hello(directory: &Path, args: &[&str]) -> Command {
        let path = write_program(directory).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o700)).unwrap();
        let mut command = Command::new(path);
        command.args(args).env_clear().stdout(Stdio::piped());
        command.envs([("COVEY_JOB", "web"), ("COVEY_INDEX", "0"), ("COVEY_NODE", "n1")]);
        command
    }

    fn get(address: &str, path: &str) -> String {
        let mut stream = TcpStream::connect(address).unwrap();
        write!(stream, "GET {path} HTTP/1.1\r\nHost: web\r\n\r\n").unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).unwrap();
        response
    }

    #[test]
    fn hello_serves_its_routes_until_it_is_terminated() {
        let directory = tempfile::tempdir().unwrap();
        let mut server = hello(directory.path(), &["--listen", "localhost:0"]).spawn().unwrap();
        let mut line = String::new();
        BufReader::new(server.stdout.as_mut().unwrap()).read_line(&mut line).unwrap();
        let address = line.split(' ').find_map(|word| word.strip_prefix("listen=")).unwrap();
        let [root, health, metrics, fork] =
            ["/?a=b", "/healthz", "/metrics", "/fork"].map(|path| get(address, path));
        kill(Pid::from_raw(server.id().cast_signed()), Signal::SIGTERM).unwrap();
        assert!(server.wait().unwrap().success());

        assert!(root.ends_with("\r\nhello from web/0 on n1\n"), "{root}");
        assert!(health.starts_with("HTTP/1.1 200"), "{health}");
        assert!(metrics.ends_with("\nhttp_requests_total{code=\"200\"} 1\n"), "{metrics}");
        assert!(fork.starts_with("HTTP/1.1 404"), "{fork}");
    }

    #[test]
    fn hello_can_stand_in_for_a_batch_task() {
        let directory = tempfile::tempdir().unwrap();
        let output = hello(directory.path(), &["--exit-after=1"]).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    }
}
