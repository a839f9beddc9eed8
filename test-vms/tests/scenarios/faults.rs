//! Scenarios in which machines, agents, disks or the network fail.

pub(crate) mod agent_killed;
pub(crate) mod all_off_and_on;
pub(crate) mod cut_off;
pub(crate) mod disk_hangs;
pub(crate) mod former_voter;
pub(crate) mod ledger_damaged;
pub(crate) mod linearizable;
pub(crate) mod new_addresses;
pub(crate) mod node_crashed;
pub(crate) mod one_way;
pub(crate) mod placer_crashed;
pub(crate) mod split;
pub(crate) mod standby_reports;
pub(crate) mod voters_crashed;
pub(crate) mod wrong_clocks;
