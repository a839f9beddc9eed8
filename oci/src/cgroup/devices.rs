//! Which devices containers may use: a list on v1, an attached BPF program on v2. Both are set once, on the
//! directories of the bands, and are inherited by every cgroup below. A run that is granted more devices has its own
//! list or program.

use std::fs::{self, File};
use std::io;
use std::os::fd::{AsRawFd as _, FromRawFd as _, OwnedFd};
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::Path;

use super::apply::write;
use super::{DEVICES, Error, UNIFIED};

/// A device number, and what a container may do with that device.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Device {
    /// True for a block device, false for a character device.
    pub block: bool,
    /// The major number.
    pub major: u32,
    /// The minor number, or `None` for all of the driver's devices.
    pub minor: Option<u32>,
    /// The permitted operations.
    pub access: DeviceAccess,
}

/// A set of operations on a device, as the kernel's `BPF_DEVCG_ACC_*` bits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DeviceAccess(u32);

impl DeviceAccess {
    /// Reading, writing and creating a device node.
    pub const ALL: DeviceAccess = DeviceAccess(0b111);
    /// The letter of each bit, starting with the lowest.
    const LETTERS: [char; 3] = ['m', 'r', 'w'];

    /// The operations whose letters occur in `text`: `r` (read), `w` (write) and `m` (mknod).
    pub fn from_letters(text: &str) -> DeviceAccess {
        let bits = (0..Self::LETTERS.len()).filter(|bit| text.contains(Self::LETTERS[*bit]));
        DeviceAccess(bits.map(|bit| 1_u32 << bit).sum())
    }

    fn letters(self) -> String {
        let bits = (0..Self::LETTERS.len()).filter(|bit| self.0 & (1_u32 << *bit) != 0);
        bits.map(|bit| Self::LETTERS[bit]).collect()
    }
}

impl Device {
    /// Returns the device that `path` refers to, or `None` if it is not a device node.
    pub fn from_path(path: &Path) -> io::Result<Option<Device>> {
        let meta = fs::metadata(path)?;
        let block = meta.file_type().is_block_device();
        let char = meta.file_type().is_char_device();
        let major = libc::major(meta.rdev());
        let minor = libc::minor(meta.rdev());
        Ok((block || char).then_some(Device { block, major, minor: Some(minor), access: DeviceAccess::ALL }))
    }
}

const fn char(major: u32, minor: Option<u32>) -> Device {
    Device { block: false, major, minor, access: DeviceAccess::ALL }
}

/// The devices that every container may use: null, zero, full, random, urandom, tty, console, ptmx and
/// pseudo-terminals.
const ALLOWED: [Device; 9] = [
    char(1, Some(3)),
    char(1, Some(5)),
    char(1, Some(7)),
    char(1, Some(8)),
    char(1, Some(9)),
    char(5, Some(0)),
    char(5, Some(1)),
    char(5, Some(2)),
    char(136, None),
];

type Restrict = fn(&Path, &[Device]) -> Result<(), Error>;

/// Call `apply` with each hierarchy and its mechanism: the v1 controller, and a program in the unified hierarchy. One that works
/// is enough. `apply` returns `None` for a hierarchy that is missing.
pub(super) fn by_any_mechanism(
    apply: impl Fn(&str, Restrict) -> Option<Result<(), Error>>,
) -> Result<(), Error> {
    let done: Vec<_> = apply(DEVICES, restrict_v1).into_iter().chain(apply(UNIFIED, restrict_v2)).collect();
    if done.iter().any(Result::is_ok) { Ok(()) } else { done.into_iter().collect() }
}

/// Restrict a cgroup of the v1 `devices` hierarchy to the default devices and `more`.
fn restrict_v1(dir: &Path, more: &[Device]) -> Result<(), Error> {
    // A cgroup with children cannot be reset (`a`). This happens after an agent restart, when our earlier
    // list is still in place.
    let list = fs::read_to_string(dir.join("devices.list")).unwrap_or_default();
    if !list.starts_with('a') {
        return Ok(());
    }
    write(&dir.join("devices.deny"), "a")?;
    ALLOWED.iter().chain(more).try_for_each(|Device { block, major, minor, access }| {
        let minor = minor.map_or("*".to_string(), |minor| minor.to_string());
        let kind = if *block { 'b' } else { 'c' };
        write(&dir.join("devices.allow"), &format!("{kind} {major}:{minor} {}", access.letters()))
    })
}

/// Restrict a cgroup of the unified hierarchy, with or without controllers. Replaces an earlier program.
fn restrict_v2(dir: &Path, more: &[Device]) -> Result<(), Error> {
    install(dir, &program(more))
}

/// Overrides the inherited program of a cgroup in the unified hierarchy with one that allows every device.
pub(super) fn allow_all_v2(dir: &Path) -> Result<(), Error> {
    install(dir, &verdict(true))
}

fn install(dir: &Path, program: &[Insn]) -> Result<(), Error> {
    let attach = || attach(&File::open(dir)?, &load(program)?);
    attach().map_err(|source| Error::Io { op: "attach a device filter to", path: dir.into(), source })
}

