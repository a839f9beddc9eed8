//! Creates a crash-consistent backup.
//!
//! 1. Files that are unchanged since the last backup are skipped. If there is a lot of other cold data, it is
//!    uploaded directly.
//! 2. All remaining files are copied or cloned to the local disk while the writers run. If that shows that the next
//!    step would take too long, the backup fails.
//! 3. The writers are frozen, and the copies are compared with the files and patched, or cloned again.
//! 4. The writers resume, and the copies are uploaded to the store.

use std::{
    collections::HashMap,
    fs::File,
    io::{self, Read, Take},
    path::{Path, PathBuf},
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, Instant},
};

use rustic_core::{
    BackupOptions, ErrorKind, ReadSource, ReadSourceEntry, ReadSourceOpen, RusticError, RusticResult,
    jiff::{SignedDuration, Timestamp, tz::TimeZone},
    repofile::{Metadata, SnapshotFile, SnapshotSummary},
};
use sys::pace;

use crate::{
    Error, Fault, Outcome, Result, Save, Writers,
    estimate::Pass,
    nodes,
    pause::{check_estimate, paused, usable},
    repository::{
        COMPLETE, INCOMPLETE, Indexed, ORDER, ORIGIN, OWNER, PAUSE, RELEASE, Repo, describe, order_ms,
    },
    scan::{Entry, Kind, Source, track_writes},
    stage::Stage,
};

/// The maximum number of pauses to attempt, and of copy passes before each pause.
const MAX_PAUSES: u32 = 4;
const MAX_PASSES: u32 = 3;

/// The age and size thresholds that decide how files are copied.
pub(crate) struct Thresholds {
    /// File system clocks are coarse, so a file modified more recently than this can change again without
    /// getting new timestamps.
    pub(crate) min_age: Duration,
    /// A file that has been unchanged for this long will probably not change during the backup.
    pub(crate) cold_age: Duration,
    /// An amount of data that takes negligible time to copy.
    pub(crate) few_bytes: u64,
}

pub(crate) const USUAL: Thresholds =
    Thresholds { min_age: Duration::from_secs(2), cold_age: Duration::from_secs(600), few_bytes: 128 << 20 };

/// The snapshot on which a new one builds.
struct Parent {
    indexed: Indexed,
    id: Option<String>,
    /// The metadata of each file in the snapshot, and whether the repository has all of the file's data.
    files: HashMap<PathBuf, (Metadata, bool)>,
}

impl Parent {
    fn read(repo: &Repo, snapshot: Option<&SnapshotFile>) -> Result<Parent> {
        let indexed = repo.indexed()?;
        // A damaged snapshot must not prevent the next one.
        let listed =
            snapshot.and_then(|it| Some((describe(it).id, nodes::list(repo, &indexed, it.tree).ok()?)));
        let (id, nodes) = listed.unzip();
        let files = nodes.into_iter().flatten().filter(|(_, node)| node.is_file()).map(|(path, node)| {
            let has_data = node.content.iter().flatten().all(|blob| indexed.get_index_entry(blob).is_ok());
            (path, (node.meta, has_data))
        });
        let files = files.collect();
        Ok(Parent { indexed, id, files })
    }

    /// Looks up the parent's file with the same path, size and timestamps. rustic reuses the parent's content
    /// for such a file.
    fn similar(&self, file: &Entry) -> Option<&(Metadata, bool)> {
        let times = (nodes::timestamp(file.stamp.mtime), nodes::timestamp(file.stamp.ctime));
        self.files
            .get(&file.path)
            .filter(|(meta, _)| meta.size == file.stamp.size && (meta.mtime, meta.ctime) == times)
    }

    fn has(&self, file: &Entry) -> bool {
        self.similar(file).is_some_and(|(meta, has_data)| *has_data && meta.inode == file.id.inode)
    }

