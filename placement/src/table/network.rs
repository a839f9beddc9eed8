//! What tasks need from a node's network: an address, or particular ports of the node.

use model::{
    job::{Band, Template, container::Network},
    obstacle::{Infeasible, MAX_SHOWN_BYTES},
    resources::Resources,
    util::text::truncate,
};

use super::{Demand, PORTS, Table, mask_of, row_set::Slot};
use crate::view::{NodeView, host_ports};

impl Table {
    /// Returns the demand of a whole task: its request and its network.
    pub(crate) fn task_demand(&self, band: Band, task: &Template, request: &Resources) -> Demand {
        with_network(self.demand(band, request), task)
    }

    /// Returns what a task in an alloc needs from the node. Its limits count against the alloc.
    pub(crate) fn network_demand(&self, band: Band, task: &Template) -> Demand {
        with_network(self.demand(band, &Resources::default()), task)
    }

    pub(super) fn read_network(&mut self, row: usize, node: &NodeView) {
        let copies = node.tasks.values().filter(|copy| copy.state.holds_resources());
        let offered = node.offers.values().flat_map(|offer| offer.fixed_ports.iter().copied());
        self.rows[row].host_ports = copies.flat_map(host_ports).chain(offered).collect();
        let problem = node.info.as_ref().and_then(|info| info.network.problem.as_ref());
        self.rows[row].network_problem =
            problem.map(|problem| truncate(format!("{}; {}", problem.text, problem.hint), MAX_SHOWN_BYTES));
        let Slot { block, bit } = self.place(row);
        match problem {
            Some(_) => self.blocks[block].without_network |= bit,
            None => self.blocks[block].without_network &= !bit,
        }
    }

    /// Returns the rows of a block that have a `network_obstacle`.
    #[inline]
    pub(crate) fn network_misfits(&self, block: usize, demand: &Demand) -> u64 {
        let block = &self.blocks[block];
        if demand.needs_address {
            return block.without_network;
        }
        if demand.fixed_ports.is_empty() {
            return 0;
        }
        mask_of(block.rows.clone().map(|row| self.network_obstacle(row, demand).is_some()))
    }

    /// Returns why the row's network cannot take the task. No task is preempted for a port.
    pub(crate) fn network_obstacle(&self, row: usize, demand: &Demand) -> Option<Infeasible> {
        let row = &self.rows[row];
        if demand.needs_address {
            return row.network_problem.clone().map(Infeasible::NoTaskNetwork);
        }
        let taken = demand.fixed_ports.iter().copied().find(|port| row.host_ports.contains(port));
        taken.map(Infeasible::HostPortTaken)
    }

    /// Removes one claim to each of these ports, and returns the ports that had one.
    pub(super) fn release_ports(&mut self, row: usize, ports: impl Iterator<Item = u16>) -> Vec<u16> {
        let held = &mut self.rows[row].host_ports;
        let release = |port: u16| {
            let position = held.iter().position(|other| *other == port)?;
            Some(held.swap_remove(position))
        };
        ports.filter_map(release).collect()
    }
}

fn with_network(mut demand: Demand, task: &Template) -> Demand {
    match task.container.network {
        Network::Private => demand.needs_address = true,
        Network::Host => {
            demand.amounts[PORTS] = task.ports.len() as i64;
            demand.fixed_ports = task.fixed_ports().into_values().collect();
        }
        Network::None => {}
    }
    demand
}
