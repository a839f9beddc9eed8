//! Compares what a program observes in Docker and in covey. The probes are in `test-vms/data/inside`.

use test_vms::debian::{PackageSet, with_dependencies};

use crate::scenarios::fixture::Cell;

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/data/inside/run");
const COMPOSE: &str = "usr/libexec/docker/cli-plugins/docker-compose";

#[testing::needs(root, tools)]
#[test]
#[ignore = "slow: run by make long"]
fn a_container_differs_from_dockers_only_as_the_book_says() {
    let programs = [("docker", "--version"), ("dockerd", "--version")];
    let docker = PackageSet::get("docker-1", &programs, &|| with_dependencies("docker.io")).unwrap();
    let compose = PackageSet::of_suite("compose-1", &[(COMPOSE, "version")], "trixie", &["docker-compose"]);
    let compose = compose.unwrap().root.join(COMPOSE);
    let cell = Cell::with_namespaces("inside-docker", 1);
    let status = cell.exec("h1", "bash").unwrap().arg(SCRIPT).arg(docker.root).arg(compose).status().unwrap();
    assert!(status.success(), "the comparison failed; its output is above");
}