    /// Returns the files whose content is not in the parent snapshot.
    fn lacks<'a>(&self, entries: &'a [Entry]) -> Vec<&'a Entry> {
        entries.iter().filter(|entry| entry.kind == Kind::File && !self.has(entry)).collect()
    }

    /// Builds rustic's input for an entry. `is_trusted` means that any write after `content` was read changes
    /// the file's timestamps.
    fn item(&self, entry: &Entry, content: Content, is_trusted: bool) -> ReadSourceEntry<Content> {
        let mut node = nodes::from_entry(entry);
        let is_read = entry.kind == Kind::File && !self.has(entry);
        if is_read && (!is_trusted || self.similar(entry).is_some()) {
            // Use a ctime that matches no real file, so that the content is not reused from the parent now,
            // or from this snapshot later.
            node.meta.ctime = Some(Timestamp::now());
        }
        ReadSourceEntry { path: entry.path.clone(), node, open: is_read.then_some(content) }
    }
}

/// Where to read a file's content from.
enum Content {
    Copy(PathBuf),
    /// The original file. A concurrent write changes its timestamps, in which case the data read is not used.
    Original(Arc<Source>, Box<Entry>),
}

/// A file whose reads give way to production tasks.
struct PacedFile(Take<File>);

impl Read for PacedFile {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        pace::step(|| self.0.read(buffer))
    }
}

impl ReadSourceOpen for Content {
    type Reader = PacedFile;

    fn open(self) -> RusticResult<PacedFile> {
        let opened = match self {
            Content::Copy(path) => File::open(path).map(|file| file.take(u64::MAX)),
            Content::Original(source, entry) => {
                source.read(&entry).and_then(|file| match track_writes(&file) {
                    true => Ok(file.take(entry.stamp.size)),
                    false => Err(io::ErrorKind::Unsupported.into()),
                })
            }
        };
        opened
            .map(PacedFile)
            .map_err(|why| RusticError::with_source(ErrorKind::InputOutput, "cannot open a file", why))
    }
}

/// The entries to pass to rustic. They can be iterated only once.
struct Items(Mutex<Vec<ReadSourceEntry<Content>>>);

impl ReadSource for Items {
    type Open = Content;
    type Iter = Box<dyn Iterator<Item = RusticResult<ReadSourceEntry<Content>>> + Send>;

    fn size(&self) -> RusticResult<Option<u64>> {
        Ok(None)
    }

    fn entries(&self) -> Self::Iter {
        Box::new(
            std::mem::take(&mut *self.0.lock().unwrap_or_else(PoisonError::into_inner)).into_iter().map(Ok),
        )
    }
}

/// A point-in-time view of the source. The content of each file is either in the stage or in the parent
/// snapshot.
struct Cut {
    stage: Stage,
    entries: Vec<Entry>,
    time: Timestamp,
    longest_pause: Option<Duration>,
}

pub(crate) fn save(
    repo: &Repo,
    save: &Save,
    thresholds: &Thresholds,
    writers: &mut dyn Writers,
) -> Result<Outcome> {
    let source = Arc::new(Source::open(&save.source)?);
    let earlier = repo.snapshots()?;
    let newest_ms = earlier.first().map(order_ms);
    let last = earlier.into_iter().find(|it| describe(it).origin == save.origin && !describe(it).is_dump);
    let mut parent = Parent::read(repo, last.as_ref())?;
    let mut added_bytes = 0;
    if let Some(cold) = save_cold_files(repo, save, thresholds, &source, &parent)? {
        added_bytes = describe(&cold).added_bytes;
        parent = Parent::read(repo, Some(&cold))?;
    }
    let Cut { stage, entries, time, longest_pause } = cut(save, thresholds, &source, &parent, writers)?;
    pace::set_urgent(false);
    let item =
        |entry: &Entry| parent.item(entry, Content::Copy(stage.path(entry.id)), stage.is_current(entry));
    let mut snapshot = archive(repo, save, &parent, entries.iter().map(item).collect(), time)?;

    // rustic silently skips unreadable files, so verify the totals.
    let files = entries.iter().filter(|entry| entry.kind != Kind::Directory);
    let expected = (files.clone().count() as u64, files.map(|file| file.stamp.size).sum::<u64>());
    let is_whole =
        |it: &&mut SnapshotSummary| (it.total_files_processed, it.total_bytes_processed) == expected;
    let unread = || {
        repo.backend.failure().unwrap_or_else(|| Error::local("the copies of some files could not be read"))
    };
    snapshot.summary.as_mut().filter(is_whole).ok_or_else(unread)?.data_added_packed += added_bytes;

    let pause = longest_pause.map(|pause| format!("{PAUSE}{}", pause.as_micros().div_ceil(1000)));
    complete(repo, save, snapshot, pause, newest_ms)
}

