//! Faults of machines that do more than crash. They last until [`Simulation::end_faults`].

pub(super) mod clock;
pub(super) mod disk;
pub(super) mod pause;
pub(super) mod revert;

use std::collections::BTreeSet;

use model::ids::NodeId;

use super::simulation::Simulation;
use crate::runtime::{chance, random_in};

impl Simulation {
    /// Gives a machine a wrong clock, a pause, or a disk that rejects writes.
    pub(super) fn inject_lasting_fault(&mut self, id: NodeId) {
        match random_in(0..6) {
            0 => self.clock_ahead(id),
            1 => self.clock_behind(id),
            2..4 => self.pause(id),
            4 => self.fail_disk(id),
            _ => self.fill_disk(id),
        }
    }

    pub(super) async fn end_lasting_faults(&mut self) {
        self.end_time_faults();
        self.end_disk_faults().await;
    }

    /// Injects any fault that takes no data from a disk. A late node may also join, which changes the voters.
    pub(super) async fn inject_fault(&mut self, id: NodeId) {
        match random_in(0..20) {
            0..2 => self.crash(id, false),
            2..6 => self.crash(id, true),
            6..8 => self.partition(&BTreeSet::from([id]), chance(800)),
            8 => {
                let other = self.any_node();
                if other != id {
                    self.cut_between(id, other);
                }
            }
            9 => self.set_loss(random_in(10..250)),
            10 => self.world.lock().unwrap().break_any_stream(),
            11 => self.join().await,
            _ => self.inject_lasting_fault(id),
        }
    }

    /// Repairs the network, the clocks and the disks, and starts all machines.
    pub(super) async fn end_faults(&mut self) {
        self.set_loss(0);
        self.heal();
        self.end_lasting_faults().await;
        self.start_all().await;
    }
}
