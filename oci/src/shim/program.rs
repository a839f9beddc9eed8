//! Executes the container's program as the last step of its init process, or reports precisely why that failed.

use std::{
    ffi::{CString, OsStr},
    fs::{self, File},
    io::{self, Read as _},
    os::{
        fd::{AsFd as _, OwnedFd},
        unix::{ffi::OsStrExt as _, fs::PermissionsExt as _},
    },
    path::{Path, PathBuf},
    sync::Arc,
};

use libcontainer::{
    oci_spec::runtime::Spec,
    workload::{Executor, ExecutorError, ExecutorValidationError},
};
use nix::{
    errno::Errno,
    poll::{PollFd, PollFlags, PollTimeout, poll},
    sys::signal::{SigHandler, SigSet, SigmaskHow, Signal, signal, sigprocmask},
};

use super::{
    cgroup_namespace::CgroupNamespace,
    report::Reporter,
    start::{Step as _, failed},
};
use crate::{
    bundle::{FailedProgram, Failure},
    cgroup::CgroupProcs,
    spec::seccomp::Filter,
};

/// The maximum number of files in one directory that are compared with the name of a missing program.
const MAX_COMPARED_FILES: usize = 10_000;
/// A shorter name is similar to too many programs.
const MIN_COMPARED_LENGTH: usize = 4;

#[derive(Clone)]
pub(super) struct Program {
    /// A pidfd of the shim.
    pub(super) shim: Arc<OwnedFd>,
    pub(super) report: Reporter,
    pub(super) filter: Option<Filter>,
    /// The v1 cgroups. They are joined last, so that building the container is neither throttled nor charged
    /// to it. execve closes the files.
    pub(super) v1_cgroups: Arc<CgroupProcs>,
    pub(super) late_namespace: Option<CgroupNamespace>,
}

impl Program {
    /// Applies the final restrictions. After this, the process only executes the program or reports an error.
    fn confine(&self) -> Result<(), Failure> {
        self.v1_cgroups.join().step("join the run's cgroups")?;
        let entered = self.late_namespace.iter().try_for_each(CgroupNamespace::enter);
        entered.step("make a cgroup namespace")?;
        self.filter.iter().try_for_each(Filter::install).step("filter system calls")
    }
}

impl Executor for Program {
    /// Called by libcontainer before anything else of ours runs in the container's init.
    fn validate(&self, _: &Spec) -> Result<(), ExecutorValidationError> {
        let failed = |why| Err(ExecutorValidationError::ArgValidationError(why));
        if let Err(error) = nix::sys::prctl::set_pdeathsig(Signal::SIGKILL) {
            return failed(format!("cannot set the parent death signal: {error}"));
        }
        // If the shim has already died, no signal will come and this process would wait forever. Check the
        // pidfd, because the parent's pid appears as 0 inside the pid namespace.
        match poll(&mut [PollFd::new(self.shim.as_fd(), PollFlags::POLLIN)], PollTimeout::ZERO) {
            Ok(0) => Ok(()),
            _ => failed("the shim has ended".into()),
        }
    }

    fn exec(&self, spec: &Spec) -> Result<(), ExecutorError> {
        let args = spec.process().as_ref().and_then(|p| p.args().clone()).unwrap_or_default();
        reset_signals();
        let Err(failure) = self.confine().and_then(|()| become_program(&args));
        let why = failure.to_string();
        self.report.failed(failure);
        Err(ExecutorError::Other(why))
    }
}

/// Resets the actions of all standard signals, and the signal mask. Ignored and blocked signals would otherwise stay
/// that way across execve. Rust ignores SIGPIPE, and the agent may have inherited more, such as SIGHUP from `nohup`.
pub(super) fn reset_signals() {
    for standard in Signal::iterator() {
        // SAFETY: resetting to the default installs no handler. It fails only for SIGKILL and SIGSTOP.
        let _ = unsafe { signal(standard, SigHandler::SigDfl) };
    }
    // This cannot fail with valid arguments.
    let _ = sigprocmask(SigmaskHow::SIG_SETMASK, Some(&SigSet::empty()), None);
}

