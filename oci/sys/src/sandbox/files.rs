//! Restricts paths with Landlock. Dropping capabilities is not enough, because root owns most files of a node.

use std::path::Path;

use landlock::{
    ABI, Access as _, AccessFs, CompatLevel, Compatible as _, Ruleset, RulesetAttr as _,
    RulesetCreatedAttr as _, RulesetError, path_beneath_rules,
};

/// In a static binary, some crates read these devices instead of calling `getrandom`.
pub(crate) const RANDOM_DEVICES: [&str; 2] = ["/dev/random", "/dev/urandom"];

/// The files and directory trees that a process may access. A path that cannot be opened grants nothing, and a
/// single file is no longer accessible once it has been replaced. A kernel without Landlock enforces nothing.
#[derive(Debug, Clone, Copy)]
pub struct Paths<'a> {
    pub readable: &'a [&'a Path],
    /// These paths are readable too.
    pub writable: &'a [&'a Path],
}

impl Paths<'_> {
    pub(crate) fn enforce(&self) -> Result<(), RulesetError> {
        let all = AccessFs::from_all(ABI::V3);
        Ruleset::default()
            // Before Linux 5.19, Landlock lacks `Refer` and forbids every move between directories, so it is not used.
            .set_compatibility(CompatLevel::SoftRequirement)
            .handle_access(AccessFs::Refer)?
            .set_compatibility(CompatLevel::BestEffort)
            .handle_access(all)?
            .create()?
            .add_rules(path_beneath_rules(RANDOM_DEVICES, AccessFs::ReadFile))?
            .add_rules(path_beneath_rules(self.readable, AccessFs::ReadFile | AccessFs::ReadDir))?
            .add_rules(path_beneath_rules(self.writable, all))?
            .restrict_self()
            .map(drop)
    }
}
