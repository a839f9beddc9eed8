//! Compiles rules into a seccomp filter.
//!
//! The filter is a plain list. The kernel caches the verdict for each call that is allowed without conditions, so
//! the length of the list does not slow down those calls.

use std::io;

use libc::{BPF_ABS, BPF_ALU, BPF_AND, BPF_JEQ, BPF_JMP, BPF_K, BPF_LD, BPF_RET, BPF_W, c_long, sock_filter};

use crate::{checked, processor};

/// Offsets in the kernel's `seccomp_data`.
const NUMBER_OFFSET: u32 = 0;
const ARCHITECTURE_OFFSET: u32 = 4;
const ARGUMENTS_OFFSET: u32 = 16;
const ARGUMENT_BYTES: u32 = 8;
const INSTRUCTIONS_PER_CONDITION: usize = 3;
const REFUSE: u32 = libc::SECCOMP_RET_ERRNO | libc::ENOSYS as u32;

/// Allows a system call if all conditions hold. A call may have several rules.
pub(crate) struct Rule {
    call: c_long,
    conditions: Vec<Condition>,
}

/// A test of an argument's lower 32 bits. It suits only arguments whose upper bits the kernel ignores.
struct Condition {
    argument: u32,
    mask: u32,
    value: u32,
}

impl Rule {
    pub(crate) fn allow(call: c_long) -> Rule {
        Rule { call, conditions: Vec::new() }
    }

    /// Requires that the argument with this index equals `value`.
    pub(crate) fn when(self, argument: u32, value: u32) -> Rule {
        self.when_bits(argument, u32::MAX, value)
    }

    /// Requires that the bits of the argument that `mask` selects equal `value`.
    pub(crate) fn when_bits(mut self, argument: u32, mask: u32, value: u32) -> Rule {
        self.conditions.push(Condition { argument, mask, value });
        self
    }

    fn append_to(&self, program: &mut Vec<sock_filter>) {
        let mut remaining = self.conditions.len() * INSTRUCTIONS_PER_CONDITION + 1;
        program.push(load(NUMBER_OFFSET));
        program.push(skip_unless(self.call as u32, remaining));
        for condition in &self.conditions {
            remaining -= INSTRUCTIONS_PER_CONDITION;
            program.push(load(ARGUMENTS_OFFSET + condition.argument * ARGUMENT_BYTES));
            program.push(instruction(BPF_ALU | BPF_AND | BPF_K, condition.mask));
            program.push(skip_unless(condition.value, remaining));
        }
        program.push(instruction(BPF_RET | BPF_K, libc::SECCOMP_RET_ALLOW));
    }
}

fn instruction(code: u32, k: u32) -> sock_filter {
    sock_filter { code: code as u16, jt: 0, jf: 0, k }
}

fn load(offset: u32) -> sock_filter {
    instruction(BPF_LD | BPF_W | BPF_ABS, offset)
}

/// Skips `count` instructions unless the loaded word equals `value`.
fn skip_unless(value: u32, count: usize) -> sock_filter {
    sock_filter { jf: count as u8, ..instruction(BPF_JMP | BPF_JEQ | BPF_K, value) }
}

fn compile(rules: &[Rule]) -> Vec<sock_filter> {
    let refuse = instruction(BPF_RET | BPF_K, REFUSE);
    // The numbers mean other calls in the processor's 32-bit mode.
    let skip_if_native =
        sock_filter { jt: 1, ..instruction(BPF_JMP | BPF_JEQ | BPF_K, processor::ARCHITECTURE) };
    let mut program = vec![load(ARCHITECTURE_OFFSET), skip_if_native, refuse];
    for rule in rules {
        rule.append_to(&mut program);
    }
    program.push(refuse);
    program
}

/// Installs the filter in all threads. Needs `no_new_privs`.
pub(crate) fn install(rules: &[Rule]) -> io::Result<()> {
    let mut instructions = compile(rules);
    let len = u16::try_from(instructions.len()).map_err(io::Error::other)?;
    let program = libc::sock_fprog { len, filter: instructions.as_mut_ptr() };
    let flags = libc::SECCOMP_FILTER_FLAG_TSYNC;
    // SAFETY: the kernel copies the program and does not change it.
    let result =
        unsafe { libc::syscall(libc::SYS_seccomp, libc::SECCOMP_SET_MODE_FILTER, flags, &raw const program) };
    match checked(result)? {
        0 => Ok(()),
        thread => Err(io::Error::other(format!("thread {thread} has another filter"))),
    }
}
