//! Each processor's additions to the groups in `calls`.

pub(crate) use self::native::*;

/// The C libraries prefer the older calls that only this processor has.
#[cfg(target_arch = "x86_64")]
mod native {
    use libc::c_long;

    pub(crate) const OPEN: Option<c_long> = Some(libc::SYS_open);
    pub(crate) const BASIC: &[c_long] =
        &[libc::SYS_dup2, libc::SYS_poll, libc::SYS_stat, libc::SYS_lstat, libc::SYS_time];
    pub(crate) const READ_FILES: &[c_long] = &[libc::SYS_access, libc::SYS_readlink];
    pub(crate) const WRITE_FILES: &[c_long] = &[
        libc::SYS_open,
        libc::SYS_mkdir,
        libc::SYS_rmdir,
        libc::SYS_unlink,
        libc::SYS_rename,
        libc::SYS_renameat,
        libc::SYS_sync_file_range,
        libc::SYS_fadvise64,
    ];
    pub(crate) const RESTORE_FILES: &[c_long] =
        &[libc::SYS_link, libc::SYS_symlink, libc::SYS_mknod, libc::SYS_chmod, libc::SYS_lchown];
    pub(crate) const EVENT_LOOP: &[c_long] = &[libc::SYS_epoll_wait];
    pub(crate) const SUPERVISE: &[c_long] = &[libc::SYS_fork];
}

#[cfg(target_arch = "aarch64")]
mod native {
    use libc::c_long;

    /// The crate `libc` does not define these for every C library.
    const RENAMEAT: c_long = 38;
    const SYNC_FILE_RANGE: c_long = 84;
    const FADVISE64: c_long = 223;

    pub(crate) const OPEN: Option<c_long> = None;
    pub(crate) const BASIC: &[c_long] = &[];
    pub(crate) const READ_FILES: &[c_long] = &[];
    pub(crate) const WRITE_FILES: &[c_long] = &[RENAMEAT, SYNC_FILE_RANGE, FADVISE64];
    pub(crate) const RESTORE_FILES: &[c_long] = &[];
    pub(crate) const EVENT_LOOP: &[c_long] = &[];
    pub(crate) const SUPERVISE: &[c_long] = &[];
}
