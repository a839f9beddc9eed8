//! The eBPF program with which the kernel chooses a queue of the device for each packet.
//!
//! Background packets have queues of their own. When one of those is full, the kernel drops the excess at the
//! sender's expense, and other packets are neither dropped nor delayed (PROTOCOL background-traffic).

use std::{
    io,
    os::fd::{AsRawFd, FromRawFd as _, OwnedFd, RawFd},
};

use libc::{
    BPF_ABS, BPF_ADD, BPF_ALU, BPF_B, BPF_JEQ, BPF_JMP, BPF_K, BPF_LD, BPF_MOD, BPF_MUL, BPF_RSH, BPF_X,
};
use nix::errno::Errno;

use super::{BACKGROUND_DSCPS, BACKGROUND_QUEUES};

// The opcodes that eBPF adds to classic BPF.
const BPF_ALU64: u32 = 0x07;
const BPF_MOV: u32 = 0xb0;
const BPF_EXIT: u32 = 0x90;

/// Receives the bytes that are loaded from the packet, and holds the result.
const RESULT: u8 = 0;
const ARGUMENT: u8 = 1;
/// The register in which loads expect the packet.
const PACKET: u8 = 6;
const SENDER: u8 = 7;

// Offsets in the IPv4 header. Blocks have 256 addresses, so the third byte of an address tells nodes apart, and the
// fourth tells the tasks of a node apart.
const TRAFFIC_CLASS: u32 = 1;
const SOURCE_TASK: u32 = 15;
const DESTINATION_NODE: u32 = 18;

/// `struct bpf_insn`.
#[repr(C)]
struct Instruction {
    code: u8,
    registers: u8,
    jump: i16,
    constant: u32,
}

/// The first fields of `union bpf_attr` for `BPF_PROG_LOAD`.
#[repr(C)]
struct LoadRequest {
    kind: u32,
    length: u32,
    instructions: u64,
    licence: u64,
}

/// An instruction that combines the register [`RESULT`] with a constant.
fn with_constant(code: u32, constant: u32) -> Instruction {
    Instruction { code: (code | BPF_K) as u8, registers: RESULT, jump: 0, constant }
}

fn with_register(code: u32, destination: u8, source: u8) -> Instruction {
    Instruction { code: (code | BPF_X) as u8, registers: source << 4 | destination, jump: 0, constant: 0 }
}

/// Returns 0 for a foreground packet. For a background packet, it returns one of the following queues, which
/// depends on the sending task and the receiving node.
fn instructions() -> Vec<Instruction> {
    let load_byte = |offset| with_constant(BPF_LD | BPF_ABS | BPF_B, offset);
    let skip_if = |dscp: u8, jump| Instruction { jump, ..with_constant(BPF_JMP | BPF_JEQ, dscp.into()) };
    let exit = || with_constant(BPF_JMP | BPF_EXIT, 0);
    let [first_dscp, second_dscp] = BACKGROUND_DSCPS;
    vec![
        with_register(BPF_ALU64 | BPF_MOV, PACKET, ARGUMENT),
        load_byte(TRAFFIC_CLASS),
        with_constant(BPF_ALU | BPF_RSH, 2),
        skip_if(first_dscp, 3),
        skip_if(second_dscp, 2),
        with_constant(BPF_ALU | BPF_MOV, 0),
        exit(),
        // With the factor, neighbouring tasks that send to neighbouring nodes get different queues.
        load_byte(SOURCE_TASK),
        with_constant(BPF_ALU | BPF_MUL, 3),
        with_register(BPF_ALU | BPF_MOV, SENDER, RESULT),
        load_byte(DESTINATION_NODE),
        with_register(BPF_ALU | BPF_ADD, RESULT, SENDER),
        with_constant(BPF_ALU | BPF_MOD, BACKGROUND_QUEUES),
        with_constant(BPF_ALU | BPF_ADD, 1),
        exit(),
    ]
}

/// Loads the program into the kernel. This fails where eBPF is forbidden, as it is in most containers.
pub(super) fn load() -> io::Result<OwnedFd> {
    const PROG_LOAD: libc::c_int = 5;
    const SOCKET_FILTER: u32 = 1;
    let instructions = instructions();
    let request = LoadRequest {
        kind: SOCKET_FILTER,
        length: instructions.len() as u32,
        instructions: instructions.as_ptr() as u64,
        licence: c"Apache-2.0".as_ptr() as u64,
    };
    // SAFETY: the request has this size, and what it points at outlives the call.
    let loaded =
        unsafe { libc::syscall(libc::SYS_bpf, PROG_LOAD, &raw const request, size_of_val(&request)) };
    let number = Errno::result(loaded)? as RawFd;
    // SAFETY: the kernel has just opened this descriptor.
    Ok(unsafe { OwnedFd::from_raw_fd(number) })
}

/// Attaches the program for the rest of the device's life. The kernel takes its result modulo the number of open
/// queues, so all packets wait in the first queue while no worker runs.
pub(super) fn attach(device: &impl AsRawFd, program: &OwnedFd) -> io::Result<()> {
    let number = program.as_raw_fd();
    // SAFETY: the kernel reads one `int`.
    Errno::result(unsafe { libc::ioctl(device.as_raw_fd(), libc::TUNSETSTEERINGEBPF, &raw const number) })?;
    Ok(())
}
