//! Compiled seccomp filters: compiled once, installed in many processes.
//!
//! libcontainer would compile the filter for each container, which takes longer than the rest of a start.

use std::{
    fs::File,
    io::{self, Read as _, Seek as _, Write as _},
};

use libseccomp::{
    ScmpAction, ScmpArch, ScmpArgCompare, ScmpCompareOp, ScmpFilterContext, ScmpSyscall, error::SeccompError,
};
use nix::{
    sys::{
        memfd::{MFdFlags, memfd_create},
        wait::waitpid,
    },
    unistd::{ForkResult, fork},
};
use oci_spec::runtime::{Arch, LinuxSeccomp, LinuxSeccompAction, LinuxSeccompArg, LinuxSeccompOperator};
use sys::os::done;

/// A filter could not be compiled.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    /// An unsupported part of the profile.
    #[error("covey does not support {0} in a seccomp profile")]
    Unknown(String),
    /// libseccomp reported an error.
    #[error("the filter cannot be compiled: {0}")]
    Compile(#[from] SeccompError),
    /// The compiled filter could not be read from libseccomp.
    #[error("the compiled filter cannot be read: {0}")]
    Export(io::Error),
}

/// A compiled filter: its instructions, as the kernel takes them.
#[derive(Clone)]
pub(crate) struct Filter(Vec<u8>);

impl Filter {
    /// Compile a profile. Takes some milliseconds.
    pub(crate) fn compile(profile: &LinuxSeccomp) -> Result<Filter, Error> {
        code(profile).map(Filter)
    }

    /// Compiles a profile in a child process. libseccomp leaves a fragmented heap behind, and each of its
    /// pages would slow down every later fork.
    ///
    /// # Safety
    /// The process must be single-threaded.
    pub(crate) unsafe fn compile_in_child(profile: &LinuxSeccomp) -> Result<Filter, Error> {
        let (mut reading, mut writing) = io::pipe().map_err(Error::Export)?;
        // SAFETY: guaranteed by the caller; the child writes and exits.
        let ForkResult::Parent { child } = unsafe { fork() }.map_err(|e| Error::Export(e.into()))? else {
            let written = code(profile).is_ok_and(|code| writing.write_all(&code).is_ok());
            // SAFETY: `_exit` has no preconditions.
            unsafe { libc::_exit(i32::from(!written)) }
        };
        drop(writing);
        let mut code = Vec::new();
        let read = reading.read_to_end(&mut code);
        // This fails if SIGCHLD is ignored, in which case the child has already been reaped.
        let _ = waitpid(child, None);
        // If the child has failed, compile here to get the error.
        if read.is_ok() && !code.is_empty() { Ok(Filter(code)) } else { Filter::compile(profile) }
    }

    /// Install the filter in the calling process. Needs `no_new_privs` or `CAP_SYS_ADMIN`.
    pub(crate) fn install(&self) -> io::Result<()> {
        let program = libc::sock_fprog {
            len: u16::try_from(self.0.len() / size_of::<libc::sock_filter>()).map_err(io::Error::other)?,
            filter: self.0.as_ptr().cast_mut().cast(),
        };
        // SAFETY: the kernel copies the program and does not change it. It needs no alignment.
        done(unsafe {
            libc::syscall(libc::SYS_seccomp, libc::SECCOMP_SET_MODE_FILTER, 0, &raw const program)
        })
    }
}

/// The compiled BPF program.
fn code(profile: &LinuxSeccomp) -> Result<Vec<u8>, Error> {
    by_libseccomp(profile).map(|code| super::ranges::shorten(&code).unwrap_or(code))
}

pub(super) fn by_libseccomp(profile: &LinuxSeccomp) -> Result<Vec<u8>, Error> {
    if profile.flags().as_ref().is_some_and(|flags| !flags.is_empty()) || profile.listener_path().is_some() {
        return Err(Error::Unknown("flags or a listener".into()));
    }
    let default = action(profile.default_action(), profile.default_errno_ret())?;
    let mut context = ScmpFilterContext::new(default)?;
    for arch in profile.architectures().iter().flatten() {
        context.add_arch(architecture(*arch)?)?;
    }
    // Use a binary tree instead of a list, because installing the filter makes the kernel run it once for
    // each system call number.
    context.set_ctl_optimize(2)?;
    for rule in profile.syscalls().iter().flatten() {
        let action = action(rule.action(), rule.errno_ret())?;
        if action == default {
            continue;
        }
        let when: Vec<_> = rule.args().iter().flatten().map(comparison).collect();
        // Calls that this version of libseccomp does not know get the default action.
        for call in rule.names().iter().filter_map(|name| ScmpSyscall::from_name(name).ok()) {
            context.add_rule_conditional(action, call, &when)?;
        }
    }
    export(&context)
}

/// Exports the BPF program through a memfd, because libseccomp before 2.6 can only write to files.
fn export(context: &ScmpFilterContext) -> Result<Vec<u8>, Error> {
    let file = memfd_create(c"filter", MFdFlags::MFD_CLOEXEC);
    let mut file = File::from(file.map_err(|errno| Error::Export(errno.into()))?);
    context.export_bpf(&file)?;
    let mut code = Vec::new();
    file.rewind().and_then(|()| file.read_to_end(&mut code)).map_err(Error::Export)?;
    Ok(code)
}

fn action(action: LinuxSeccompAction, errno: Option<u32>) -> Result<ScmpAction, Error> {
    Ok(match action {
        LinuxSeccompAction::ScmpActAllow => ScmpAction::Allow,
        LinuxSeccompAction::ScmpActErrno => ScmpAction::Errno(errno.map_or(libc::EPERM, |e| e as i32)),
        LinuxSeccompAction::ScmpActKillProcess => ScmpAction::KillProcess,
        LinuxSeccompAction::ScmpActLog => ScmpAction::Log,
        other => return Err(Error::Unknown(format!("the action {other:?}"))),
    })
}

fn architecture(arch: Arch) -> Result<ScmpArch, Error> {
    Ok(match arch {
        Arch::ScmpArchX86_64 => ScmpArch::X8664,
        Arch::ScmpArchX86 => ScmpArch::X86,
        Arch::ScmpArchX32 => ScmpArch::X32,
        Arch::ScmpArchAarch64 => ScmpArch::Aarch64,
        Arch::ScmpArchArm => ScmpArch::Arm,
        other => return Err(Error::Unknown(format!("the architecture {other:?}"))),
    })
}

/// Converts an argument condition for libseccomp. The mask of a masked comparison is in `valueTwo` (see
/// [`super::profile`]).
fn comparison(arg: &LinuxSeccompArg) -> ScmpArgCompare {
    let operator = match arg.op() {
        LinuxSeccompOperator::ScmpCmpNe => ScmpCompareOp::NotEqual,
        LinuxSeccompOperator::ScmpCmpLt => ScmpCompareOp::Less,
        LinuxSeccompOperator::ScmpCmpLe => ScmpCompareOp::LessOrEqual,
        LinuxSeccompOperator::ScmpCmpEq => ScmpCompareOp::Equal,
        LinuxSeccompOperator::ScmpCmpGe => ScmpCompareOp::GreaterEqual,
        LinuxSeccompOperator::ScmpCmpGt => ScmpCompareOp::Greater,
        LinuxSeccompOperator::ScmpCmpMaskedEq => ScmpCompareOp::MaskedEqual(arg.value_two().unwrap_or(0)),
    };
    ScmpArgCompare::new(arg.index() as u32, operator, arg.value())
}
