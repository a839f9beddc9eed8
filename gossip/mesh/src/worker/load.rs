//! The worker's use of the CPU: its scheduling priority, and whether one core is still enough.

use std::{
    mem,
    time::{Duration, Instant},
};

use nix::{
    sys::resource::{Resource, setrlimit},
    time::ClockId,
};

use crate::{descriptors::Descriptors, device, port, router::Load, spare_cpu::SpareCpu, status::REPORT_TIME};

const LOAD_WINDOW: Duration = Duration::from_millis(100);
/// The share of a core above which the worker gives up real-time priority, and that below which it takes it again.
const MAX_REAL_TIME_SHARE: f64 = 0.5;
const CALM_SHARE: f64 = 0.25;
/// The kernel kills a worker that runs this long at real-time priority without sleeping, which only a bug can cause.
const MAX_REAL_TIME_US: u64 = 5_000_000;
const NICE: i32 = -10;
const SATURATION_WINDOW: Duration = Duration::from_secs(2);
const SATURATED_SHARE: f64 = 0.9;

/// Measures the share of a core that this thread uses.
struct Meter {
    since: Instant,
    cpu: Duration,
}

impl Meter {
    fn new(now: Instant) -> Meter {
        Meter {
            since: now,
            cpu: ClockId::CLOCK_THREAD_CPUTIME_ID.now().map(Duration::from).unwrap_or_default(),
        }
    }

    /// Once `window` has passed, returns the share and begins the next measurement.
    fn share(&mut self, now: Instant, window: Duration) -> Option<f64> {
        let elapsed = now - self.since;
        (elapsed >= window).then(|| {
            let before = mem::replace(self, Meter::new(now));
            self.cpu.saturating_sub(before.cpu).div_duration_f64(elapsed)
        })
    }
}

/// Measures the use of the CPU by the worker and by production.
pub(super) struct LoadMeter {
    worker: Meter,
    spare: SpareCpu,
}

impl LoadMeter {
    pub(super) fn new(spare: SpareCpu, now: Instant) -> LoadMeter {
        LoadMeter { worker: Meter::new(now), spare }
    }

    /// Returns the load once a window has passed.
    pub(super) fn measure(&mut self, now: Instant) -> Option<Load> {
        let elapsed = now - self.worker.since;
        let worker_share = self.worker.share(now, LOAD_WINDOW)?;
        Some(Load { elapsed, worker_share, spare_cores: self.spare.measure(elapsed) })
    }
}

/// Runs the worker ahead of all tasks while it needs little CPU. Under heavy traffic or a flood, it competes with
/// them like a normal process.
pub(super) struct Priority {
    wants_real_time: bool,
}

impl Priority {
    pub(super) fn raise() -> Priority {
        // This fails only if the limit is lower already.
        let _ = setrlimit(Resource::RLIMIT_RTTIME, MAX_REAL_TIME_US, MAX_REAL_TIME_US);
        // SAFETY: the call takes no pointers. If it is refused, only latency suffers.
        unsafe { libc::setpriority(libc::PRIO_PROCESS, 0, NICE) };
        set_real_time(true);
        Priority { wants_real_time: true }
    }

    /// Adapts the priority to the share of a core that the worker uses.
    pub(super) fn adjust(&mut self, share: f64) {
        let limit = if self.wants_real_time { MAX_REAL_TIME_SHARE } else { CALM_SHARE };
        if self.wants_real_time != (share < limit) {
            self.wants_real_time = share < limit;
            set_real_time(self.wants_real_time);
        }
    }
}

/// A kernel with real-time group scheduling refuses this in covey's cgroups. The nice value then applies.
fn set_real_time(on: bool) {
    let policy = if on { libc::SCHED_RR } else { libc::SCHED_OTHER };
    let parameters = libc::sched_param { sched_priority: on.into() };
    // SAFETY: the kernel only reads the parameters.
    unsafe { libc::sched_setscheduler(0, policy, &parameters) };
}

/// Detects that the kernel drops packets while the worker uses a whole core.
pub(super) struct Saturation {
    meter: Meter,
    /// The reads in this window. Like the kernel's counters, this counts a batch as one packet.
    reads: u64,
    /// The kernel's count of drops at the end of the last window, if the worker was busy in it.
    drops: Option<u64>,
    last: Option<Overload>,
}

#[derive(Clone, Copy)]
struct Overload {
    dropped_percent: u64,
    reported_until: Instant,
}

impl Saturation {
    pub(super) fn new(now: Instant) -> Saturation {
        Saturation { meter: Meter::new(now), reads: 0, drops: None, last: None }
    }

    pub(super) fn count_read(&mut self) {
        self.reads += 1;
    }

    /// When the last overload stops being reported.
    pub(super) fn expiry(&self) -> Option<Instant> {
        self.last.map(|overload| overload.reported_until)
    }

    /// Returns the percentage of dropped packets in a recent overload.
    pub(super) fn measure(&mut self, now: Instant, descriptors: &Descriptors) -> Option<u64> {
        if let Some(share) = self.meter.share(now, SATURATION_WINDOW) {
            let reads = mem::take(&mut self.reads);
            let before = self.drops;
            self.drops = if share >= SATURATED_SHARE { kernel_drops(descriptors) } else { None };
            let dropped = self.drops.zip(before).map_or(0, |(after, before)| after.saturating_sub(before));
            let dropped_percent = 100 * dropped / (dropped + reads).max(1);
            if dropped_percent > 0 {
                self.last = Some(Overload { dropped_percent, reported_until: now + REPORT_TIME });
            }
        }
        self.last = self.last.filter(|overload| now < overload.reported_until);
        self.last.map(|overload| overload.dropped_percent)
    }
}

fn kernel_drops(descriptors: &Descriptors) -> Option<u64> {
    const FIELDS: usize = libc::SK_MEMINFO_DROPS as usize + 1;
    let [.., at_socket] =
        port::option::<FIELDS>(&descriptors.port.mesh, libc::SOL_SOCKET, libc::SO_MEMINFO).ok()?;
    Some(u64::from(at_socket) + device::dropped(&descriptors.device)?)
}
