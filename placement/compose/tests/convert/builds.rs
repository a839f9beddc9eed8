//! Tests the secrets, the inline Dockerfiles and the names of built images.

use compose::Facts;

use super::{job, one, stack, with};

#[test]
fn a_build_gets_its_secrets_and_inline_dockerfile_but_the_job_does_not() {
    let text = one("build: { dockerfile_inline: FROM a, secrets: [key, { source: set, target: id }] }")
        + "secrets: { key: { file: key }, set: { environment: SET } }";
    let stack = stack(&[("c.yaml", &text), ("key", "hidden")]);
    let build = stack.jobs[0].build.as_ref().unwrap();
    assert_eq!(build.inline.as_deref(), Some("FROM a"));
    assert_eq!((&build.secrets["key"][..], &build.secrets["id"][..]), (&b"hidden"[..], &b"1"[..]));
    assert!(stack.secrets.is_empty() && job(&stack, "shop-a")["task"]["secrets"].is_null());
}

#[test]
fn unsafe_ids_secrets_of_the_cell_and_the_key_builder_are_refused() {
    for (keys, wanted) in [
        ("build: { dockerfile_inline: a, secrets: [{ source: s, target: ../a }] }", "cannot be the id"),
        ("build: { dockerfile_inline: a, secrets: [s] }", "from the cell's secrets"),
        ("build: { dockerfile_inline: a, dockerfile: b }", "cannot be combined"),
        ("x-covey: { builder: true }", "cannot change `builder`"),
    ] {
        let text = one(keys) + "secrets: { s: { external: true } }";
        let error = with(&[("c.yaml", &text)], &Facts::default(), |_| {}).unwrap_err().report;
        assert!(error.contains(wanted), "{error}");
    }
}

#[test]
fn hostile_files_cannot_choose_the_name_of_a_built_image() {
    let text = "services: { a: { image: db, build: . }, b: { image: 'db:latest' }, c: { image: 'db:1' } }";
    let files = [("c.yaml", text), ("./Dockerfile", "")];
    let stack = with(&files, &Facts::default(), |input| input.renames_builds = true).unwrap();
    let image = |name: &str| job(&stack, name)["task"]["image"].clone();
    assert_eq!(["shop-a", "shop-b", "shop-c"].map(image), ["shop-a:latest", "shop-a:latest", "db:1"]);
}

#[test]
fn services_with_the_same_image_and_build_share_the_renamed_image() {
    let text = "services: { b: { image: app, build: . }, a: { image: 'app:latest', build: . }, \
                c: { image: other, build: . }, d: { build: . } }";
    let files = [("c.yaml", text), ("./Dockerfile", "")];
    let stack = with(&files, &Facts::default(), |input| input.renames_builds = true).unwrap();
    let images =
        ["shop-a", "shop-b", "shop-c", "shop-d"].map(|name| job(&stack, name)["task"]["image"].clone());
    assert_eq!(images, ["shop-a:latest", "shop-a:latest", "shop-c:latest", "shop-d:latest"]);
}
