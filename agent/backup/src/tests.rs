//! Tests of backups to a directory. They need root, and the last test also needs the unified cgroup
//! hierarchy.
#![allow(clippy::unwrap_used)]

use std::{
    fs::{self, File},
    os::{
        fd::AsRawFd as _,
        unix::fs::{FileExt as _, MetadataExt as _, symlink},
    },
    path::{Path, PathBuf},
    process::Command,
    sync::Mutex,
    time::Duration,
};

use rustic_core::{
    BackupOptions, ReadSource, ReadSourceEntry, RusticResult,
    repofile::{Metadata, Node, NodeType, SnapshotFile},
};

use super::*;
use crate::{repository::expired, save::Thresholds, scan::Source};

/// Calls a function immediately before and immediately after each pause.
struct At<F>(F);

impl<F: FnMut(Moment) -> Vec<PathBuf>> Writers for At<F> {
    fn cgroups(&mut self, moment: Moment) -> Result<Vec<PathBuf>> {
        Ok(self.0(moment))
    }
}

struct Site {
    dir: tempfile::TempDir,
    repo: Repo,
    owner_id: Option<String>,
    time_offset_ms: i64,
}

/// Thresholds that trust all timestamps. `DIRECT` also sends files straight to the store.
const TRUSTING: Thresholds = Thresholds { min_age: Duration::ZERO, ..save::USUAL };
const DIRECT: Thresholds = Thresholds { min_age: Duration::ZERO, cold_age: Duration::ZERO, few_bytes: 0 };

fn store(dir: &Path) -> Store {
    Store { url: dir.join("store").display().to_string(), password: "pw".into(), ..Store::default() }
}

impl Site {
    fn new() -> Site {
        let dir = tempfile::tempdir().unwrap();
        ["store", "source/data"].iter().for_each(|path| fs::create_dir_all(dir.path().join(path)).unwrap());
        Site {
            repo: Repo::open_or_create(&store(dir.path()), FIRST_REPOSITORY).unwrap(),
            dir,
            owner_id: None,
            time_offset_ms: 0,
        }
    }

    fn path(&self, path: &str) -> PathBuf {
        self.dir.path().join(path)
    }

