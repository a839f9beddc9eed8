//! The default seccomp profile.
//!
//! Calls that programs in containers need are allowed. Known dangerous calls fail with `EPERM`. All others fail with
//! `ENOSYS`, so that C libraries fall back to older calls: these are calls newer than this list, and `clone3`, whose
//! flags a filter cannot read. The lists follow Docker's profile for a container without extra capabilities.

mod filter;
mod ranges;

use std::collections::BTreeSet;

use oci_image::processor::{Processor, THIS};
use oci_spec::{
    OciSpecError,
    runtime::{
        Capability, LinuxSeccomp, LinuxSeccompAction, LinuxSeccompArg, LinuxSeccompArgBuilder,
        LinuxSeccompBuilder, LinuxSeccompOperator, LinuxSyscall, LinuxSyscallBuilder,
    },
};

pub(crate) use filter::Filter;

const ALLOWED: &str = "\
accept accept4 access adjtimex alarm bind brk cachestat capget capset chdir chmod chown chown32
clock_adjtime clock_adjtime64 clock_getres clock_getres_time64 clock_gettime clock_gettime64 clock_nanosleep
clock_nanosleep_time64 close close_range connect copy_file_range creat dup dup2 dup3 epoll_create epoll_create1
epoll_ctl epoll_ctl_old epoll_pwait epoll_pwait2 epoll_wait epoll_wait_old eventfd eventfd2 execve execveat exit
exit_group faccessat faccessat2 fadvise64 fadvise64_64 fallocate fanotify_mark fchdir fchmod fchmodat fchmodat2 fchown
fchown32 fchownat fcntl fcntl64 fdatasync fgetxattr flistxattr flock fork fremovexattr fsetxattr fstat fstat64
fstatat64 fstatfs fstatfs64 fsync ftruncate ftruncate64 futex futex_requeue futex_time64 futex_wait futex_waitv
futex_wake futimesat get_mempolicy get_robust_list get_thread_area getcpu getcwd getdents getdents64 getegid
getegid32 geteuid geteuid32 getgid getgid32 getgroups getgroups32 getitimer getpeername getpgid getpgrp getpid getppid
getpriority getrandom getresgid getresgid32 getresuid getresuid32 getrlimit getrusage getsid getsockname getsockopt
gettid gettimeofday getuid getuid32 getxattr getxattrat inotify_add_watch inotify_init inotify_init1 inotify_rm_watch
io_cancel io_destroy io_getevents io_pgetevents io_pgetevents_time64 io_setup io_submit ioctl ioprio_get ioprio_set
ipc kill landlock_add_rule landlock_create_ruleset landlock_restrict_self lchown lchown32 lgetxattr link linkat listen
listmount listxattr listxattrat llistxattr _llseek lremovexattr lseek lsetxattr lstat lstat64 madvise map_shadow_stack
mbind membarrier memfd_create memfd_secret mincore mkdir mkdirat mlock mlock2 mlockall mmap mmap2 mprotect
mq_getsetattr mq_notify mq_open mq_timedreceive mq_timedreceive_time64 mq_timedsend mq_timedsend_time64 mq_unlink
mremap mseal msgctl msgget msgrcv msgsnd msync munlock munlockall munmap name_to_handle_at nanosleep newfstatat
_newselect open openat openat2 pause pidfd_open pidfd_send_signal pipe pipe2 pkey_alloc pkey_free pkey_mprotect poll
ppoll ppoll_time64 prctl pread64 preadv preadv2 prlimit64 process_madvise process_mrelease process_vm_readv
process_vm_writev pselect6 pselect6_time64 ptrace pwrite64 pwritev pwritev2 read readahead readlink readlinkat readv
recv recvfrom recvmmsg recvmmsg_time64 recvmsg remap_file_pages removexattr removexattrat rename renameat renameat2
restart_syscall riscv_hwprobe rmdir rseq rt_sigaction rt_sigpending rt_sigprocmask rt_sigqueueinfo rt_sigreturn
rt_sigsuspend rt_sigtimedwait rt_sigtimedwait_time64 rt_tgsigqueueinfo sched_get_priority_max sched_get_priority_min
sched_getaffinity sched_getattr sched_getparam sched_getscheduler sched_rr_get_interval sched_rr_get_interval_time64
sched_setaffinity sched_setattr sched_setparam sched_setscheduler sched_yield seccomp select semctl semget semop
semtimedop semtimedop_time64 send sendfile sendfile64 sendmmsg sendmsg sendto set_mempolicy
set_mempolicy_home_node set_robust_list set_thread_area set_tid_address setfsgid setfsgid32 setfsuid setfsuid32 setgid
setgid32 setgroups setgroups32 setitimer setpgid setpriority setregid setregid32 setresgid setresgid32 setresuid
setresuid32 setreuid setreuid32 setrlimit setsid setsockopt setuid setuid32 setxattr setxattrat shmat shmctl shmdt
shmget shutdown sigaltstack signalfd signalfd4 sigprocmask sigreturn socketpair splice stat stat64 statfs
statfs64 statmount statx symlink symlinkat sync sync_file_range syncfs sysinfo tee tgkill time timer_create
timer_delete timer_getoverrun timer_gettime timer_gettime64 timer_settime timer_settime64 timerfd_create
timerfd_gettime timerfd_gettime64 timerfd_settime timerfd_settime64 times tkill truncate truncate64 ugetrlimit umask
uname unlink unlinkat uretprobe utime utimensat utimensat_time64 utimes vfork vmsplice wait4 waitid waitpid write
writev chroot mknod mknodat";

