//! A cheap task for scenarios that need no database. The test appends words to a file in its volume.

use super::{MirrorCell, Roles};

/// The keys that make the volume a small mirrored one.
pub(super) const MIRRORED: &str = ", copies = 2, size = '64MiB'";

impl MirrorCell {
    /// Writes the job file and returns its path. `keys` are further keys of the volume.
    pub(super) fn notes_job(&self, keys: &str) -> String {
        let job = format!(
            r#"name = "db"
[task]
image = "file:///bin/busybox"
command = ["/busybox", "sh", "-c", "trap exit TERM; /busybox sleep 9999 & wait"]
cpu = "1000m"
memory = "32MiB"
settle = "0s"
volumes = [{{ name = "data", path = "/data"{keys} }}]
"#
        );
        self.file("db.toml", &job)
    }

    /// Starts the task on a mirrored volume, and writes the note `first`.
    pub(super) fn start_notes(&self) -> Roles {
        self.run("h1", &self.notes_job(MIRRORED));
        let roles = self.wait_in_sync();
        self.add_note(&roles.primary, "first").unwrap();
        roles
    }

    pub(super) fn in_task(&self, host: &str, script: &str) -> test_vms::Result<String> {
        self.covey(host, &["exec", "db/0", "--", "/busybox", "sh", "-ec", script])
    }

    /// Appends a word to the notes, and flushes it.
    pub(super) fn add_note(&self, host: &str, word: &str) -> test_vms::Result<String> {
        self.in_task(host, &format!("echo {word} >> /data/notes; /busybox sync /data/notes /data"))
    }

    /// Waits until the task runs on `node`, and returns its notes.
    pub(super) fn notes_on(&self, node: &str) -> String {
        self.wait_task_on(node);
        let notes =
            self.wait("the notes can be read", || Ok(self.in_task(node, "/busybox cat /data/notes")?));
        notes.trim().replace('\n', " ")
    }
}
