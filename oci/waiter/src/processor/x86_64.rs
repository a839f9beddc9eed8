//! On x86-64 the waiter runs before the C library, and makes its system calls directly.

use core::arch::asm;
use core::ffi::{c_char, c_long};

/// Makes a raw system call. Returns the result, or the negated `errno`.
///
/// # Safety
/// The arguments must be valid for the system call.
pub(crate) unsafe fn system_call(number: c_long, [a, b, c, d, e, f]: [usize; 6]) -> isize {
    let result: isize;
    // SAFETY: guaranteed by the caller.
    unsafe {
        asm!(
            "syscall",
            inlateout("rax") number as isize => result,
            in("rdi") a, in("rsi") b, in("rdx") c, in("r10") d, in("r8") e, in("r9") f,
            lateout("rcx") _, lateout("r11") _,
            options(nostack),
        );
    }
    result
}

/// The program's entry point. It never returns.
///
/// # Safety
/// It may only be used as the linker's entry symbol (`-e`), because it needs the stack exactly as the kernel
/// set it up.
#[unsafe(naked)]
#[unsafe(no_mangle)]
unsafe extern "C" fn covey_entry() -> ! {
    core::arch::naked_asm!(
        // `_start` needs the stack and rdx unchanged.
        "mov rdi, rsp",
        "push rdx",
        "sub rsp, 8",
        "call {run_if_waiter}",
        "call {prepare_relocations}",
        "add rsp, 8",
        "pop rdx",
        "jmp {start}",
        run_if_waiter = sym run_if_waiter,
        prepare_relocations = sym prepare_relocations,
        start = sym _start,
    )
}

unsafe extern "C" {
    /// The C library's entry point.
    fn _start();
}

/// `stack` points at argc; argv follows.
unsafe extern "C" fn run_if_waiter(stack: *const usize) {
    // SAFETY: a new program's stack holds argc, followed by argv with NUL-terminated strings.
    unsafe { crate::run_if_waiter(core::slice::from_raw_parts(stack.add(1).cast::<*const c_char>(), *stack)) }
}

/// Prefaults the 300 pages that the C library is about to relocate, which takes half as long as faulting them
/// in one by one. Kernels before 5.14 reject the call, which is harmless.
extern "C" fn prepare_relocations() {
    let (start, end): (usize, usize);
    // SAFETY: linkers define these symbols before and after `.data.rel.ro`. The call changes no content.
    unsafe {
        asm!("lea {}, [rip + __init_array_start]", "lea {}, [rip + _DYNAMIC]", out(reg) start, out(reg) end);
        let page = start & !0xfff;
        let advice = libc::MADV_POPULATE_WRITE as usize;
        system_call(libc::SYS_madvise, [page, end.saturating_sub(page), advice, 0, 0, 0]);
    }
}