/// Saves an incomplete snapshot as a backup with the additional `tag`, and deletes the backups that have expired.
/// `newest_ms` is the position of the newest earlier snapshot.
pub(crate) fn complete(
    repo: &Repo,
    save: &Save,
    mut snapshot: SnapshotFile,
    tag: Option<String>,
    newest_ms: Option<i64>,
) -> Result<Outcome> {
    snapshot.tags = Default::default();
    snapshot.tags.add(COMPLETE.into());
    snapshot.tags.add(format!("{ORIGIN}{}", save.origin));
    if let Some(number) = save.release {
        snapshot.tags.add(format!("{RELEASE}{number}"));
    }
    if let Some(id) = &save.owner_id {
        snapshot.tags.add(format!("{OWNER}{id}"));
    }
    tag.into_iter().for_each(|tag| snapshot.tags.add(tag));
    if let Some(newest_ms) = newest_ms.filter(|ms| *ms >= snapshot.time.timestamp().as_millisecond()) {
        snapshot.tags.add(format!("{ORDER}{}", newest_ms.saturating_add(1)));
    }
    snapshot.description = Some(save.left_out.join("\n")).filter(|text| !text.is_empty());
    snapshot.parent = None;
    snapshot.parents = Vec::new();
    repo.checked(repo.open.save_snapshots(vec![snapshot.clone()]))?;
    let all = repo.snapshots()?;
    let new = all.iter().find(|it| {
        (it.tree, it.time.timestamp(), &it.tags) == (snapshot.tree, snapshot.time.timestamp(), &snapshot.tags)
    });
    let new =
        describe(new.ok_or_else(|| Error::new(Fault::Store, "the store does not list the new backup"))?);
    // Deleting old backups rewrites some packs, which an allowance must not prevent.
    repo.backend.set_room(u64::MAX);
    let warning =
        repo.tidy(&all, &new, save.keep).err().map(|why| format!("old backups were not deleted: {why}"));
    Ok(Outcome { backups: vec![new], warning })
}

/// Uploads cold files directly if they are large in total, because staged copies might not fit on the disk.
/// Returns the resulting snapshot.
fn save_cold_files(
    repo: &Repo,
    save: &Save,
    thresholds: &Thresholds,
    source: &Arc<Source>,
    parent: &Parent,
) -> Result<Option<SnapshotFile>> {
    let mut entries = source.list()?;
    entries.retain(|entry| entry.kind != Kind::File || entry.age >= thresholds.cold_age || parent.has(entry));
    if parent.lacks(&entries).iter().map(|file| file.allocated).sum::<u64>() <= thresholds.few_bytes {
        return Ok(None);
    }
    let item =
        |entry: &Entry| parent.item(entry, Content::Original(source.clone(), entry.clone().into()), true);
    archive(repo, save, parent, entries.iter().map(item).collect(), Timestamp::now()).map(Some)
}

