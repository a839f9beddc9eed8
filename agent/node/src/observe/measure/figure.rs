//! Usage values reported by the kernel, and the checks that reject impossible ones.

use model::task::ResourcePressure;
use nix::unistd::{SysconfVar, sysconf};
use oci::cgroup::stats::Counters;

/// The clock and the counter are not read at the same instant, so the CPU usage can seem higher than the
/// machine allows. It is rejected if it exceeds this multiple.
const MAX_CPU_FACTOR: u64 = 2;
/// The end of the text of each [`Trouble`].
const CONSEQUENCE: &str = "such tasks are assumed to use their full limits. Check the cgroups below covey-*";

/// The machine's total CPU and memory, which bound all plausible usage values.
#[derive(Debug, Clone, Copy)]
pub(super) struct Machine {
    pub(super) cpu_milli: u64,
    pub(super) memory_bytes: u64,
}

/// A usage value that is missing or impossible. Each kind is reported once.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub(super) enum Trouble {
    #[error("a task's cgroup does not report its CPU usage: {CONSEQUENCE}")]
    NoCpu,
    #[error(
        "a task's cgroup reports more CPU than this machine has, or a decreasing CPU counter: {CONSEQUENCE}"
    )]
    OddCpu,
    #[error("a task's cgroup does not report its memory usage: {CONSEQUENCE}")]
    NoMemory,
    #[error("a task's cgroup reports more memory than this machine has: {CONSEQUENCE}")]
    OddMemory,
}

/// The CPU time that a task had used at some moment.
pub(super) struct CpuCounter {
    /// `None` if the counter could not be read.
    pub(super) cpu_us: Option<u64>,
    pub(super) at_ms: u64,
}

impl Machine {
    pub(super) fn this() -> Machine {
        let number = |what| sysconf(what).ok().flatten().and_then(|n| u64::try_from(n).ok()).unwrap_or(0);
        // Includes offline processors, which may come online while the agent runs.
        let cpus = number(SysconfVar::_NPROCESSORS_CONF).max(1);
        let memory_bytes = number(SysconfVar::_PHYS_PAGES) * number(SysconfVar::PAGE_SIZE);
        Machine {
            cpu_milli: cpus * 1000,
            memory_bytes: if memory_bytes == 0 { u64::MAX } else { memory_bytes },
        }
    }

    /// CPU usage since the last measurement in thousandths of a CPU, and memory in bytes. CPU counters are in
    /// microseconds, and their times in milliseconds.
    pub(super) fn figures(
        &self,
        last: Option<CpuCounter>,
        CpuCounter { cpu_us, at_ms }: CpuCounter,
        memory: Option<u64>,
    ) -> [Result<u64, Trouble>; 2] {
        let cpu = cpu_us.ok_or(Trouble::NoCpu).and_then(|now| match last {
            Some(CpuCounter { cpu_us: Some(then), at_ms: then_ms }) => {
                let since = now.checked_sub(then).map(|us| us / at_ms.saturating_sub(then_ms).max(1));
                let believable = since.filter(|milli| *milli <= self.cpu_milli * MAX_CPU_FACTOR);
                believable.map(|milli| milli.min(self.cpu_milli)).ok_or(Trouble::OddCpu)
            }
            // There is no earlier counter.
            _ => Ok(0),
        });
        let possible = |bytes| if bytes <= self.memory_bytes { Ok(bytes) } else { Err(Trouble::OddMemory) };
        [cpu, memory.ok_or(Trouble::NoMemory).and_then(possible)]
    }
}

/// The pressure counters of a run or a band at one time.
#[derive(Debug, Clone, Copy)]
pub(super) struct Counted {
    pub(super) at_ms: u64,
    pub(super) cpu_us: Option<u64>,
    /// Whether any CPU was used since the previous measurement.
    pub(super) busy: bool,
    pub(super) counters: Counters,
}

impl Counted {
    pub(super) fn since(&self, before: &Counted) -> ResourcePressure {
        let ms = self.at_ms.saturating_sub(before.at_ms).max(1);
        let grown = |now: Option<u64>, then: Option<u64>| now?.checked_sub(then?);
        let permille = |now, then| grown(now, then).map(|us| us / ms);
        let now = &self.counters;
        let then = &before.counters;
        let waits =
            |at: usize| permille(now.stalled_us[at], then.stalled_us[at]).map(|share| share.min(1000));
        ResourcePressure {
            memory_peak_bytes: now.memory_peak,
            io_bytes_per_second: grown(now.io_bytes, then.io_bytes)
                .map(|bytes| bytes.saturating_mul(1000) / ms),
            throttled_permille: permille(now.throttled_us, then.throttled_us),
            waits_for_cpu_permille: waits(0),
            waits_for_memory_permille: waits(1),
            waits_for_io_permille: waits(2),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MACHINE: Machine = Machine { cpu_milli: 2_000, memory_bytes: 1 << 30 };

    #[test]
    fn what_cannot_be_is_no_figure() {
        let cpu = |then, now| {
            MACHINE.figures(
                Some(CpuCounter { cpu_us: then, at_ms: 10_000 }),
                CpuCounter { cpu_us: now, at_ms: 12_000 },
                Some(1),
            )[0]
        };
        assert_eq!(cpu(Some(500), Some(1_000_500)), Ok(500));
        assert_eq!(cpu(Some(500), Some(500)), Ok(0));
        assert_eq!(
            cpu(Some(0), Some(4_200_000)),
            Ok(2_000),
            "a little more than there is, by when it was read"
        );
        assert_eq!(cpu(Some(0), Some(80_000_000)), Err(Trouble::OddCpu));
        assert_eq!(cpu(Some(0), Some(u64::MAX)), Err(Trouble::OddCpu));
        assert_eq!(cpu(Some(500), Some(0)), Err(Trouble::OddCpu), "it went back");
        assert_eq!(cpu(Some(500), None), Err(Trouble::NoCpu));
        assert_eq!(cpu(None, Some(5_000_000)), Ok(0), "the next look tells");
        assert_eq!(
            MACHINE.figures(None, CpuCounter { cpu_us: Some(5), at_ms: 0 }, None),
            [Ok(0), Err(Trouble::NoMemory)]
        );
        assert_eq!(
            MACHINE.figures(None, CpuCounter { cpu_us: None, at_ms: 0 }, Some(u64::MAX))[1],
            Err(Trouble::OddMemory)
        );
        let this = Machine::this();
        assert!(this.cpu_milli >= 1_000 && this.memory_bytes > 1 << 20, "{this:?}");
    }

    #[test]
    fn pressure_is_the_growth_of_a_counter_and_unknown_without_one() {
        let counted = |at_ms, counters| Counted { at_ms, cpu_us: None, busy: true, counters };
        let then = Counters {
            throttled_us: Some(1_000),
            memory_peak: Some(5),
            io_bytes: Some(0),
            stalled_us: [Some(0), None, Some(9_000)],
        };
        let now = Counters {
            throttled_us: Some(5_001_000),
            memory_peak: Some(7),
            io_bytes: Some(1_000),
            stalled_us: [Some(2_500_000), Some(7), Some(0)],
        };
        let pressure = counted(20_000, now).since(&counted(10_000, then));
        let expected = ResourcePressure {
            memory_peak_bytes: Some(7),
            io_bytes_per_second: Some(100),
            throttled_permille: Some(500),
            waits_for_cpu_permille: Some(250),
            waits_for_memory_permille: None,
            waits_for_io_permille: None,
        };
        assert_eq!(pressure, expected);
    }
}