/// System calls that fail with `EPERM`. They include `socketcall`, which older 32-bit programs use for
/// sockets. A filter cannot read its arguments, so allowing it would allow every address family.
const REFUSED: &str = "\
acct add_key bpf create_module delete_module fanotify_init finit_module fsconfig fsmount fsopen fspick
get_kernel_syms init_module io_uring_enter io_uring_register io_uring_setup ioperm iopl kcmp
kexec_file_load kexec_load keyctl lookup_dcookie mount mount_setattr move_mount migrate_pages move_pages nfsservctl
open_by_handle_at open_tree perf_event_open pidfd_getfd pivot_root query_module quotactl quotactl_fd reboot
request_key setdomainname sethostname setns settimeofday clock_settime clock_settime64 socketcall stime
swapoff swapon sysfs syslog _sysctl umount umount2 unshare uselib userfaultfd ustat vhangup vm86 vm86old vserver";

/// Flags that `clone` must not have: new mount, cgroup, UTS, IPC, user, PID and network namespaces.
const CLONE_NEW: [u64; 7] =
    [0x0002_0000, 0x0200_0000, 0x0400_0000, 0x0800_0000, 0x1000_0000, 0x2000_0000, 0x4000_0000];

/// The calls with which a builder sets up a container in a user namespace of its own.
const NESTING: &str = "\
clone fsconfig fsmount fsopen fspick mount mount_setattr move_mount open_tree pivot_root sethostname setns umount
umount2 unshare";

/// Allowed execution domains: Linux, Linux32, both with the legacy memory layout, and the query of the present one.
const PERSONALITIES: [u64; 5] = [0, 0x8, 0x20000, 0x20008, 0xffff_ffff];

/// Sockets to the hypervisor and other virtual machines; network namespaces do not isolate them.
const AF_VSOCK: u64 = 40;
/// The kernel's crypto API, which few programs need and many exploits have used.
const AF_ALG: u64 = 38;
/// The number of socket families that this list knows.
const AF_MAX: u64 = 46;