/// Execute the program in the calling process, or return the precise reason why not.
pub(super) fn become_program(args: &[String]) -> Result<std::convert::Infallible, Failure> {
    // Show only the first word. All users can see the failure reason, and a command written as one string may
    // contain a password.
    let whole = args.first().map_or("nothing", |a| a);
    let shown =
        whole.split_once(char::is_whitespace).map_or(whole.to_string(), |(first, _)| format!("{first} …"));
    let program = |similar: Option<String>| Some(Box::new(FailedProgram { name: shown.clone(), similar }));
    let fail = |why: String, hint: &str| Failure {
        program: program(None),
        ..failed(format!("run {shown}"), why.replace(whole, &shown), hint)
    };
    let name = args.first().filter(|name| !name.is_empty());
    let name =
        name.ok_or_else(|| fail("there is no command".into(), "give the job a command: the image has none"))?;
    let c_string =
        |text: &[u8]| CString::new(text).map_err(|_| fail("an argument contains a NUL byte".into(), ""));
    let argv = args.iter().map(|arg| c_string(arg.as_bytes())).collect::<Result<Vec<_>, _>>()?;

    let path_var = std::env::var_os("PATH").unwrap_or_default();
    let mut denied = None;
    for candidate in candidates(name, &path_var) {
        let Err(errno) = nix::unistd::execv(&c_string(candidate.as_os_str().as_bytes())?, &argv);
        match errno {
            // Continue with the next directory of the search path, as shells do.
            Errno::ENOENT | Errno::ENOTDIR if !candidate.exists() => {}
            Errno::EACCES if !name.contains('/') => denied = denied.or(Some((candidate, errno))),
            _ => {
                let (why, hint) = diagnose(&candidate, errno);
                return Err(fail(why, hint));
            }
        }
    }
    let similar = similar_program(name, &path_var).filter(|_| denied.is_none());
    let question = similar.as_ref().map(|similar| format!("did you mean {similar}?"));
    let (why, hint) = match denied {
        Some((path, errno)) => diagnose(&path, errno),
        None if name.contains('/') => {
            (format!("no such file {name} in the image"), "check the job's command and image")
        }
        None => (
            format!("there is no {name} in the image's search path {}", path_var.to_string_lossy()),
            "check the job's command, or use an absolute path",
        ),
    };
    Err(Failure { program: program(similar), ..fail(why, question.as_deref().unwrap_or(hint)) })
}

/// Finds the program that a missing `name` probably stands for: the same name in the search path, or a name that
/// differs by one typing error.
fn similar_program(name: &str, path_var: &OsStr) -> Option<String> {
    let is_program = |path: &Path| {
        fs::metadata(path).is_ok_and(|meta| meta.is_file() && meta.permissions().mode() & 0o111 != 0)
    };
    let wanted = Path::new(name).file_name()?.to_str()?;
    if let Some(path) = candidates(wanted, path_var).into_iter().find(|path| is_program(path)) {
        return Some(path.display().to_string());
    }
    let mut similar = Vec::new();
    for candidate in candidates(name, path_var) {
        let Ok(entries) = fs::read_dir(candidate.parent()?) else { continue };
        for entry in entries.take(MAX_COMPARED_FILES).flatten() {
            let Ok(file) = entry.file_name().into_string() else { continue };
            if is_typo(wanted.as_bytes(), file.as_bytes()) && is_program(&entry.path()) {
                similar.push(file);
            }
        }
    }
    // Typing errors are rare in the first letter: `htpd` means `httpd` rather than `ftpd`.
    let best = similar.iter().min_by_key(|file| (file.chars().next() != wanted.chars().next(), *file))?;
    Some(Path::new(name).with_file_name(best).display().to_string())
}

/// Whether two names differ by one added, missing or replaced letter, or by two swapped letters.
fn is_typo(one: &[u8], other: &[u8]) -> bool {
    let common = one.iter().zip(other).take_while(|(a, b)| a == b).count();
    match (&one[common..], &other[common..]) {
        _ if one.len() < MIN_COMPARED_LENGTH => false,
        ([_, rest @ ..], shorter) if rest == shorter => true,
        (shorter, [_, rest @ ..]) if rest == shorter => true,
        ([_, left @ ..], [_, right @ ..]) if left == right => true,
        ([a, b, left @ ..], [c, d, right @ ..]) => a == d && b == c && left == right,
        _ => false,
    }
}

