//! The package of `make deb` in virtual machines with Debian 12 and its systemd, with each layout of cgroups. The steps are in
//! `packaging/test`. `make test-deb` runs this: the package takes too long to build for `make test`.

use std::{path::Path, process::Command, time::Duration};

use test_vms::{binary, debian, lab::MODULES, programs::controller::busybox_image, vm::Vm};

const TIMEOUT: Duration = Duration::from_secs(1800);
const SCRIPT: &str = "touch /etc/covey-test-machine && bash /root/test /root/old.deb /root/new.deb";

fn run(command: &mut Command) {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {output:?}");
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

    let root = debian::bookworm().unwrap();
    let vm = MODULES.into_iter().fold(Vm::new(), Vm::module).debian(root).kernel_args(kernel_args);
    let vm = vm.file(old, "/root/old.deb").file(scratch.path().join("new.deb"), "/root/new.deb");
    let output = vm.file(checkout.join(script), "/root/test").script(SCRIPT).run(TIMEOUT).unwrap();
    println!("{}", output.text);
    assert!(output.status == 0 && output.text.contains("== passed"), "{}", output.console);
}

/// Guards against unnoticed growth. In 2.1.0, the package has 19.3 MB and the binary has 62.7 MB.
#[test]
#[ignore = "needs the package: make test-deb"]
fn the_package_has_at_most_20_mb_and_its_binary_at_most_65_mb() {
    let target = Path::new(env!("CARGO_MANIFEST_DIR")).join("../target");
    for (file, limit) in [("debian/covey_amd64.deb", 20_000_000), ("dist/covey-amd64", 65_000_000)] {
        let size = target.join(file).metadata().unwrap().len();
        assert!(size <= limit, "{file} has {size} bytes");
    }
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

/// Installs the packaged units beside the binary under test, so that it needs no package and runs with any build.
#[test]
#[ignore = "needs Debian with systemd: make test-deb"]
fn a_reboot_under_systemd_stops_the_tasks_in_order() {
    let packaging = Path::new(env!("CARGO_MANIFEST_DIR")).join("../packaging");
    let scratch = tempfile::tempdir().unwrap();
    let archive = scratch.path().join("busybox.tar");
    let image = busybox_image().unwrap();
    run(Command::new("tar").arg("-C").arg(image.path()).arg("-cf").arg(&archive).arg("."));

    let mut vm = MODULES.into_iter().fold(Vm::new(), Vm::module).debian(debian::bookworm().unwrap());
    for unit in ["covey.service", "covey-tasks.service"] {
        vm = vm.file(packaging.join(unit), &format!("/etc/systemd/system/{unit}"));
    }
    let output = vm
        .file(binary::covey().unwrap(), "/usr/bin/covey")
        .file(archive, "/root/busybox.tar")
        .file(packaging.join("test-shutdown"), "/root/test")
        .script(SCRIPT)
        .reboots(1)
        .run(TIMEOUT)
        .unwrap();
    println!("{}", output.text);
    assert!(output.status == 0 && output.text.contains("== passed"), "{}", output.console);
}
