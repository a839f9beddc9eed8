//! A deterministic executor with virtual time.
//!
//! The next task is chosen at random from the ready ones. Timers fire one at a time, and everything that
//! follows is done before the next one fires. So a `select!` over a timer and a channel never finds both ready,
//! and tokio's own random choice between branches, which ignores the seed, has no effect.

use std::{
    cell::{Cell, RefCell},
    cmp::Reverse,
    collections::{BTreeMap, BinaryHeap},
    future::Future,
    pin::Pin,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll, Wake, Waker},
    time::Duration,
};

/// A set of tasks that are killed together. Each start of a node gets its own group; group 0 belongs to the
/// run itself.
pub(crate) type Group = u64;
type TaskId = u64;
type Task = Pin<Box<dyn Future<Output = ()> + Send>>;
type Ready = Arc<Mutex<Vec<TaskId>>>;

/// Virtual time does not start at 0, since code subtracts timeouts from the current time.
const START_TIME: Duration = Duration::from_secs(1_000_000);

struct Executor {
    now: Cell<u64>,
    random_state: Cell<u64>,
    trace: Cell<u64>,
    group: Cell<Group>,
    next: Cell<u64>,
    ready: Ready,
    tasks: RefCell<BTreeMap<TaskId, Entry>>,
    /// The groups that are paused, each with its tasks that were woken meanwhile.
    paused: RefCell<BTreeMap<Group, Vec<TaskId>>>,
    timers: RefCell<BinaryHeap<Reverse<(u64, u64, TimerRef)>>>,
}

struct Entry {
    group: Group,
    waker: Arc<TaskWaker>,
    /// `None` while the task is being polled.
    task: Option<Task>,
}

thread_local! {
    static WORLD: RefCell<Option<std::rc::Rc<Executor>>> = const { RefCell::new(None) };
}

fn world() -> std::rc::Rc<Executor> {
    WORLD.with_borrow(Clone::clone).expect("this is called within a seeded run only")
}

struct TaskWaker {
    id: TaskId,
    queued: AtomicBool,
    ready: Ready,
}

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        if !self.queued.swap(true, Ordering::Relaxed) {
            self.ready.lock().unwrap().push(self.id);
        }
    }
}

/// Prints the seed if the run panics.
struct SeedReporter(u64);

impl Drop for SeedReporter {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("seed {} failed; run it alone with SEED={}", self.0, self.0);
        }
    }
}

/// Runs `main` until it returns, with all tasks that it starts. Returns its result, and a hash of all polls.
pub(crate) fn run<T: Send + 'static>(seed: u64, main: impl Future<Output = T> + Send + 'static) -> (T, u64) {
    let _seed = SeedReporter(seed);
    let world = std::rc::Rc::new(Executor {
        now: Cell::new(u64::try_from(START_TIME.as_nanos()).unwrap()),
        random_state: Cell::new(seed),
        trace: Cell::new(0xcbf2_9ce4_8422_2325),
        group: Cell::new(0),
        next: Cell::new(0),
        ready: Ready::default(),
        tasks: RefCell::default(),
        paused: RefCell::default(),
        timers: RefCell::default(),
    });
    WORLD.set(Some(world.clone()));
    let result = Arc::new(Mutex::new(None));
    let place = result.clone();
    spawn_in(0, async move { *place.lock().unwrap() = Some(main.await) });
    let result = loop {
        while let Some(id) = world.pick() {
            world.poll(id);
        }
        if let Some(result) = result.lock().unwrap().take() {
            break result;
        }
        world.next_timer();
    };
    // Drop the tasks while the executor is still installed, because their destructors may use it.
    let tasks = std::mem::take(&mut *world.tasks.borrow_mut());
    drop(tasks);
    WORLD.set(None);
    (result, world.trace.get())
}

impl Executor {
    fn pick(&self) -> Option<TaskId> {
        let mut ready = self.ready.lock().unwrap();
        let count = ready.len() as u64;
        (count > 0).then(|| ready.swap_remove(if count == 1 { 0 } else { self.random() % count } as usize))
    }

    fn poll(&self, id: TaskId) {
        let (group, waker, mut task) = match self.tasks.borrow_mut().get_mut(&id) {
            // The task was killed or has ended.
            None => return,
            Some(entry) => {
                if let Some(waiting) = self.paused.borrow_mut().get_mut(&entry.group) {
                    return waiting.push(id);
                }
                (entry.group, entry.waker.clone(), entry.task.take().expect("polled one at a time"))
            }
        };
        self.note(id);
        waker.queued.store(false, Ordering::Relaxed);
        let outer = self.group.replace(group);
        let polled = task.as_mut().poll(&mut Context::from_waker(&Waker::from(waker)));
        self.group.set(outer);
        let ended = {
            let mut tasks = self.tasks.borrow_mut();
            if polled.is_ready() {
                tasks.remove(&id);
                Some(task)
            } else if let Some(entry) = tasks.get_mut(&id) {
                entry.task = Some(task);
                None
            } else {
                // The task has killed its own group.
                Some(task)
            }
        };
        // Dropped last, since destructors may spawn tasks.
        drop(ended);
    }