/// Returns the system calls that a granted capability needs. They are then only subject to the kernel's
/// capability check.
fn syscalls_for(by: Capability) -> &'static str {
    match by {
        Capability::Bpf => "bpf",
        Capability::DacReadSearch => "open_by_handle_at",
        Capability::NetAdmin => "socket socketcall",
        Capability::Perfmon => "perf_event_open",
        Capability::SysAdmin => {
            "bpf clone clone3 fanotify_init fsconfig fsmount fsopen fspick lookup_dcookie mount mount_setattr \
             move_mount open_tree perf_event_open quotactl quotactl_fd setdomainname sethostname setns syslog umount \
             umount2 unshare"
        }
        Capability::SysBoot => "reboot",
        Capability::SysModule => "delete_module init_module finit_module",
        Capability::SysPacct => "acct",
        Capability::SysPtrace => "kcmp pidfd_getfd",
        Capability::SysRawio => "ioperm iopl",
        Capability::SysTime => "settimeofday stime clock_settime clock_settime64",
        Capability::SysTtyConfig => "vhangup",
        Capability::Syslog => "syslog",
        _ => "",
    }
}

/// The profile of a container with these capabilities besides the default ones.
pub fn profile(granted: &[Capability]) -> Result<LinuxSeccomp, OciSpecError> {
    profile_on(&THIS, granted)
}

fn profile_on(processor: &Processor, granted: &[Capability]) -> Result<LinuxSeccomp, OciSpecError> {
    let opened = granted.iter().flat_map(|by| syscalls_for(*by).split_whitespace()).collect();
    profile_with(processor, &opened)
}

/// The profile of a container that may create namespaces, but has no extra capabilities.
pub(crate) fn nesting_profile() -> Result<LinuxSeccomp, OciSpecError> {
    profile_with(&THIS, &NESTING.split_whitespace().collect())
}

fn profile_with(processor: &Processor, opened: &BTreeSet<&str>) -> Result<LinuxSeccomp, OciSpecError> {
    let refused: Vec<&str> = REFUSED.split_whitespace().filter(|name| !opened.contains(name)).collect();
    let mut rules = vec![allow(ALLOWED)?, allow(processor.own_calls)?, refuse(&refused.join(" "))?];
    if !opened.is_empty() {
        rules.push(allow(&opened.iter().copied().collect::<Vec<_>>().join(" "))?);
    }
    if !opened.contains("clone") {
        let all_new: u64 = CLONE_NEW.iter().sum();
        rules.push(only_if(allow("clone")?, masked(all_new, 0)?));
        for flag in CLONE_NEW {
            rules.push(only_if(refuse("clone")?, masked(flag, flag)?));
        }
    }
    for domain in PERSONALITIES {
        rules.push(only_if(allow("personality")?, compare(LinuxSeccompOperator::ScmpCmpEq, domain)?));
    }
    if !opened.contains("socket") {
        // Use an allowlist. A denylist could be bypassed, because the filter compares all 64 bits while the
        // kernel ignores the upper half.
        rules.push(only_if(allow("socket")?, compare(LinuxSeccompOperator::ScmpCmpLt, AF_ALG)?));
        for family in AF_ALG..AF_MAX {
            let rule = if [AF_ALG, AF_VSOCK].contains(&family) { refuse } else { allow };
            rules.push(only_if(rule("socket")?, compare(LinuxSeccompOperator::ScmpCmpEq, family)?));
        }
    }
    LinuxSeccompBuilder::default()
        .default_action(LinuxSeccompAction::ScmpActErrno)
        .default_errno_ret(libc::ENOSYS as u32)
        .architectures(processor.seccomp_architectures.to_vec())
        .syscalls(rules)
        .build()
}

/// Makes `io_setup` fail with `ENOSYS`, as on a kernel without native asynchronous I/O.
///
/// One call can take all of `fs.aio-max-nr`. Raising that setting is no alternative, because pending requests use
/// kernel memory that counts for no cgroup.
pub(crate) fn remove_aio(profile: &mut LinuxSeccomp) {
    let mut rules = profile.syscalls().clone().unwrap_or_default();
    for rule in &mut rules {
        let mut kept = rule.names().clone();
        kept.retain(|name| name != "io_setup");
        rule.set_names(kept);
    }
    profile.set_syscalls(Some(rules));
}

fn names(list: &str) -> Vec<String> {
    list.split_whitespace().map(String::from).collect()
}

