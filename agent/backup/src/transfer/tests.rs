//! Transfers between two directories. They need root to set owners.
#![allow(clippy::unwrap_used)]

use std::{
    os::{
        fd::AsRawFd as _,
        unix::fs::{FileExt as _, MetadataExt as _, PermissionsExt as _, symlink},
    },
    process::Command,
    time::Duration,
};

use super::{
    record::{Metadata, Record},
    *,
};

const BLOCK: u64 = 8 << 10;

struct Pair {
    dir: tempfile::TempDir,
    sender: Sender,
    receiver: Receiver,
}

impl Pair {
    /// Creates a pair whose sender trusts the timestamps of files that are at least `min_age` old.
    fn new(min_age: Duration) -> Pair {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir_all(dir.path().join("source/data")).unwrap();
        fs::create_dir(dir.path().join("target")).unwrap();
        let sender = Sender::open(&dir.path().join("source"), min_age).unwrap();
        let receiver = Receiver::create(&dir.path().join("target")).unwrap();
        Pair { dir, sender, receiver }
    }

    fn source(&self, path: &str) -> PathBuf {
        self.dir.path().join("source/data").join(path)
    }

    fn copy(&self, path: &str) -> PathBuf {
        self.dir.path().join("target/new/data").join(path)
    }

    /// Returns how much content the pass has sent.
    fn pass(&mut self, pass: Pass) -> u64 {
        let mut stream = Vec::new();
        self.sender.pass(pass, &mut stream).unwrap();
        self.receiver.pass(&mut stream.as_slice()).unwrap().unwrap().sent_bytes
    }

    #[track_caller]
    fn assert_equal(&self) {
        let script = r"find . \( -type d -printf '%p %m %U:%G %T@\n' \) -o -printf '%p %y %m %U:%G %T@ %s %n %l\n' | sort
            find . -type f -exec md5sum {} + | sort";
        assert_eq!(shell(&self.copy(""), script), shell(&self.source(""), script));
    }
}

