//! Gives each task with a private network its address, and asks for more blocks when they run short.

use model::{job::container::Network, network::NodeNetwork, task::Cause};

use crate::{
    network::addresses::{AddressBook, Assignment, Holder, TaskAddress},
    node::{
        NodeCore,
        task::{Task, WaitsFor},
    },
    record::CopyId,
};

/// How often a task that waits for an address checks whether one has rested for long enough.
const RETRY_INTERVAL_MS: u64 = 1_000;

impl Task {
    /// The task's address, as long as the task holds resources.
    pub(crate) fn address(&self) -> Option<TaskAddress> {
        self.record.address.filter(|_| self.holds_resources())
    }

    fn as_holder(&self) -> Holder {
        let spec = &self.record.spec;
        Holder {
            job: spec.job.base(),
            index: self.record.key.index,
            group: self.group.clone(),
            has_volumes: spec.container.kept_volumes().next().is_some(),
        }
    }
}

impl NodeCore {
    /// The node's blocks and addresses, to be saved for the next agent.
    pub fn address_book(&self) -> &AddressBook {
        &self.config.addresses
    }

    /// Enters the addresses of the restored tasks into the book, which may be older than their records.
    pub(crate) fn restore_addresses(&mut self) {
        for task in self.tasks.values() {
            if let Some(address) = task.address() {
                self.config.addresses.hold(address, task.as_holder());
            }
        }
    }

    /// Allocates an address if the task needs one, or has one in a retired block. Returns whether the task can
    /// start with what it has now.
    pub(crate) fn allocate_address(&mut self, copy: CopyId) -> bool {
        let Some(task) = self.tasks.get_mut(&copy) else { return false };
        let book = &mut self.config.addresses;
        let is_private = task.record.spec.container.network == Network::Private && !task.is_alloc();
        if !is_private || task.record.address.is_some_and(|address| book.is_active(address.ip)) {
            return true;
        }
        if let Some(address) = book.allocate(task.as_holder(), self.now.wall_ms) {
            task.record.address = Some(address);
            task.unsaved = true;
            self.dirty.extend(task.accepting.is_none().then_some(copy.key));
        }
        let can_start = task.record.address.is_some_and(|address| book.blocks().contains(address.ip));
        if book.needs_block(self.now.wall_ms) {
            let wanted = book.blocks().active.len() + 1;
            self.set_info(|node| &mut node.network.wanted_blocks, wanted);
        }
        can_start
    }

    pub(crate) fn wait_for_address(&mut self, copy: CopyId) {
        if let Some(task) = self.tasks.get_mut(&copy) {
            task.not_before = self.now.mono_ms + RETRY_INTERVAL_MS;
        }
        self.wait_for(copy, WaitsFor::Address);
    }

    /// Releases the addresses of tasks that have ended or left. Called after every event.
    pub(crate) fn release_addresses(&mut self) {
        let book = &mut self.config.addresses;
        let in_use = self.tasks.values().filter_map(Task::address).map(|address| address.ip);
        if in_use.clone().count() != book.in_use().count() {
            book.release_others(&in_use.collect(), self.now.wall_ms);
        }
        // The retired blocks are given back together, because the routes to their tasks depend on the node's
        // address in the first of them.
        let mut emptied = book.blocks().retired.clone();
        emptied.retain(|_| book.in_use().all(|address| book.is_active(address)));
        self.set_info(|node| &mut node.network.emptied_blocks, emptied);
    }

    pub(crate) fn on_blocks_assigned(&mut self, assignment: Assignment) {
        self.config.addresses.assign(assignment);
        // This happens only if a recovery of the cell has lost the entry that assigned the block.
        let blocks = self.config.addresses.blocks();
        let is_foreign = |task: &Task| task.address().is_some_and(|address| !blocks.contains(address.ip));
        for copy in
            self.copies_where(|task| (task.run.is_some() || task.sleep.is_asleep()) && is_foreign(task))
        {
            self.end_and_restart(copy, Cause::Stopped, "its address no longer belongs to this node");
        }
        self.retry_waiting(WaitsFor::Address);
    }

    pub(crate) fn on_network_examined(&mut self, found: NodeNetwork) {
        let NodeNetwork { wanted_blocks, emptied_blocks, .. } = self.config.node.network.clone();
        self.set_info(|node| &mut node.network, NodeNetwork { wanted_blocks, emptied_blocks, ..found });
    }
}