fn allow(list: &str) -> Result<LinuxSyscall, OciSpecError> {
    LinuxSyscallBuilder::default().names(names(list)).action(LinuxSeccompAction::ScmpActAllow).build()
}

fn refuse(list: &str) -> Result<LinuxSyscall, OciSpecError> {
    let rule = LinuxSyscallBuilder::default().names(names(list)).action(LinuxSeccompAction::ScmpActErrno);
    rule.errno_ret(libc::EPERM as u32).build()
}

fn only_if(mut rule: LinuxSyscall, condition: LinuxSeccompArg) -> LinuxSyscall {
    rule.set_args(Some(vec![condition]));
    rule
}

/// A condition on the first argument.
fn compare(op: LinuxSeccompOperator, value: u64) -> Result<LinuxSeccompArg, OciSpecError> {
    LinuxSeccompArgBuilder::default().index(0_usize).op(op).value(value).build()
}

/// Builds the condition `argument & mask == value`. libcontainer 0.7 expects the mask in `valueTwo`, where
/// runc and Docker expect the value. Under their interpretation the rule is stricter, never more permissive.
fn masked(mask: u64, value: u64) -> Result<LinuxSeccompArg, OciSpecError> {
    let op = LinuxSeccompOperator::ScmpCmpMaskedEq;
    LinuxSeccompArgBuilder::default().index(0_usize).op(op).value(value).value_two(mask).build()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use std::collections::HashSet;

    #[test]
    fn no_call_is_both_allowed_and_refused() {
        let allowed: HashSet<_> = names(ALLOWED).into_iter().collect();
        let refused: HashSet<_> = names(REFUSED).into_iter().collect();
        assert_eq!(allowed.intersection(&refused).collect::<Vec<_>>(), Vec::<&String>::new());
        assert_eq!(allowed.len(), names(ALLOWED).len(), "a call is allowed twice");
        assert!(!allowed.contains("clone3") && !refused.contains("clone3"), "clone3 must give ENOSYS");
    }

    #[test]
    fn a_capability_opens_what_it_is_for() {
        let named = |profile: &LinuxSeccomp, action| -> HashSet<String> {
            let rules = profile.syscalls().iter().flatten().filter(|rule| rule.action() == action);
            rules.flat_map(|rule| rule.names().clone()).collect()
        };
        let allow = LinuxSeccompAction::ScmpActAllow;
        let refuse = LinuxSeccompAction::ScmpActErrno;
        let plain = profile(&[]).unwrap();
        let admin = profile(&[Capability::SysAdmin, Capability::NetAdmin]).unwrap();
        for name in ["mount", "unshare", "setns", "bpf"] {
            assert!(named(&plain, refuse).contains(name) && !named(&plain, allow).contains(name), "{name}");
            assert!(!named(&admin, refuse).contains(name) && named(&admin, allow).contains(name), "{name}");
        }
        assert!(named(&admin, allow).contains("clone3") && !named(&admin, refuse).contains("clone"));
        let nesting = nesting_profile().unwrap();
        assert!(named(&nesting, allow).contains("unshare") && !named(&nesting, refuse).contains("clone"));
        assert!(["bpf", "keyctl", "syslog"].iter().all(|name| named(&nesting, refuse).contains(*name)));
        assert!(named(&admin, refuse).contains("reboot"));
    }

    #[test]
    fn the_profile_of_each_processor_compiles() {
        for processor in [oci_image::processor::AMD64, oci_image::processor::ARM64] {
            for name in processor.own_calls.split_whitespace() {
                assert!(libseccomp::ScmpSyscall::from_name(name).is_ok(), "{name} would be ignored");
            }
            Filter::compile(&profile_on(&processor, &[]).unwrap()).unwrap();
        }
    }

    #[test]
    fn unlisted_system_calls_do_not_exist() {
        let profile = profile(&[]).unwrap();
        assert_eq!(profile.default_action(), LinuxSeccompAction::ScmpActErrno);
        assert_eq!(profile.default_errno_ret(), Some(libc::ENOSYS as u32));
    }
}
