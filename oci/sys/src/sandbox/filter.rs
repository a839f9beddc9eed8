//! Turns rules into a seccomp filter. A call in the processor's 32-bit mode kills the process.

use std::{collections::BTreeMap, env};

use libc::c_long;
use seccompiler::{
    BackendError, BpfProgram, SeccompAction, SeccompCmpArgLen, SeccompCmpOp, SeccompCondition, SeccompFilter,
    SeccompRule,
};

/// Allows a system call if all conditions hold. A call may have several rules.
pub(crate) struct Rule {
    call: c_long,
    conditions: Vec<Condition>,
}

/// A test of an argument's lower 32 bits. It suits only arguments whose upper bits the kernel ignores.
struct Condition {
    argument: u8,
    mask: u32,
    value: u32,
}

impl Rule {
    pub(crate) fn allow(call: c_long) -> Rule {
        Rule { call, conditions: Vec::new() }
    }

    /// Requires that the argument with this index equals `value`.
    pub(crate) fn when(self, argument: u8, value: u32) -> Rule {
        self.when_bits(argument, u32::MAX, value)
    }

    /// Requires that the bits of the argument that `mask` selects equal `value`.
    pub(crate) fn when_bits(mut self, argument: u8, mask: u32, value: u32) -> Rule {
        self.conditions.push(Condition { argument, mask, value });
        self
    }
}

impl Condition {
    fn compile(&self) -> Result<SeccompCondition, BackendError> {
        let comparison = SeccompCmpOp::MaskedEq(self.mask.into());
        SeccompCondition::new(self.argument, SeccompCmpArgLen::Dword, comparison, self.value.into())
    }
}

fn compile(rules: &[Rule]) -> Result<BpfProgram, BackendError> {
    let mut calls: BTreeMap<c_long, Vec<SeccompRule>> = BTreeMap::new();
    for rule in rules.iter().filter(|rule| !rule.conditions.is_empty()) {
        let conditions = rule.conditions.iter().map(Condition::compile).collect::<Result<_, _>>()?;
        calls.entry(rule.call).or_default().push(SeccompRule::new(conditions)?);
    }
    // An empty list allows any arguments, so it replaces the narrower rules of other groups.
    for rule in rules.iter().filter(|rule| rule.conditions.is_empty()) {
        calls.insert(rule.call, Vec::new());
    }
    let refuse = SeccompAction::Errno(libc::ENOSYS as u32);
    SeccompFilter::new(calls, refuse, SeccompAction::Allow, env::consts::ARCH.try_into()?)?.try_into()
}

/// Sets `no_new_privs` and installs the filter in all threads.
pub(crate) fn install(rules: &[Rule]) -> seccompiler::Result<()> {
    seccompiler::apply_filter_all_threads(&compile(rules)?)
}

/// Sets `no_new_privs` and installs the filter in the calling thread.
pub(crate) fn install_in_thread(rules: &[Rule]) -> seccompiler::Result<()> {
    seccompiler::apply_filter(&compile(rules)?)
}
