//! A machine that its hypervisor freezes. It runs nothing and receives nothing, and then continues where it was. Its
//! clocks then show how long the pause has lasted.

use model::ids::NodeId;

use crate::{
    runtime::{self, Group},
    whole::{simulation::Simulation, world::now_ms},
};

impl Simulation {
    /// Freezes a machine until [`Self::resume`], [`Self::end_time_faults`] or a crash. A machine that is off stays off.
    pub(in crate::whole) fn pause(&mut self, id: NodeId) {
        let groups = self.groups_of(id);
        if groups.is_empty() || self.cell.net.is_paused(id) {
            return;
        }
        groups.into_iter().for_each(runtime::pause);
        self.cell.net.set_paused(id, true);
        let world = &mut *self.world.lock().unwrap();
        world.checks.copies.machine_pauses(&world.machines[&id]);
        world.log(|_| format!("n{} is paused", id.0));
        world.count_fault("pause");
    }

    /// Lets a machine continue, if it is paused.
    pub(in crate::whole) fn resume(&mut self, id: NodeId) {
        if self.cell.net.is_paused(id) {
            self.cell.net.set_paused(id, false);
            self.groups_of(id).into_iter().for_each(runtime::resume);
            let mut world = self.world.lock().unwrap();
            world.checks.finished.machine_resumes(id, now_ms());
            world.log(|_| format!("n{} continues", id.0));
        }
    }

    /// The task groups of a machine and of its agent.
    fn groups_of(&self, id: NodeId) -> Vec<Group> {
        let power = self.world.lock().unwrap().machines[&id].power;
        power.into_iter().chain(self.cell.group(id)).collect()
    }
}
