//! Volumes with `x-covey: { copies: 2 }`.

use compose::Facts;

use super::{job, notes, stack, with};

fn file(keys: &str, app: &str, db: &str) -> String {
    format!(
        "name: shop\nservices:\n  app: {{image: 'a:1', {app}}}\n  db: {{image: 'a:1', {db}}}\n\
         volumes:\n  data: {{x-covey: {{{keys}}}}}\n  socket: {{}}\n"
    )
}

const DB: &str = "volumes: ['data:/data', 'socket:/socket']";
const APP: &str = "volumes: ['socket:/socket']";

#[test]
fn only_the_holder_of_shared_volumes_asks_for_the_mirror() {
    for app in [APP, "depends_on: [db], volumes: ['data:/data']"] {
        let converted = stack(&[("c.yaml", &file("copies: 2, size: 1g", app, DB))]);
        let db = &job(&converted, "shop-db")["task"];
        assert_eq!(db["volumes"][0]["copies"], 2);
        assert!(db["volumes_of"].is_null() && !db["volumes"][0]["size"].is_null());
        let app = &job(&converted, "shop-app")["task"];
        assert_eq!(app["volumes_of"], "shop-db");
        assert!(app["volumes"][0]["copies"].is_null());
    }
}

#[test]
fn a_misspelled_extension_gets_a_note() {
    let file = file("copies: 2", "x-Covey: {count: 2}, x-coverage: 1", DB).replace("x-covey", "x-covy");
    let notes = notes(&stack(&[("c.yaml", &file)]));
    assert!(notes.contains("c.yaml:3: `x-Covey`") && notes.contains("c.yaml:6: `x-covy`"), "{notes}");
    assert!(!notes.contains("x-coverage"), "{notes}");
}

#[test]
fn a_volume_that_could_not_be_mirrored_is_refused_with_its_line() {
    for (file, expected) in [
        (file("", APP, DB).replace("x-covey: {}", "copies: 2"), "c.yaml:6: `copies` is not a key"),
        (file("copies: 3", APP, DB), "c.yaml:6: `copies` cannot be `3`"),
        (file("copies: 2, on_node_loss: empty", APP, DB), "c.yaml:6: `copies` cannot be 2"),
        (file("copies: 2", APP, &format!("depends_on: [app], {DB}")), "c.yaml:3: `app` stores"),
        (file("copies: 2", APP, "scale: 2, volumes: ['data:/data']"), "only one replica"),
        (file("copies: 2", "volumes: ['socket:/socket', '/srv:/srv']", DB), "c.yaml:3: /srv ties `app`"),
    ] {
        let error = with(&[("c.yaml", &file)], &Facts::default(), |_| {}).unwrap_err().report;
        assert!(error.contains(expected), "{error}");
    }
}
