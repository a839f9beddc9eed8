//! The package of `make deb` in virtual machines with Debian 12 and its systemd, with each layout of cgroups. The steps are in
//! `packaging/test`. `make test-deb` runs this: the package takes too long to build for `make test`.
#![allow(clippy::unwrap_used)]

use std::{
    fs::{self, File},
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use test_vms::{debian, lab::MODULES, vm::Vm};

const TIMEOUT: Duration = Duration::from_secs(1800);
const SCRIPT: &str = "touch /etc/covey-test-machine && bash /root/test /root/old.deb /root/new.deb";

fn run(command: &mut Command) {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {output:?}");
}

/// A minimal Debian. Its systemd 252 is older than `DelegateSubgroup=`, and still has cgroup v1.
fn bookworm() -> PathBuf {
    let root = debian::cache().join("bookworm-systemd-1");
    fs::create_dir_all(debian::cache()).unwrap();
    let lock = File::create(root.with_extension("lock")).unwrap();
    lock.lock().unwrap();
    if !root.exists() {
        let part = root.with_extension("part");
        run(Command::new("rm").args(["-rf", "--one-file-system"]).arg(&part));
        let mut debootstrap = Command::new("/usr/sbin/debootstrap");
        run(debootstrap
            .args(["--variant=minbase", "--include=systemd-sysv,nftables", "bookworm"])
            .arg(&part));
        // As on a new machine. In an emulator, reading them would take most of the time.
        run(Command::new("sh")
            .args(["-c", "rm -rf var/lib/apt/lists/* var/cache/apt/archives/*.deb"])
            .current_dir(&part));
        fs::rename(part, &root).unwrap();
    }
    root
}

fn is_installed_upgraded_and_removed(kernel_args: &'static str) {
    passes("packaging/test", kernel_args);
}

fn passes(script: &str, kernel_args: &'static str) {
    let checkout = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let old = checkout.join("target/debian/covey_amd64.deb");
    assert!(old.exists(), "there is no {}: run `make test-deb`", old.display());
    let scratch = tempfile::tempdir().unwrap();
    let newer = "dpkg-deb -R \"$0\" new && sed -i 's/^Version: .*/&+1/' new/DEBIAN/control && dpkg-deb -Znone -b new new.deb";
    run(Command::new("sh").args(["-c", newer]).arg(&old).current_dir(scratch.path()));

    let vm = MODULES.into_iter().fold(Vm::new(), Vm::module).debian(bookworm()).kernel_args(kernel_args);
    let vm = vm.file(old, "/root/old.deb").file(scratch.path().join("new.deb"), "/root/new.deb");
    let output = vm.file(checkout.join(script), "/root/test").script(SCRIPT).run(TIMEOUT).unwrap();
    println!("{}", output.text);
    assert!(output.status == 0 && output.text.contains("== passed"), "{}", output.console);
}

#[test]
#[ignore = "needs the package: make test-deb"]
fn the_package_works_with_cgroup_v2() {
    is_installed_upgraded_and_removed("");
}

#[test]
#[ignore = "needs the package: make test-deb"]
fn the_package_works_with_cgroup_v1_and_v2() {
    is_installed_upgraded_and_removed("systemd.unified_cgroup_hierarchy=0");
}

#[test]
#[ignore = "needs the package: make test-deb"]
fn the_package_works_with_cgroup_v1() {
    is_installed_upgraded_and_removed(
        "systemd.unified_cgroup_hierarchy=0 systemd.legacy_systemd_cgroup_controller=1",
    );
}

#[test]
#[ignore = "needs the package: make test-deb"]
fn the_cell_upgrades_an_agent_of_systemd() {
    passes("packaging/test-upgrade", "");
}