fn shell(dir: &Path, script: &str) -> String {
    let output = Command::new("sh").args(["-ec", script]).current_dir(dir).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

#[testing::needs(root)]
#[test]
fn each_pass_makes_the_copy_equal_whatever_has_changed() {
    let mut pair = Pair::new(Duration::from_secs(2));
    let changes = [
        r"mkdir -p a/b empty; seq 9999 > a/b/one; seq 5000 > two; ln two a/same; ln -s /etc out; mkfifo pipe
          echo x > $(printf 'not\377utf8'); chown 7:8 two; chmod 4750 two; chown -h 9 out; touch -d 2001-01-01 a/b/one a
          truncate -s 20M sparse; echo end >> sparse",
        "mv a moved; mv two a; ln moved/b/one third; echo more >> third; rm out; mkdir out; echo in > out/file",
        "mv a swap; mv third a; mv swap third; truncate -s 9000 a; rm -r out empty; ln -s /tmp out; chmod 600 pipe",
        "truncate -s 30000 a; fallocate -p -o 0 -l 16384 third; rm -r moved; echo file > moved",
    ];
    for change in changes {
        shell(&pair.source(""), change);
        pair.pass(Pass::Live);
        pair.assert_equal();
    }
    assert_eq!(pair.pass(Pass::Last), 0);
    pair.assert_equal();
    assert!(pair.copy("sparse").metadata().unwrap().blocks() < 100, "the hole was filled");
}

#[testing::needs(root)]
#[test]
fn extended_attributes_are_set_changed_and_removed() {
    let mut pair = Pair::new(Duration::ZERO);
    fs::write(pair.source("file"), "").unwrap();
    for name in ["user.changed", "user.removed", "trusted.kept"] {
        xattr::set(pair.source("file"), name, b"old").unwrap();
    }
    pair.pass(Pass::Live);
    xattr::set(pair.source("file"), "user.changed", b"new").unwrap();
    xattr::remove(pair.source("file"), "user.removed").unwrap();
    pair.pass(Pass::Last);
    let value = |name| xattr::get(pair.copy("file"), name).unwrap();
    assert_eq!(value("user.changed").unwrap(), b"new");
    assert_eq!(value("trusted.kept").unwrap(), b"old");
    assert_eq!(value("user.removed"), None);
}

#[testing::needs(root)]
#[test]
fn the_last_pass_sends_only_changed_blocks_also_of_a_renamed_file() {
    let mut pair = Pair::new(Duration::from_secs(2));
    fs::write(pair.source("old"), vec![1; 300 * BLOCK as usize]).unwrap();
    assert_eq!(pair.pass(Pass::Live), 300 * BLOCK);
    fs::rename(pair.source("old"), pair.source("new")).unwrap();
    let file = File::options().write(true).open(pair.source("new")).unwrap();
    for block in [0, 127, 128, 299] {
        file.write_all_at(b"x", block * BLOCK + 5).unwrap();
    }
    assert_eq!(pair.pass(Pass::Last), 4 * BLOCK);
    pair.assert_equal();
}

/// A write to a mapped page that is already dirty changes no time of the file, just like a write in the same tick of the clock.
#[testing::needs(root)]
#[test]
fn a_write_that_keeps_the_times_of_a_file_is_not_missed() {
    for min_age in [Duration::ZERO, Duration::from_secs(3600)] {
        let mut pair = Pair::new(min_age);
        fs::write(pair.source("mapped"), [0; 4096]).unwrap();
        let file = File::options().read(true).write(true).open(pair.source("mapped")).unwrap();
        // SAFETY: the mapping is new, and the file is as long as the mapping.
        let page = unsafe {
            libc::mmap(std::ptr::null_mut(), 4096, libc::PROT_WRITE, libc::MAP_SHARED, file.as_raw_fd(), 0)
        };
        assert_ne!(page, libc::MAP_FAILED);
        // SAFETY: the page stays mapped until the test's process ends.
        let write = |byte: u8| unsafe { page.cast::<u8>().write_volatile(byte) };
        write(1);
        // Without a minimum age, the file system's clock must have ticked before the next write.
        let changed = |path: &Path| path.metadata().unwrap().modified().unwrap();
        let clock = pair.dir.path().join("clock");
        while fs::write(&clock, "x").is_ok() && changed(&clock) <= changed(&pair.source("mapped")) {}
        pair.pass(Pass::Live);
        write(2);
        pair.pass(Pass::Last);
        assert_eq!(fs::read(pair.copy("mapped")).unwrap()[0], 2);
    }
}

#[testing::needs(root)]
#[test]
fn no_record_changes_anything_outside_of_the_volumes() {
    let mut pair = Pair::new(Duration::ZERO);
    let outside = pair.dir.path().join("outside");
    fs::create_dir(&outside).unwrap();
    fs::write(outside.join("file"), "safe").unwrap();
    fs::set_permissions(outside.join("file"), fs::Permissions::from_mode(0o600)).unwrap();
    symlink(&outside, pair.source("dir")).unwrap();
    symlink(outside.join("file"), pair.source("file")).unwrap();
    assert_eq!(pair.pass(Pass::Live), 0, "the sender has followed a link");

    let metadata = || Metadata { mode: 0o777, uid: 7, gid: 7, mtime: (0, 0), attributes: Vec::new() };
    let mut apply = |record: Record| {
        let mut stream = Vec::new();
        record.write(&mut stream).unwrap();
        pair.receiver.pass(&mut stream.as_slice())
    };
    for record in [
        Record::CreateFile { path: "data/dir/new".into() },
        Record::CreateFile { path: "data/../../../outside/new".into() },
        Record::CreateFile { path: outside.join("new").into() },
        Record::CreateDirectory { path: ".used".into() },
        Record::CreateSymlink { path: "volume".into(), target: "/".into() },
        Record::CreateHardLink { path: "data/stolen".into(), existing: "data/dir/file".into() },
        Record::Open { path: "data/file".into(), size: 0 },
        Record::Open { path: "data/dir/file".into(), size: 0 },
        Record::Remove { path: "data/dir/file".into() },
        Record::Park { path: "data/dir/file".into(), slot: 0 },
        Record::SetMetadata { path: "data/dir/file".into(), metadata: metadata() },
    ] {
        let shown = format!("{record:?}");
        assert!(apply(record).is_err(), "{shown}");
    }
    apply(Record::SetMetadata { path: "data/file".into(), metadata: metadata() }).unwrap();
    assert_eq!(shell(&outside, "stat -c '%n %a %u %h' *; cat file"), "file 600 0 1\nsafe");
}
