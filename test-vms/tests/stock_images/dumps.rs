//! The recipes of `docs/dumps.md`, with real databases.

use std::{fs, process::Command};

use serde_json::json;
use test_vms::{
    debian,
    programs::servers::{mariadb_image, postgres_image},
};

use crate::stock_images::{
    image::{ImageBuilder, ImageLayout},
    packages::{base, layer, owned_dir},
    running_image::RunningImage,
};

const PAGE: &str = include_str!("../../../docs/dumps.md");

/// A heading of the page, and the shell scripts that test its recipe in the task.
struct Database {
    heading: &'static str,
    image: ImageLayout,
    /// Stores the word `before`. It is repeated until the server has started.
    fill: &'static str,
    /// Replaces that word with `after`.
    change: &'static str,
    read: &'static str,
}

/// MongoDB is not in Debian, so it comes from conda-forge.
fn mongodb_image() -> ImageLayout {
    let root = debian::cache().join("stock/mongodb");
    if !root.join("opt/mongo/bin/mongodump").exists() {
        let mut install = Command::new("micromamba");
        install.args(["create", "--yes", "--quiet", "--always-copy", "--channel", "conda-forge", "--prefix"]);
        install.arg(root.join("opt/mongo")).args(["mongodb", "mongo-tools"]);
        assert!(install.status().expect("install micromamba: https://mamba.readthedocs.io").success());
    }
    let config = json!({"Cmd": ["mongod", "--dbpath", "/tmp", "--wiredTigerCacheSizeGB", "0.25"],
        "Env": ["PATH=/opt/mongo/bin:/usr/bin:/bin"]});
    ImageBuilder::new("mongo:8", config).dir(&base()).dir(&root).finish()
}

fn sqlite_image() -> ImageLayout {
    let app = layer("sqlite3", |root| owned_dir(root, "/data", 0));
    ImageBuilder::new("sqlite:3", json!({"Cmd": ["sleep", "1d"]})).dir(&base()).dir(&app).finish()
}

fn check(Database { heading, image, fill, change, read }: Database) {
    let section = PAGE.split_once(&format!("\n## {heading}\n")).unwrap().1;
    let line = |start: &str| section.lines().find_map(|line| line.strip_prefix(start)).unwrap();
    let task = format!("memory = \"768MiB\"\ngrace = \"0s\"\n[backup]\ndump = {}", line("dump = "));
    let db = RunningImage::run(&image, "db", &task);
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name).display().to_string();
    fs::create_dir(path("store")).unwrap();
    fs::write(path("password"), "correct horse").unwrap();
    db.covey(&["volume", "store", &path("store"), "--password-file", &path("password")]);

    db.wait_until(heading, |db| db.output(&["exec", "db/0", "--", "sh", "-c", fill]).status.success());
    db.covey(&["volume", "backup", "db/0"]);
    db.exec(&["sh", "-c", change]);
    assert!(db.exec(&["sh", "-c", read]).contains("after"), "{heading}");
    let restored = db.shell(line("$ "));
    assert!(restored.status.success(), "{heading}: {restored:?}");
    let rows = db.exec(&["sh", "-c", read]);
    assert!(rows.contains("before") && !rows.contains("after"), "{heading}: {rows}");
}

#[testing::needs(root, tools)]
#[test]
#[ignore = "slow: run by make long"]
fn each_recipe_of_the_book_restores_its_dump() {
    check(Database {
        heading: "SQLite",
        image: sqlite_image(),
        fill: "sqlite3 /data/app.db \"create table t(x text); insert into t values ('before')\"",
        change: "sqlite3 /data/app.db \"update t set x = 'after'\"",
        read: "sqlite3 /data/app.db 'select x from t'",
    });
    check(Database {
        heading: "PostgreSQL",
        image: postgres_image(),
        fill: "createdb -U postgres app && psql -U postgres app -c \"create table t as select 'before'::text x\"",
        change: "psql -U postgres app -c \"update t set x = 'after'\"",
        read: "psql -U postgres app -c 'select x from t'",
    });
    check(Database {
        heading: "MariaDB",
        image: mariadb_image(),
        // The password is empty, as is `MARIADB_ROOT_PASSWORD`.
        fill: "mariadb -e \"create database app; create table app.t as select 'before' x\"",
        change: "mariadb -e \"update app.t set x = 'after'\"",
        read: "mariadb -e 'select x from app.t'",
    });
    check(Database {
        heading: "MongoDB",
        image: mongodb_image(),
        fill: r#"echo '{"x": "before"}' | mongoimport --db=app --collection=t --drop"#,
        change: r#"echo '{"x": "after"}' | mongoimport --db=app --collection=t --drop"#,
        read: "mongoexport --db=app --collection=t",
    });
}
