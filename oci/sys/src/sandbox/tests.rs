#![allow(clippy::unwrap_used)]

use std::{env, fs, net::UdpSocket, os::unix::net::UnixStream, path::Path, process::Command, thread};

use super::{Calls, Capability, Paths, Sandbox, Status};

/// Asks the kernel directly, so that the tests notice a sandbox that wrongly skips Landlock.
fn has_landlock() -> bool {
    const ASK_VERSION: usize = 1;
    // SAFETY: with this flag, the kernel expects a null pointer.
    unsafe { libc::syscall(libc::SYS_landlock_create_ruleset, 0_usize, 0_usize, ASK_VERSION) >= 2 }
}

/// Runs the calling test again in a process of its own, because nothing can leave a sandbox. `test` gets an empty
/// directory.
fn in_own_process(test: impl FnOnce(&Path)) {
    const DIRECTORY: &str = "COVEY_SANDBOX_TEST_DIRECTORY";
    const PASSED: i32 = 42;
    if let Some(dir) = env::var_os(DIRECTORY) {
        test(Path::new(&dir));
        std::process::exit(PASSED);
    }
    let dir = tempfile::tempdir().unwrap();
    let name = thread::current().name().unwrap().to_owned();
    let mut command = Command::new(env::current_exe().unwrap());
    command.args(["--exact", "--nocapture"]).arg(name).env(DIRECTORY, dir.path());
    let output = command.output().unwrap();
    assert_eq!(output.status.code(), Some(PASSED), "{output:?}");
}

#[test]
fn only_the_listed_calls_are_allowed() {
    in_own_process(|dir| {
        let file = dir.join("file");
        fs::write(&file, "text").unwrap();
        let calls = &[Calls::Threads, Calls::ReadFiles, Calls::Connect];
        Sandbox { calls, ..Sandbox::default() }.enter().unwrap();

        assert_eq!(fs::read_to_string(&file).unwrap(), "text");
        UdpSocket::bind("127.0.0.1:0").unwrap();
        thread::spawn(|| ()).join().unwrap();
        let errors = [
            fs::write(&file, "other").unwrap_err(),
            fs::remove_file(&file).unwrap_err(),
            UnixStream::connect(dir.join("agent.sock")).unwrap_err(),
            Command::new("/bin/true").status().unwrap_err(),
        ];
        assert_eq!(errors.map(|error| error.raw_os_error()), [Some(libc::ENOSYS); 4]);
    });
}

#[test]
fn only_the_listed_paths_are_accessible_if_the_kernel_has_landlock() {
    in_own_process(|dir| {
        for name in ["readable", "writable", "hidden"] {
            fs::create_dir(dir.join(name)).unwrap();
            fs::write(dir.join(name).join("file"), "text").unwrap();
        }
        let has_landlock = has_landlock();
        let readable = dir.join("readable");
        let writable = dir.join("writable");
        let paths = Paths { readable: &[readable.as_path()], writable: &[writable.as_path()] };
        Sandbox { capabilities: &[], calls: &[Calls::WriteFiles], paths: Some(paths) }.enter().unwrap();

        fs::read(readable.join("file")).unwrap();
        fs::write(writable.join("file"), "other").unwrap();
        assert_eq!(fs::write(readable.join("file"), "other").is_err(), has_landlock);
        assert_eq!(fs::read(dir.join("hidden/file")).is_err(), has_landlock);
    });
}

#[test]
fn a_path_may_be_a_link_to_a_single_file_or_be_missing() {
    in_own_process(|dir| {
        let link = dir.join("link");
        fs::write(dir.join("listed"), "text").unwrap();
        fs::write(dir.join("hidden"), "text").unwrap();
        std::os::unix::fs::symlink("listed", &link).unwrap();
        let has_landlock = has_landlock();
        let paths = Paths { readable: &[&link, &dir.join("missing")], writable: &[] };
        Sandbox { capabilities: &[], calls: &[Calls::ReadFiles], paths: Some(paths) }.enter().unwrap();

        fs::read(&link).unwrap();
        assert_eq!(fs::read(dir.join("hidden")).is_err(), has_landlock);
    });
}

#[test]
fn a_supervised_process_can_narrow_its_sandbox() {
    in_own_process(|dir| {
        let calls = &[Calls::Supervise, Calls::WriteFiles, Calls::ReadFiles];
        let capabilities = &[Capability::CAP_CHOWN, Capability::CAP_SYS_NICE];
        Sandbox { capabilities, calls, paths: None }.enter().unwrap();
        let calls = &[Calls::WriteFiles, Calls::ReadFiles];
        let paths = Paths { readable: &[Path::new("/proc")], writable: &[dir] };
        Sandbox { capabilities: &[Capability::CAP_SYS_NICE], calls, paths: Some(paths) }.enter().unwrap();

        assert!(Status::of("thread-self").unwrap().is_confined_to(&[Capability::CAP_SYS_NICE]));
        // The condition that `ReadFiles` puts on opening files must not restrict `WriteFiles`.
        fs::write(dir.join("file"), "text").unwrap();
        fs::create_dir(dir.join("below")).unwrap();
        fs::rename(dir.join("file"), dir.join("below/file")).unwrap();
    });
}

#[test]
fn a_listed_capability_is_kept() {
    in_own_process(|_| {
        let mut expected = caps::read(None, caps::CapSet::Permitted).unwrap();
        expected.retain(|held| *held == Capability::CAP_CHOWN);
        Sandbox { capabilities: &[Capability::CAP_CHOWN], calls: &[Calls::Supervise], paths: None }
            .enter()
            .unwrap();
        assert_eq!(caps::read(None, caps::CapSet::Effective).unwrap(), expected);
    });
}

#[test]
fn after_hiding_other_paths_only_writable_files_can_get_a_new_owner() {
    in_own_process(|dir| {
        for name in ["readable", "readable/writable", "hidden"] {
            fs::create_dir(dir.join(name)).unwrap();
            fs::write(dir.join(name).join("file"), "text").unwrap();
        }
        let link = dir.join("link");
        std::os::unix::fs::symlink("readable/writable", &link).unwrap();
        let hides = super::mounts::is_supported().unwrap();
        let readable = dir.join("readable");
        let missing = dir.join("missing");
        Paths { readable: &[&readable, &missing], writable: &[&link] }.hide_all_others().unwrap();

        let chown = |path: &Path| std::os::unix::fs::chown(path, None, None);
        chown(&link.join("file")).unwrap();
        assert_eq!(fs::read_to_string(readable.join("file")).unwrap(), "text");
        assert_eq!(chown(&readable.join("file")).is_err(), hides);
        assert_eq!(chown(&dir.join("hidden/file")).is_err(), hides);
        assert!(Path::new("/proc/self/fd/1").exists());
        for path in ["/proc/self/exe", "/proc/self/fd/../exe", "/proc/self/root"] {
            assert_eq!(Path::new(path).exists(), !hides, "{path}");
        }
    });
}