fn candidates(name: &str, path_var: &OsStr) -> Vec<PathBuf> {
    if name.contains('/') {
        return vec![PathBuf::from(name)];
    }
    std::env::split_paths(path_var)
        .filter(|dir| !dir.as_os_str().is_empty())
        .map(|dir| dir.join(name))
        .collect()
}

/// Why the kernel refused to execute an existing file.
fn diagnose(path: &Path, errno: Errno) -> (String, &'static str) {
    let shown = path.display();
    let meta = match fs::metadata(path) {
        Ok(meta) => meta,
        Err(_) if errno == Errno::EACCES => {
            return (
                format!("permission denied for a directory above {shown}"),
                "run it as another user, or fix the permissions in the image",
            );
        }
        Err(_) => {
            return (format!("no such file {shown} in the image"), "it may be a dangling symbolic link");
        }
    };
    let mode = meta.permissions().mode() & 0o7777;
    let head = head(path).unwrap_or_default();
    match errno {
        _ if meta.is_dir() => (format!("{shown} is a directory"), "use a program"),
        Errno::EACCES => (
            format!("no permission to execute {shown} (mode {mode:04o}, as user {})", nix::unistd::geteuid()),
            "chmod +x it in the image, or run as another user",
        ),
        Errno::ENOENT if head.starts_with(b"#!") => {
            let line = head[2..].split(|&b| b == b'\n').next().unwrap_or_default();
            let line = String::from_utf8_lossy(line).trim().to_string();
            (
                format!("{shown} is a script for {line}, which the image does not have"),
                "add the interpreter to the image",
            )
        }
        Errno::ENOENT => (
            format!("{shown} needs a dynamic loader that the image does not have"),
            "link it statically, or use a base image with its C library",
        ),
        Errno::ENOEXEC => match machine(&head) {
            Some(machine) if machine != std::env::consts::ARCH => (
                format!("{shown} is built for {machine}, this machine is {}", std::env::consts::ARCH),
                "use an image for this machine's architecture",
            ),
            _ => (format!("{shown} is not a program"), "a script must begin with #! and its interpreter"),
        },
        _ => (format!("{shown}: {}", io::Error::from(errno)), ""),
    }
}

fn head(path: &Path) -> io::Result<Vec<u8>> {
    let mut head = Vec::new();
    File::open(path)?.take(256).read_to_end(&mut head)?;
    Ok(head)
}

/// The architecture in an ELF header, with the names of `std::env::consts::ARCH`.
fn machine(head: &[u8]) -> Option<String> {
    if !head.starts_with(b"\x7fELF") || head.len() < 20 {
        return None;
    }
    let field = [head[18], head[19]];
    let number = if head[5] == 2 { u16::from_be_bytes(field) } else { u16::from_le_bytes(field) };
    let names = oci_image::processor::elf_machine_names(number);
    Some(names.map_or_else(|| format!("machine {number} (ELF)"), |(_, name)| name.into()))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use std::process::{Command, Stdio};

    #[test]
    fn a_similar_program_is_suggested_only_if_it_is_close() {
        let dir = tempfile::tempdir().unwrap();
        for name in ["ftpd", "httpd"] {
            File::create(dir.path().join(name))
                .unwrap()
                .set_permissions(fs::Permissions::from_mode(0o755))
                .unwrap();
        }
        for typo in ["htpd", "httpdd", "htptd", "httpt"] {
            assert_eq!(similar_program(typo, dir.path().as_os_str()).as_deref(), Some("httpd"));
        }
        assert_eq!(similar_program("nginx", dir.path().as_os_str()), None);
    }

    #[test]
    fn nothing_waits_for_a_shim_that_died_before_it_was_tied_to_it() {
        let mut shim = Command::new("cat").stdin(Stdio::piped()).spawn().unwrap();
        let held = sys::pidfd::open(shim.id().cast_signed()).unwrap();
        let (reading, writing) = nix::unistd::pipe().unwrap();
        let report = Reporter::new(&writing);
        let program = Program {
            shim: Arc::new(held),
            report,
            filter: None,
            v1_cgroups: Arc::default(),
            late_namespace: None,
        };
        program.validate(&Spec::default()).unwrap();
        // `cat` ends when its input is closed.
        drop(shim.stdin.take());
        shim.wait().unwrap();
        program.validate(&Spec::default()).unwrap_err();
        nix::sys::prctl::set_pdeathsig(None).unwrap();
        drop((reading, writing));
    }
}