    fn next_timer(&self) {
        let timer = loop {
            let Reverse((deadline, _, TimerRef(timer))) = self
                .timers
                .borrow_mut()
                .pop()
                .expect("all tasks wait for each other, and nothing else will happen");
            if !timer.done.swap(true, Ordering::Relaxed) {
                self.now.set(self.now.get().max(deadline));
                break timer;
            }
        };
        if let Some(waker) = timer.waker.lock().unwrap().take() {
            waker.wake();
        }
    }

    fn note(&self, fact: u64) {
        for word in [self.now.get(), fact] {
            // FNV-1a, on whole words.
            self.trace.set((self.trace.get() ^ word).wrapping_mul(0x0100_0000_01b3));
        }
    }

    /// SplitMix64 (Steele, Lea, Flood: Fast splittable pseudorandom number generators, 2014).
    fn random(&self) -> u64 {
        self.random_state.set(self.random_state.get().wrapping_add(0x9e37_79b9_7f4a_7c15));
        let z = self.random_state.get();
        let z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    fn next_id(&self) -> u64 {
        self.next.replace(self.next.get() + 1)
    }
}

/// Starts a task in the group of the current one.
pub(crate) fn spawn(task: impl Future<Output = ()> + Send + 'static) {
    spawn_in(world().group.get(), task);
}

pub(crate) fn spawn_in(group: Group, task: impl Future<Output = ()> + Send + 'static) {
    let world = world();
    let id = world.next_id();
    let waker = Arc::new(TaskWaker { id, queued: AtomicBool::new(false), ready: world.ready.clone() });
    world.tasks.borrow_mut().insert(id, Entry { group, waker: waker.clone(), task: Some(Box::pin(task)) });
    waker.wake();
}

/// Kills all tasks of a group.
pub(crate) fn kill(group: Group) {
    let world = world();
    let killed: Vec<_> = world.tasks.borrow_mut().extract_if(.., |_, entry| entry.group == group).collect();
    drop(killed);
}

/// Stops polling the tasks of a group, until [`resume`].
pub(crate) fn pause(group: Group) {
    world().paused.borrow_mut().entry(group).or_default();
}

pub(crate) fn resume(group: Group) {
    let world = world();
    let waiting = world.paused.borrow_mut().remove(&group);
    world.ready.lock().unwrap().extend(waiting.unwrap_or_default());
}

/// Virtual time in nanoseconds.
pub(crate) fn now() -> u64 {
    world().now.get()
}

/// A random number from the seed.
pub(crate) fn random() -> u64 {
    world().random()
}

/// A random number in a range.
pub(crate) fn random_in(range: std::ops::Range<u64>) -> u64 {
    range.start + random() % (range.end - range.start)
}

/// Returns true with this probability, in thousandths.
pub(crate) fn chance(per_mille: u64) -> bool {
    random() % 1000 < per_mille
}

#[derive(Debug, Default)]
struct Timer {
    /// The timer fired, or its `Sleep` was dropped.
    done: AtomicBool,
    waker: Mutex<Option<Waker>>,
}

/// A timer in the heap. All values compare equal, so only the deadline and the sequence number determine the
/// order.
struct TimerRef(Arc<Timer>);

impl PartialEq for TimerRef {
    fn eq(&self, _: &TimerRef) -> bool {
        true
    }
}
impl Eq for TimerRef {}
impl PartialOrd for TimerRef {
    fn partial_cmp(&self, other: &TimerRef) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}
impl Ord for TimerRef {
    fn cmp(&self, _: &TimerRef) -> std::cmp::Ordering {
        std::cmp::Ordering::Equal
    }
}

/// Ready when its timer has fired. It is not enough that the deadline has passed.
#[derive(Debug)]
pub(crate) struct Sleep(Arc<Timer>);

pub(crate) fn sleep_until(deadline: u64) -> Sleep {
    let world = world();
    let timer = Arc::new(Timer::default());
    let entry = (deadline, world.next_id(), TimerRef(timer.clone()));
    world.timers.borrow_mut().push(Reverse(entry));
    Sleep(timer)
}

pub(crate) fn sleep(duration: Duration) -> Sleep {
    sleep_until(now().saturating_add(u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)))
}

impl Future for Sleep {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        if self.0.done.load(Ordering::Relaxed) {
            return Poll::Ready(());
        }
        *self.0.waker.lock().unwrap() = Some(context.waker().clone());
        Poll::Pending
    }
}

impl Drop for Sleep {
    fn drop(&mut self) {
        self.0.done.store(true, Ordering::Relaxed);
    }
}
