//! The groups of system calls that a sandbox can allow. Each group covers what both glibc and musl use.

use libc::c_long;

use super::{filter::Rule, processor};

/// A group of system calls.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Calls {
    /// Start threads, but no processes.
    Threads,
    /// Open files for reading, and list directories.
    ReadFiles,
    /// Open files in any way, and create, flush, rename and delete them.
    WriteFiles,
    /// Make one open file share the data of another, as a reflink.
    CloneFiles,
    /// Create links and pipes, and set the owners, modes, times and attributes of files.
    RestoreFiles,
    /// Send and receive on open sockets.
    UseSockets,
    /// Open IP sockets and accept connections. The agent's Unix socket, where root is an admin, is out of reach.
    Connect,
    /// Run tokio.
    EventLoop,
    /// Ask a TUN device for its name, and change the process's own scheduling policy.
    Tunnel,
    /// Fork and signal children, which set up devices and then enter a narrower sandbox.
    Supervise,
}

/// The flags with which opening a file can change it.
const WRITE_FLAGS: u32 = (libc::O_WRONLY | libc::O_RDWR | libc::O_CREAT | libc::O_TRUNC) as u32;

/// What every process may do: manage its memory, read clocks, use its descriptors, and exit.
const BASIC: &[c_long] = &[
    libc::SYS_read,
    libc::SYS_readv,
    libc::SYS_pread64,
    libc::SYS_write,
    libc::SYS_writev,
    libc::SYS_pwrite64,
    libc::SYS_lseek,
    libc::SYS_close,
    libc::SYS_dup3,
    libc::SYS_fcntl,
    libc::SYS_fstat,
    libc::SYS_newfstatat,
    libc::SYS_statx,
    libc::SYS_ppoll,
    libc::SYS_brk,
    libc::SYS_mmap,
    libc::SYS_mremap,
    libc::SYS_munmap,
    libc::SYS_mprotect,
    libc::SYS_madvise,
    libc::SYS_futex,
    libc::SYS_rseq,
    libc::SYS_set_robust_list,
    libc::SYS_sched_yield,
    libc::SYS_sched_getaffinity,
    libc::SYS_rt_sigaction,
    libc::SYS_rt_sigprocmask,
    libc::SYS_rt_sigreturn,
    libc::SYS_sigaltstack,
    libc::SYS_restart_syscall,
    libc::SYS_clock_gettime,
    libc::SYS_clock_getres,
    libc::SYS_gettimeofday,
    libc::SYS_clock_nanosleep,
    libc::SYS_nanosleep,
    libc::SYS_getrandom,
    libc::SYS_getpid,
    libc::SYS_gettid,
    libc::SYS_getuid,
    libc::SYS_geteuid,
    libc::SYS_getgid,
    libc::SYS_getegid,
    libc::SYS_getrusage,
    libc::SYS_uname,
    libc::SYS_sysinfo,
    libc::SYS_exit,
    libc::SYS_exit_group,
];
const READ_FILES: &[c_long] = &[
    libc::SYS_getdents64,
    libc::SYS_readlinkat,
    libc::SYS_faccessat,
    libc::SYS_getcwd,
    libc::SYS_statfs,
    libc::SYS_fstatfs,
    libc::SYS_getxattr,
    libc::SYS_lgetxattr,
    libc::SYS_fgetxattr,
    libc::SYS_listxattr,
    libc::SYS_llistxattr,
    libc::SYS_flistxattr,
];
const WRITE_FILES: &[c_long] = &[
    libc::SYS_openat,
    libc::SYS_openat2,
    libc::SYS_mkdirat,
    libc::SYS_unlinkat,
    libc::SYS_renameat2,
    libc::SYS_ftruncate,
    libc::SYS_fallocate,
    libc::SYS_fsync,
    libc::SYS_fdatasync,
    libc::SYS_syncfs,
    libc::SYS_flock,
];
const RESTORE_FILES: &[c_long] = &[
    libc::SYS_linkat,
    libc::SYS_symlinkat,
    libc::SYS_mknodat,
    libc::SYS_fchmod,
    libc::SYS_fchmodat,
    libc::SYS_fchown,
    libc::SYS_fchownat,
    libc::SYS_utimensat,
    libc::SYS_setxattr,
    libc::SYS_lsetxattr,
    libc::SYS_fsetxattr,
    libc::SYS_removexattr,
    libc::SYS_lremovexattr,
];
const USE_SOCKETS: &[c_long] = &[
    libc::SYS_sendto,
    libc::SYS_sendmsg,
    libc::SYS_sendmmsg,
    libc::SYS_recvfrom,
    libc::SYS_recvmsg,
    libc::SYS_recvmmsg,
    libc::SYS_getsockopt,
    libc::SYS_setsockopt,
    libc::SYS_getsockname,
    libc::SYS_getpeername,
    libc::SYS_shutdown,
];
const CONNECT: &[c_long] = &[libc::SYS_bind, libc::SYS_connect, libc::SYS_accept4];
const EVENT_LOOP: &[c_long] = &[
    libc::SYS_epoll_create1,
    libc::SYS_epoll_ctl,
    libc::SYS_epoll_pwait,
    libc::SYS_eventfd2,
    libc::SYS_pipe2,
    libc::SYS_socketpair,
];
const SUPERVISE: &[c_long] = &[
    libc::SYS_clone,
    libc::SYS_set_tid_address,
    libc::SYS_getppid,
    libc::SYS_kill,
    libc::SYS_tkill,
    libc::SYS_tgkill,
    libc::SYS_wait4,
    libc::SYS_waitid,
    libc::SYS_signalfd4,
    libc::SYS_chdir,
    libc::SYS_ioctl,
    libc::SYS_prctl,
    libc::SYS_setpriority,
    libc::SYS_capget,
    libc::SYS_capset,
    libc::SYS_seccomp,
    libc::SYS_landlock_create_ruleset,
    libc::SYS_landlock_add_rule,
    libc::SYS_landlock_restrict_self,
];

