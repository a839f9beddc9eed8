//! Machines that go back to a snapshot, and disks that damage data (PROTOCOL mirror-position, mirror-divergence,
//! mirror-verification).

use super::{MirrorCell, NODES, Roles, notes::MIRRORED};

/// Longer than the time between two comparisons of the copies.
const EIGHT_DAYS: i64 = 8 * 24 * 3600;

impl MirrorCell {
    /// Waits until the output of `covey why` contains a text, and returns it.
    fn wait_why(&self, host: &str, text: &str) -> String {
        self.wait(&format!("`why` says `{text}`"), || {
            let why = self.run_script(host, "covey why || true");
            let words = why.split_whitespace().collect::<Vec<_>>().join(" ");
            if words.contains(text) { Ok(words) } else { Err(why) }
        })
    }

    /// Waits until the ledger has recorded the position of the last note.
    fn wait_recorded(&self, roles: &Roles) {
        self.wait("the ledger has the primary's position", || {
            let sector = format!("head -c 512 {} | tail -c 480", self.disk_image(&roles.primary));
            let progress: serde_json::Value =
                serde_json::from_str(&self.run_script(&roles.primary, &sector)).unwrap();
            let recorded = format!(r#""acknowledged":{}"#, progress["reached"]);
            let data = self.dir(&roles.third).join("data");
            let count = self.run_script(
                &roles.third,
                &format!("grep -raF --include=ledger.redb '{recorded}' {} | wc -l", data.display()),
            );
            if count.trim() == "0" { Err(recorded) } else { Ok(()) }
        });
    }
}

#[testing::needs(root, tools)]
#[test]
fn a_reverted_secondary_is_resynced_before_it_takes_over() {
    let cell = MirrorCell::new("revert-secondary");
    let roles = cell.start_notes();
    cell.snapshot(&roles.secondary).unwrap();
    cell.add_note(&roles.primary, "second").unwrap();
    cell.revert(&roles.secondary).unwrap();
    cell.wait_state(&roles.primary, "degraded");
    cell.boot(&roles.secondary, None).unwrap();
    cell.wait_in_sync();

    cell.crash(&roles.primary).unwrap();
    assert_eq!(cell.notes_on(&roles.secondary), "first second");
}

/// The freeze keeps the secondary from taking over, so the reverted primary could start again.
#[testing::needs(root, tools)]
#[ignore = "slow: run by make long"]
#[test]
fn a_reverted_primary_does_not_overwrite_its_secondary() {
    let cell = MirrorCell::new("revert-primary");
    let roles = cell.start_notes();
    cell.command("h1", "cell freeze");
    cell.snapshot(&roles.primary).unwrap();
    cell.add_note(&roles.primary, "second").unwrap();
    cell.revert(&roles.primary).unwrap();
    cell.boot(&roles.primary, None).unwrap();
    cell.wait_mirror(&roles.third, "failed over", |mirror| mirror["primary"] == roles.secondary);
    cell.command(&roles.third, "cell thaw");
    assert_eq!(cell.notes_on(&roles.secondary), "first second");
    cell.wait_in_sync();
    cell.verify();
}

#[testing::needs(root, tools)]
#[ignore = "slow: run by make long"]
#[test]
fn with_only_an_older_copy_the_task_waits_and_the_newer_copy_is_kept_aside() {
    let cell = MirrorCell::new("revert-both");
    let roles = cell.start_notes();
    cell.snapshot(&roles.secondary).unwrap();
    cell.add_note(&roles.primary, "second").unwrap();
    cell.wait_recorded(&roles);
    cell.crash(&roles.secondary).unwrap();
    cell.crash(&roles.primary).unwrap();
    cell.revert(&roles.secondary).unwrap();
    cell.boot(&roles.secondary, None).unwrap();
    cell.wait_why(&roles.third, "covey volume promote");

    cell.command(&roles.third, "volume promote db/0 --accept-loss");
    assert_eq!(cell.notes_on(&roles.secondary), "first");
    cell.boot(&roles.primary, None).unwrap();
    cell.wait_why(&roles.third, "they are in the copy db-old-1/0");
    cell.wait_in_sync();

    let reader =
        std::fs::read_to_string(cell.notes_job(MIRRORED)).unwrap().replace(r#""db""#, r#""db-old-1""#);
    cell.run("h1", &cell.file("reader.toml", &reader));
    assert_eq!(cell.command("h1", "exec db-old-1 -- /busybox cat /data/notes"), "first\nsecond\n");

    let why = cell.run_script("h1", "covey why || true");
    let advice = why.lines().find(|line| line.contains("volume rename")).expect(&why);
    cell.run_script("h1", advice);
    assert_eq!(cell.notes_on(&roles.primary), "first second");
    assert!(!cell.run_script("h1", "covey why || true").contains("lacks some acknowledged writes"));
}

#[testing::needs(root, tools)]
#[ignore = "slow: run by make long"]
#[test]
fn a_reverted_primary_without_a_secondary_waits_for_a_decision() {
    let cell = MirrorCell::new("revert-alone");
    let roles = cell.start_notes();
    cell.snapshot(&roles.primary).unwrap();
    cell.add_note(&roles.primary, "second").unwrap();
    cell.wait_recorded(&roles);
    cell.crash(&roles.secondary).unwrap();
    cell.revert(&roles.primary).unwrap();
    cell.boot(&roles.primary, None).unwrap();
    cell.wait_why(&roles.third, "covey volume promote");

    cell.boot(&roles.secondary, None).unwrap();
    assert_eq!(cell.notes_on(&roles.secondary), "first second");
}

#[testing::needs(root, tools)]
#[ignore = "slow: run by make long"]
#[test]
fn the_weekly_comparison_reports_damage_until_it_is_repaired() {
    let cell = MirrorCell::new("mirror-weekly");
    let roles = cell.start_notes();
    cell.wait_mirror("h1", "compared", |mirror| mirror["verified"].is_string());
    let damage = format!(
        "echo damage | dd of=$(echo {}) bs=1M seek=50 conv=notrunc,fsync",
        cell.disk_image(&roles.secondary)
    );
    cell.run_script(&roles.secondary, &damage);
    NODES.iter().for_each(|node| cell.set_clock(node, EIGHT_DAYS).unwrap());
    assert!(cell.wait_why("h1", "differ in 1").contains("--repair"));

    cell.run_script("h1", "covey volume verify db/0 --repair || true");
    cell.wait_in_sync();
    cell.verify();
}