/// `struct bpf_insn`: opcode, registers (source in the high half, destination in the low one), jump offset, constant.
#[repr(C)]
struct Insn {
    code: u8,
    registers: u8,
    offset: i16,
    constant: i32,
}

fn insn(code: u8, registers: u8, offset: i16, constant: u32) -> Insn {
    Insn { code, registers, offset, constant: constant as i32 }
}

/// The instructions that end a program.
fn verdict(allowed: bool) -> [Insn; 2] {
    const SET: u8 = 0xb7;
    const EXIT: u8 = 0x95;
    [insn(SET, 0, 0, u32::from(allowed)), insn(EXIT, 0, 0, 0)]
}

/// Builds a BPF program that returns 1 in `r0` for an allowed device and 0 otherwise. Register 1 points to
/// `struct bpf_cgroup_dev_ctx`, which has the device type in the low half of its first word and the access in the
/// high half, followed by the major and minor numbers.
fn program(more: &[Device]) -> Vec<Insn> {
    const LOAD_WORD: u8 = 0x61;
    const AND: u8 = 0x57;
    const JUMP_UNLESS_EQUAL: u8 = 0x55;
    const JUMP_IF_ANY_BIT: u8 = 0x45;
    const BLOCK: u32 = 1;
    const CHARACTER: u32 = 2;
    const KIND: u8 = 2;
    const MAJOR: u8 = 3;
    const MINOR: u8 = 4;
    const ACCESS: u8 = 5;
    let from_context = 1 << 4;

    let mut program = vec![
        insn(LOAD_WORD, from_context | KIND, 0, 0),
        insn(AND, KIND, 0, 0xffff),
        insn(LOAD_WORD, from_context | MAJOR, 4, 0),
        insn(LOAD_WORD, from_context | MINOR, 8, 0),
        insn(LOAD_WORD, from_context | ACCESS, 0, 0),
    ];
    for Device { block, major, minor, access } in ALLOWED.iter().chain(more) {
        let kind = if *block { BLOCK } else { CHARACTER };
        let tests = [Some((KIND, kind)), Some((MAJOR, *major)), minor.map(|minor| (MINOR, minor))];
        let tests: Vec<(u8, u32)> = tests.into_iter().flatten().collect();
        let forbidden = DeviceAccess::ALL.0 & !access.0;
        if forbidden != 0 {
            program.push(insn(JUMP_IF_ANY_BIT, ACCESS, (tests.len() + 2) as i16, forbidden << 16));
        }
        for (done, (register, value)) in tests.iter().enumerate() {
            // A failed test skips the rest of this device: the remaining tests, and the two instructions that allow
            // it.
            let left = tests.len() - done - 1 + 2;
            program.push(insn(JUMP_UNLESS_EQUAL, *register, left as i16, *value));
        }
        program.extend(verdict(true));
    }
    program.extend(verdict(false));
    program
}

/// The first fields of `union bpf_attr` for BPF_PROG_LOAD. The kernel takes the others as zero.
#[repr(C)]
struct Load {
    kind: u32,
    instructions: u32,
    program: u64,
    licence: u64,
}

/// The first fields of `union bpf_attr` for `BPF_PROG_ATTACH`.
#[repr(C)]
struct Attach {
    target: u32,
    program: u32,
    kind: u32,
    flags: u32,
}

fn bpf<T>(command: libc::c_int, attributes: &T) -> io::Result<i32> {
    // SAFETY: the attributes match the command and have the given size; what they point at outlives the call.
    let result = unsafe { libc::syscall(libc::SYS_bpf, command, attributes, size_of::<T>()) };
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(result as i32) }
}

fn load(program: &[Insn]) -> io::Result<OwnedFd> {
    const PROG_LOAD: libc::c_int = 5;
    const CGROUP_DEVICE: u32 = 15;
    let attributes = Load {
        kind: CGROUP_DEVICE,
        instructions: program.len() as u32,
        program: program.as_ptr() as u64,
        licence: c"Apache-2.0".as_ptr() as u64,
    };
    let fd = bpf(PROG_LOAD, &attributes)?;
    // SAFETY: the descriptor is new and has no other owner.
    Ok(unsafe { OwnedFd::from_raw_fd(fd) })
}

/// Attaches the program for the lifetime of the cgroup. A descendant cgroup can override it with its own
/// program.
fn attach(cgroup: &File, program: &OwnedFd) -> io::Result<()> {
    const PROG_ATTACH: libc::c_int = 8;
    const CGROUP_DEVICE: u32 = 6;
    const ALLOW_OVERRIDE: u32 = 1;
    let target = cgroup.as_raw_fd() as u32;
    let program = program.as_raw_fd() as u32;
    let attributes = Attach { target, program, kind: CGROUP_DEVICE, flags: ALLOW_OVERRIDE };
    bpf(PROG_ATTACH, &attributes).map(drop)
}
