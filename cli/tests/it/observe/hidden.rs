//! What one command hides from a plain user, no other command shows.

use std::fs;

use crate::{
    access::{User, cell, done, until},
    cell::text,
};

#[testing::needs(root, tools)]
#[ignore = "slow: run by make long"]
#[test]
fn a_user_learns_nothing_of_tokens_or_of_the_files_that_others_send() {
    let dir = tempfile::tempdir().unwrap();
    let (nodes, addresses) = cell(dir.path(), &["hidden"]);
    let [ann, eve] = ["ann", "eve"].map(|name| {
        let token = done(nodes[0].command(&["token", "--role", "user", "--name", name]));
        User::login(dir.path().join(name), &addresses[0], &token)
    });
    // This file is too large for a job, so it is sent as an image.
    fs::write(dir.path().join("payroll"), "x".repeat(400_000)).unwrap();
    let stack = dir.path().join("compose.yaml");
    let service = "{ image: 'hello:1', scale: 0, volumes: ['./payroll:/payroll:ro'] }";
    fs::write(&stack, format!("name: shop\nservices:\n  web: {service}\n")).unwrap();
    done(ann.command(&["run", stack.to_str().unwrap()]));

    let lists: [&[&str]; 3] =
        [&["image", "ls", "--json"], &["events"], &["sql", "select * from events", "--json"]];
    for list in lists {
        until("the owner sees the image", || done(ann.command(list)).contains("payroll"));
        let seen = done(eve.command(list));
        assert!(!seen.contains("payroll") && !seen.contains("token_made"), "{seen}");
    }
    assert!(done(nodes[0].command(&["events"])).contains("token_made"));

    let run = |image: &str| text(&eve.command(&["run", image, "--", "true"]).output().unwrap());
    let refusal = run("ann.user.invalid/files.invalid/shop-web/payroll:latest");
    assert!(refusal.contains("`eve` may not use the images of `ann`"), "{refusal}");
}
