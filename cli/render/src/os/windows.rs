//! Confines the child on Windows, with a job object.

use std::{io, os::windows::io::AsRawHandle as _, process::ExitStatus, ptr::null};

use windows_sys::Win32::{
    Foundation::{ERROR_NOT_ENOUGH_QUOTA, STATUS_QUOTA_EXCEEDED},
    System::{
        JobObjects::{
            AssignProcessToJobObject, CreateJobObjectW, JOB_OBJECT_LIMIT_ACTIVE_PROCESS,
            JOB_OBJECT_LIMIT_PROCESS_MEMORY, JOB_OBJECT_LIMIT_PROCESS_TIME,
            JOBOBJECT_EXTENDED_LIMIT_INFORMATION, JobObjectExtendedLimitInformation, SetInformationJobObject,
        },
        Memory::{CreateFileMappingW, FILE_MAP_WRITE, MapViewOfFile, PAGE_READWRITE},
        Threading::GetCurrentProcess,
    },
};

use super::{MAX_CPU_S, MAX_MEMORY_GIB, PAGE_BYTES};
use crate::position::Position;

const TICKS_PER_SECOND: u64 = 10_000_000;

/// Limits the process, and returns the position in the memory that it shares with the parent.
pub(crate) fn confine() -> io::Result<&'static Position> {
    let mut limits = JOBOBJECT_EXTENDED_LIMIT_INFORMATION {
        ProcessMemoryLimit: (MAX_MEMORY_GIB << 30) as usize,
        ..Default::default()
    };
    let basic = &mut limits.BasicLimitInformation;
    basic.LimitFlags =
        JOB_OBJECT_LIMIT_PROCESS_MEMORY | JOB_OBJECT_LIMIT_PROCESS_TIME | JOB_OBJECT_LIMIT_ACTIVE_PROCESS;
    basic.PerProcessUserTimeLimit = (MAX_CPU_S * TICKS_PER_SECOND) as i64;
    basic.ActiveProcessLimit = 1;
    let size = size_of_val(&limits) as u32;
    // SAFETY: `limits` has the type and the size that the call is told. The job is never closed.
    let is_limited = unsafe {
        let job = CreateJobObjectW(null(), null());
        !job.is_null()
            && SetInformationJobObject(
                job,
                JobObjectExtendedLimitInformation,
                (&raw const limits).cast(),
                size,
            ) != 0
            && AssignProcessToJobObject(job, GetCurrentProcess()) != 0
    };
    if !is_limited {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: this is a new view, which is never unmapped. If either call fails, the pointer is null.
    let position = unsafe {
        let mapping = CreateFileMappingW(io::stderr().as_raw_handle(), null(), PAGE_READWRITE, 0, 0, null());
        MapViewOfFile(mapping, FILE_MAP_WRITE, 0, 0, PAGE_BYTES as usize).Value.cast::<Position>().as_ref()
    };
    position.ok_or_else(io::Error::last_os_error)
}

pub(crate) fn ran_out_of_cpu_time(status: ExitStatus) -> bool {
    status.code().is_some_and(|code| code == STATUS_QUOTA_EXCEEDED || code == ERROR_NOT_ENOUGH_QUOTA as i32)
}
