//! Edits of a job whose data is in a volume that only its image declares.

use ledger::Command;
use model::job::Job;
use placement::image_volumes::SubmittedJob;
use serde_json::{Value, json};

use crate::{
    volume_affinity::{as_compose, record},
    world::{World, document, job, three},
};

/// A stack whose service `db` has data in `/data`, among the volumes of `holder`.
fn with_data(holder: &str, volume: &str) -> World {
    let mut world = three();
    let volumes = json!([{"name": volume, "path": "/data"}]);
    world.submit("me", "db", json!({"stack": "shop", "task.volumes": volumes, "task.volumes_of": holder}));
    as_compose(&mut world, "db");
    record(&mut world, holder, 2, &[volume, "dump"], Some("shop"));
    world
}

/// Returns the volume at `/data` followed by the notes.
fn submit(
    world: &World,
    name: &str,
    mut keys: Value,
    declared: &[&str],
) -> Result<String, model::error::Refusal> {
    keys["stack"] = json!("shop");
    let mut document = document(name, keys);
    let parsed = Job::from_submission(&document).unwrap();
    let together = [name.to_owned()].into();
    let submitted =
        SubmittedJob { ledger: &world.ledger, key: &job("me", name), job: &parsed, together: &together };
    let declared = [("hello:1".to_owned(), declared.iter().map(ToString::to_string).collect())].into();
    let notes = submitted.add_volumes(&mut document, declared)?;
    let mut mounts = document["task"]["volumes"].as_array().into_iter().flatten();
    let volume = mounts.find(|mount| mount["path"] == "/data").and_then(|mount| mount["name"].as_str());
    Ok(volume.unwrap_or_default().to_owned() + &notes.concat())
}

#[test]
fn the_volume_stays_mounted_when_a_new_image_does_not_declare_it() {
    assert_eq!(submit(&with_data("db", "image-data"), "db", json!({}), &[]).unwrap(), "image-data");
    assert_eq!(submit(&with_data("db", "own"), "db", json!({}), &[]).unwrap(), "");
}

#[test]
fn a_service_cannot_leave_its_data_behind_by_starting_or_ceasing_to_share() {
    let starts = submit(&with_data("db", "image-data"), "db", json!({"task.volumes_of": "app"}), &["/data"]);
    assert!(starts.unwrap_err().hint.unwrap().contains("db/0/image-data"));
    let ceases = submit(&with_data("app", "image-db-data"), "db", json!({}), &["/data"]);
    assert!(ceases.unwrap_err().hint.unwrap().contains("app/0/image-db-data"));
}

#[test]
fn a_renamed_service_gets_its_data_or_is_rejected() {
    let mut world = with_data("db", "image-data");
    let with_dump = json!({"task.volumes": [{"name": "dump", "path": "/dump", "of_stack": true}]});
    assert_eq!(submit(&world, "pg", with_dump, &["/data"]).unwrap(), "image-data");
    assert!(
        submit(&world, "pg", json!({}), &["/data"])
            .unwrap_err()
            .hint
            .unwrap()
            .contains("volume rename db/0 pg/0")
    );
    assert_eq!(submit(&world, "other", json!({"task.image": "other:1"}), &[]).unwrap(), "");
    world.entry(Command::Prune { job: job("me", "db") });
    let note = submit(&world, "pg", json!({}), &["/data"]).unwrap();
    assert!(note.contains("pg starts without the data that db has in /data"), "{note}");

    let mut world = with_data("app", "image-db-data");
    let guest = json!({"task.volumes_of": "app"});
    assert!(
        submit(&world, "pg", guest.clone(), &["/data"]).unwrap_err().hint.unwrap().ends_with("covey stop db")
    );
    world.entry(Command::Stop { job: job("me", "db"), index: None });
    assert_eq!(submit(&world, "pg", guest, &["/data"]).unwrap(), "image-db-data");
}

#[test]
fn another_mount_at_the_path_is_rejected_or_reported() {
    let world = with_data("db", "image-data");
    let with = |mount: Value| submit(&world, "db", json!({"task.volumes": [mount]}), &["/data"]);
    assert!(
        with(json!({"name": "new", "path": "/data"})).unwrap_err().hint.unwrap().contains("`image-data`")
    );
    assert!(with(json!({"host": "/srv", "path": "/data"})).unwrap().contains("unused volume `image-data`"));
}

#[test]
fn a_renamed_volume_is_reported_unless_it_has_data() {
    let world = with_data("db", "own");
    let with = |name: &str| {
        submit(&world, "db", json!({"task.volumes": [{"name": name, "path": "/data"}]}), &[]).unwrap()
    };
    assert!(with("new").contains("empty volume `new` at /data; its data stays in the volume `own`"));
    assert_eq!(with("own"), "own");
    assert_eq!(with("dump"), "dump");
}