fn cut(
    save: &Save,
    thresholds: &Thresholds,
    source: &Source,
    parent: &Parent,
    writers: &mut dyn Writers,
) -> Result<Cut> {
    let max_bytes = save.allowance.as_ref().and_then(|allowance| allowance.stage_bytes);
    let mut stage = Stage::new(save.stage.clone(), max_bytes.unwrap_or(u64::MAX));
    let max_pause = Duration::from_millis(save.max_pause_ms);
    let mut longest_pause = None;
    for attempt in 1..=MAX_PAUSES {
        let estimate = catch_up(&mut stage, thresholds, source, parent, usable(max_pause))?;
        check_estimate(writers, max_pause, estimate)?;
        let pause = paused(writers, max_pause, |deadline| {
            stage.deadline = deadline;
            let time = Timestamp::now();
            let entries = source.list()?;
            let files = parent.lacks(&entries);
            // A large file has just changed for the first time. End the pause and copy it while the writers
            // run.
            if attempt < MAX_PAUSES && stage.missing_bytes(&files) > thresholds.few_bytes {
                return Ok(None);
            }
            stage.update(source, &files, None)?;
            Ok(Some((time, entries)))
        })?;
        longest_pause = longest_pause.max(pause.length);
        if let Some((time, entries)) = pause.result.flatten() {
            return Ok(Cut { stage, entries, time, longest_pause });
        }
    }
    Err(Error::local(format_args!(
        "gave up after {MAX_PAUSES} pauses: each time, a task that uses the volumes started or kept running"
    )))
}

/// Updates the copies while the writers run, and returns how long the pass in the pause will take. `limit` is the time
/// that is available for that.
fn catch_up(
    stage: &mut Stage,
    thresholds: &Thresholds,
    source: &Source,
    parent: &Parent,
    limit: Duration,
) -> Result<Duration> {
    stage.deadline = None;
    let mut entries = source.list()?;
    let mut last: Option<Pass> = None;
    for _ in 0..MAX_PASSES {
        let files = parent.lacks(&entries);
        stage.retain(&files);
        let read_bytes = stage.stale_bytes(&files);
        let begun = Instant::now();
        let written_bytes = stage.update(source, &files, Some(thresholds.min_age))?;
        let time = begun.elapsed();
        // Only the first pass gives way. Slow later passes would leave more changes for the pause.
        pace::set_urgent(true);
        entries = source.list()?;
        let stale_bytes = stage.stale_bytes(&parent.lacks(&entries));
        let pass =
            Pass { read_bytes, written_bytes, time, stale_bytes, listing_time: begun.elapsed() - time };
        let previous = last.replace(pass);
        if pass.is_enough(previous, limit, thresholds.few_bytes) {
            break;
        }
    }
    Ok(last.unwrap_or_default().estimate())
}

/// Writes an incomplete snapshot.
fn archive(
    repo: &Repo,
    save: &Save,
    parent: &Parent,
    items: Vec<ReadSourceEntry<Content>>,
    time: Timestamp,
) -> Result<SnapshotFile> {
    let tops = items.iter().filter(|item| item.path.parent() == Some(Path::new("")));
    let paths: Vec<PathBuf> = tops.map(|item| Path::new("/").join(&item.path)).collect();
    if paths.is_empty() {
        return Err(Error::local("there is nothing to back up"));
    }
    let mut options = BackupOptions::default().no_scan(true);
    options.parent_opts.force = parent.id.is_none();
    options.parent_opts.parents.extend(parent.id.clone());
    let snapshot = incomplete_snapshot(save, time);
    repo.checked(parent.indexed.archive(&options, &Items(Mutex::new(items)), snapshot, &paths))
}

/// Describes a snapshot that does not count as a backup yet.
pub(crate) fn incomplete_snapshot(save: &Save, time: Timestamp) -> SnapshotFile {
    let time = time.checked_add(SignedDuration::from_millis(save.time_offset_ms)).unwrap_or(time);
    let mut snapshot = SnapshotFile {
        time: time.to_zoned(TimeZone::UTC),
        hostname: save.host.clone(),
        program_version: concat!("covey ", env!("CARGO_PKG_VERSION")).into(),
        ..SnapshotFile::default()
    };
    snapshot.tags.add(INCOMPLETE.into());
    snapshot.tags.add(format!("{ORIGIN}{}", save.origin));
    snapshot
}