    /// Runs a script in the volume.
    fn shell(&self, script: &str) -> String {
        let mut shell = Command::new("sh");
        shell.args(["-ec", script]).current_dir(self.path("source/data"));
        let output = shell
            .env("RESTIC_PASSWORD", "pw")
            .env("RESTIC_REPOSITORY", self.path("store/cell"))
            .output()
            .unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    fn try_save(
        &self,
        thresholds: &Thresholds,
        max_pause_ms: u64,
        writers: &mut dyn Writers,
    ) -> Result<Backup> {
        let stage = tempfile::tempdir().unwrap();
        let source = self.path("source");
        let host = "n1".into();
        let origin = "o".into();
        let save = Save {
            release: None,
            time_offset_ms: self.time_offset_ms,
            source,
            stage: stage.path().into(),
            host,
            origin,
            owner_id: self.owner_id.clone(),
            keep: Some(2),
            max_pause_ms,
            left_out: Vec::new(),
            allowance: None,
        };
        let mut outcome = save::save(&self.repo, &save, thresholds, writers)?;
        assert_eq!(outcome.warning, None);
        Ok(outcome.backups.remove(0))
    }

    fn save(&self, thresholds: &Thresholds, mut at: impl FnMut(Moment)) -> Backup {
        let mut writers = At(|moment| {
            at(moment);
            Vec::new()
        });
        self.try_save(thresholds, 60_000, &mut writers).unwrap()
    }

    fn restore(&self, into: &str) -> Result<Backup> {
        fs::create_dir(self.path(into)).unwrap();
        restore::restore(&self.repo, &Restore { backup: None, into: self.path(into) })
    }

    /// Describes everything that a backup preserves of a volume.
    fn state(&self, dir: &str) -> String {
        let list = "find . ! -type c -printf '%p %y %m %U %G %l %T@\\n' | sort; find . -type f -printf '%p %n\\n' -exec cksum {} + | sort";
        self.shell(&format!("cd ../../{dir}/data; {list}; getfattr -Rhd . | sort"))
    }
}

#[testing::needs(root)]
#[test]
#[ignore = "slow: run by make long"]
fn the_backups_of_all_jobs_of_a_tenant_share_one_allowance() {
    let site = Site::new();
    site.shell("head -c 600000 /dev/urandom > file");
    let back_up = |owner: &str, job: &str| {
        let stage = tempfile::tempdir().unwrap();
        let work = Work::Save(Save {
            release: None,
            time_offset_ms: 0,
            owner_id: None,
            source: site.path("source"),
            stage: stage.path().into(),
            host: "n1".into(),
            origin: "o".into(),
            keep: Some(2),
            max_pause_ms: 60_000,
            left_out: Vec::new(),
            allowance: Some(Allowance {
                directory: format!("volumes/{owner}"),
                bytes: 1 << 20,
                stage_bytes: None,
            }),
        });
        let request =
            Request { store: store(site.dir.path()), repository: format!("volumes/{owner}/{job}/0"), work };
        run(&request, &mut At(|_: Moment| Vec::<PathBuf>::new()))
    };
    back_up("ann", "first").unwrap();
    assert_eq!(back_up("ann", "second").unwrap_err().fault, Fault::Limit);
    back_up("bob", "first").unwrap();
}

const FILES: &str = r#"mkdir -p a/b a.b empty; head -c 3000000 /dev/urandom > a/big; echo x > 'a/"odd\name'; : > a/b/none; echo 1 > gone
    echo u > suid; chown 7:8 suid; chmod 4751 suid; ln suid a/same; ln -s /etc/passwd link; mkfifo pipe; mknod null c 1 3
    truncate -s 40M sparse; echo end >> sparse; setfattr -n user.k -v v a/b; chmod 1777 empty; echo > ../.used"#;

#[testing::needs(root, tools)]
#[test]
fn a_new_owner_rotates_out_no_backups_of_the_earlier_one() {
    let mut site = Site::new();
    site.shell("echo 1 > file");
    for id in ["old", "new", "new"] {
        site.owner_id = Some(id.into());
        assert_eq!(site.save(&TRUSTING, |_| {}).owner_id, site.owner_id);
    }
    assert_eq!(site.repo.backups().unwrap().len(), 3);
}

#[testing::needs(root)]
#[test]
fn a_backup_from_the_future_is_not_the_newest_after_the_clock_is_corrected() {
    let mut site = Site::new();
    site.shell("echo 1 > file");
    let mut saved = Vec::new();
    for offset_ms in [400 * 86_400_000, 0, 0] {
        site.time_offset_ms = offset_ms;
        saved.push(site.save(&TRUSTING, |_| {}));
    }
    assert!(saved[0].time_ms > saved[2].time_ms);
    assert_eq!(site.repo.backups().unwrap(), [saved[2].clone(), saved[1].clone()]);
}

#[testing::needs(root, tools)]
#[test]
fn a_backup_has_the_files_of_its_pause_and_restic_reads_it() {
    let site = Site::new();
    site.shell(FILES);
    let changes =
        "echo y | dd of=a/big bs=1 seek=2000000 conv=notrunc; rm -f gone; echo z >> new; mv a.b c; mv c a.b";
    for (round, thresholds) in [&DIRECT, &save::USUAL, &TRUSTING].into_iter().enumerate() {
        let mut state = String::new();
        let mut pauses = 0;
        let backup = site.save(thresholds, |moment| match moment {
            Moment::BeforePause if pauses == 0 => state = (site.shell(changes), site.state("source")).1,
            Moment::BeforePause => state = site.state("source"),
            Moment::AfterPause => pauses += (site.shell("echo later >> new; echo later >> a/big"), 1).1,
        });
        assert_eq!((pauses > 1, &backup.names[..]), (round == 0, &["data".to_owned()][..]));
        assert_eq!(backup.added_bytes > 3_000_000, round == 0, "{backup:?}");
        assert_eq!(site.restore(&format!("r{round}")).unwrap(), backup);
        assert_eq!(site.state(&format!("r{round}")), state);
        if round == 2 {
            site.shell("restic -q --no-cache check --read-data; restic -q --no-cache restore latest --target ../../restic");
            assert_eq!(site.state("restic"), state);
        }
    }
    assert_eq!(site.repo.snapshots().unwrap().len(), 2);
    assert!(!site.path("r2/data/null").exists() && !site.path("r2/.used").exists());
    assert!(fs::metadata(site.path("r2/data/sparse")).unwrap().blocks() < 1000);
}

/// The second write to a page does not change the file's times, unless the page was written to the disk in between.
#[testing::needs(root, tools)]
#[test]
fn writes_to_mapped_pages_are_found() {
    let site = Site::new();
    let file = File::options()
        .read(true)
        .write(true)
        .create_new(true)
        .open(site.path("source/data/mapped"))
        .unwrap();
    file.write_all_at(&[0; 4096], 0).unwrap();
    let access = libc::PROT_READ | libc::PROT_WRITE;
    // SAFETY: a new mapping of a file with that length.
    let page =
        unsafe { libc::mmap(std::ptr::null_mut(), 4096, access, libc::MAP_SHARED, file.as_raw_fd(), 0) }
            .cast::<u8>();
    // SAFETY: the page stays mapped.
    let set = |value: u8| unsafe { page.write_volatile(value) };
    let patient = Thresholds { min_age: Duration::from_millis(50), ..save::USUAL };
    // Within one backup; and between two, after the first has read the file only in its pause.
    for (round, before, at_pause, expected) in [("a", 1, Some(2), 2), ("b", 3, None, 3)] {
        set(before);
        while Source::open(&site.path("source")).unwrap().list().unwrap()[1].age < patient.min_age {
            std::thread::sleep(patient.min_age);
        }
        site.save(&patient, |moment| {
            at_pause.filter(|_| moment == Moment::BeforePause).into_iter().for_each(set)
        });
        site.restore(round).unwrap();
        assert_eq!(fs::read(site.path(round).join("data/mapped")).unwrap()[0], expected);
    }
}

#[testing::needs(root, tools)]
#[test]
fn nothing_outside_of_the_source_is_read_and_endless_holes_are_refused() {
    let site = Site::new();
    site.shell("mkdir d; echo > d/f; echo > g; echo > h");
    let source = Source::open(&site.path("source")).unwrap();
    let entries = source.list().unwrap();
    site.shell("mv d g ../..; ln -s ../../d ../../g .; rm h; mkfifo h");
    for file in entries.iter().filter(|entry| entry.kind == scan::Kind::File) {
        assert!(scan::is_gone(&source.read(file).unwrap_err()), "{file:?}");
    }
    site.shell("truncate -s 1T holes");
    assert!(source.list().unwrap_err().text.contains("holes"));
}

struct Forged(Mutex<Vec<(&'static str, Node)>>);

impl ReadSource for Forged {
    type Open = &'static [u8];
    type Iter = std::vec::IntoIter<RusticResult<ReadSourceEntry<&'static [u8]>>>;

    fn size(&self) -> RusticResult<Option<u64>> {
        Ok(None)
    }

    fn entries(&self) -> Self::Iter {
        let entry = |(path, node): (&str, Node)| {
            Ok(ReadSourceEntry { path: path.into(), node, open: Some(&b"evil"[..]) })
        };
        self.0.lock().unwrap().drain(..).map(entry).collect::<Vec<_>>().into_iter()
    }
}

#[testing::needs(root, tools)]
#[test]
fn a_hostile_backup_writes_nothing_outside() {
    let site = Site::new();
    fs::create_dir(site.path("outside")).unwrap();
    let node = |name: &str, kind| Node::new(name.into(), kind, Metadata::default(), None, None);
    let link = |to: &str| node("x", NodeType::from_link(&site.path(to)));
    let file = |name| node(name, NodeType::File);
    let attacks = [
        vec![("data/f", file("../../outside/f"))],
        vec![("data/f", file(r"..\x2f..\x2foutside\x2ff"))],
        vec![("data/x", link("outside")), ("data/x/f", file("f"))],
        vec![("data/x", link("outside/f")), ("data/x", file("x"))],
        vec![("x", link("outside"))],
        vec![(".used", file(".used"))],
    ];
    for (number, attack) in attacks.into_iter().enumerate() {
        let mut snapshot = SnapshotFile::default();
        snapshot.tags.add(repository::COMPLETE.into());
        let options = BackupOptions::default();
        let paths = [number.to_string().into()];
        site.repo
            .indexed()
            .unwrap()
            .archive(&options, &Forged(Mutex::new(attack)), snapshot, &paths)
            .unwrap();
        assert_eq!(site.restore(&number.to_string()).unwrap_err().fault, Fault::Local, "{number}");
        assert_eq!(fs::read_dir(site.path("outside")).unwrap().count(), 0, "{number}");
    }
}

#[testing::needs(root, tools)]
#[test]
fn a_store_that_refuses_keeps_the_last_backup_and_errors_name_the_cause() {
    let site = Site::new();
    site.shell("echo 1 > f");
    let good = site.save(&save::USUAL, |_| ());
    site.shell("echo 2 > f");
    let mut break_store = At(|_| {
        if fs::rename(site.path("store/cell/data"), site.path("away")).is_ok() {
            symlink("/proc/none", site.path("store/cell/data")).unwrap();
        }
        Vec::new()
    });
    assert_eq!(site.try_save(&save::USUAL, 60_000, &mut break_store).unwrap_err().fault, Fault::Store);
    assert_eq!(site.repo.backups().unwrap(), [good]);
    let fault = |store: Store| {
        let request = Request { store, repository: FIRST_REPOSITORY.into(), work: Work::List };
        run(&request, &mut At(|_| Vec::new())).unwrap_err().fault
    };
    assert_eq!(fault(Store { password: "other".into(), ..store(site.dir.path()) }), Fault::Settings);
    assert_eq!(fault(store(&site.path("source"))), Fault::Store);
}

#[testing::needs(root, tools)]
#[test]
fn the_backups_of_an_empty_volume_do_not_push_out_those_of_the_lost_one() {
    let backups = |origins: &str| -> Vec<Backup> {
        let backup = |(at, origin): (usize, char)| Backup {
            id: at.to_string(),
            origin: origin.into(),
            ..Backup::default()
        };
        origins.chars().enumerate().map(backup).collect()
    };
    assert_eq!(expired(&backups("aaaa"), "0", 2), [2, 3]);
    assert_eq!(expired(&backups("bbbaa"), "0", 1), [1, 2, 4]);
    assert_eq!(expired(&backups("edcba"), "0", 2), [3, 4]);
    // The clock was set back.
    assert_eq!(expired(&backups("aaa"), "2", 1), [1]);
}

/// An empty cgroup.
fn cgroup(name: &str) -> PathBuf {
    let roots = ["/sys/fs/cgroup/unified", "/sys/fs/cgroup"].map(Path::new);
    let root = roots.into_iter().find(|root| root.join("cgroup.controllers").exists()).unwrap();
    let dir = root.join(format!("covey-test-{name}-{}", std::process::id()));
    fs::create_dir(&dir).map(|()| dir).unwrap()
}

#[testing::needs(root, tools)]
#[test]
fn writers_are_thawed_when_the_time_is_over_and_one_that_ran_spoils_the_pause() {
    let first = cgroup("first");
    let second = cgroup("second");
    let is_frozen = || fs::read_to_string(first.join("cgroup.freeze")).unwrap() == "1\n";
    let mut writers = At(|_| vec![first.clone()]);
    let long = Duration::from_secs(60);
    let held = pause::paused(&mut writers, long, |_| Ok(is_frozen())).unwrap();
    assert_eq!((held.result, held.length.is_some(), is_frozen()), (Some(true), true, false));
    let thaw = |_| Ok(fs::write(first.join("cgroup.freeze"), "0").is_ok());
    assert_eq!(pause::paused(&mut writers, long, thaw).unwrap().result, None);
    let mut joined =
        At(|moment| vec![if moment == Moment::BeforePause { first.clone() } else { second.clone() }]);
    assert_eq!(pause::paused(&mut joined, long, |_| Ok(())).unwrap().result, None);
    let hangs = |deadline: Option<std::time::Instant>| {
        assert!(deadline.unwrap() <= std::time::Instant::now() + Duration::from_millis(450));
        while is_frozen() {
            std::thread::sleep(Duration::from_millis(5));
        }
        Ok(())
    };
    let late = pause::paused(&mut writers, Duration::from_millis(500), hangs).err().unwrap();
    assert!(late.text.contains("max_pause"), "{late}");
    assert_eq!(late.fault, Fault::LongPause);
    assert_eq!(pause::check_estimate(&mut writers, long, long).unwrap_err().fault, Fault::LongPause);
    pause::check_estimate(&mut writers, long, long / 2).unwrap();
    // The work alone would fit, so the message must count the time for thawing too.
    let close = pause::check_estimate(&mut writers, Duration::from_millis(400), Duration::from_millis(370));
    assert!(close.unwrap_err().text.ends_with("about 410.0ms, and `max_pause` is 400ms"));
    pause::check_estimate(&mut At(|_| Vec::new()), long, long * 2).unwrap();
    [&first, &second].iter().for_each(|dir| fs::remove_dir(dir).unwrap());
}