/// The rules for `groups`, and for what every process may do.
pub(crate) fn rules(groups: &[Calls]) -> Vec<Rule> {
    let mut rules = always(&[BASIC, processor::BASIC]);
    // `abort` sends a signal to the process itself.
    rules.push(Rule::allow(libc::SYS_tgkill).when(0, std::process::id()));
    rules.push(Rule::allow(libc::SYS_tkill).when(0, std::process::id()));
    rules.push(Rule::allow(libc::SYS_prlimit64).when(0, 0));
    rules.extend(groups.iter().flat_map(|group| group.rules()));
    rules
}

impl Calls {
    fn rules(self) -> Vec<Rule> {
        match self {
            Calls::Threads => threads(),
            Calls::ReadFiles => read_files(),
            Calls::WriteFiles => always(&[WRITE_FILES, processor::WRITE_FILES]),
            Calls::CloneFiles => vec![ioctl(libc::FICLONERANGE as u32)],
            Calls::RestoreFiles => always(&[RESTORE_FILES, processor::RESTORE_FILES]),
            Calls::UseSockets => always(&[USE_SOCKETS]),
            Calls::Connect => connect(),
            Calls::EventLoop => always(&[EVENT_LOOP, processor::EVENT_LOOP]),
            Calls::Tunnel => {
                vec![ioctl(libc::TUNGETIFF as u32), Rule::allow(libc::SYS_sched_setscheduler).when(0, 0)]
            }
            Calls::Supervise => always(&[SUPERVISE, processor::SUPERVISE]),
        }
    }
}

fn always(lists: &[&[c_long]]) -> Vec<Rule> {
    lists.concat().into_iter().map(Rule::allow).collect()
}

fn ioctl(request: u32) -> Rule {
    Rule::allow(libc::SYS_ioctl).when(1, request)
}

/// A filter cannot read the flags of `clone3`, so that call is refused, and glibc falls back to `clone`.
fn threads() -> Vec<Rule> {
    let thread = libc::CLONE_THREAD as u32;
    vec![
        Rule::allow(libc::SYS_clone).when_bits(0, thread, thread),
        Rule::allow(libc::SYS_prctl).when(0, libc::PR_SET_NAME as u32),
    ]
}

fn read_files() -> Vec<Rule> {
    let mut rules = always(&[READ_FILES, processor::READ_FILES]);
    rules.push(Rule::allow(libc::SYS_openat).when_bits(2, WRITE_FLAGS, 0));
    rules.extend(processor::OPEN.map(|open| Rule::allow(open).when_bits(1, WRITE_FLAGS, 0)));
    rules
}

fn connect() -> Vec<Rule> {
    let socket = |family: i32| Rule::allow(libc::SYS_socket).when(0, family as u32);
    let mut rules = always(&[CONNECT]);
    rules.extend([
        socket(libc::AF_INET),
        socket(libc::AF_INET6),
        ioctl(libc::FIONBIO as u32),
        ioctl(libc::FIONREAD as u32),
        // `if_nametoindex` needs these two for a name server with a link-local address.
        socket(libc::AF_UNIX).when(1, (libc::SOCK_DGRAM | libc::SOCK_CLOEXEC) as u32),
        ioctl(libc::SIOCGIFINDEX as u32),
    ]);
    rules
}
