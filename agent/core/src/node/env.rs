//! What the runner needs to start a container, with its environment variables.

use std::{
    collections::BTreeMap,
    net::{Ipv4Addr, SocketAddrV4},
};

use super::{NodeCore, task::Task};
use crate::{
    event::{Action, StartRun},
    record::CopyId,
};

impl NodeCore {
    /// The action that starts a task's current run.
    pub(crate) fn start_run(&self, copy: CopyId) -> Option<Action> {
        let task = self.tasks.get(&copy)?;
        let run = task.run_id()?;
        debug_assert!(!task.unsaved, "the record of a task is written before its run starts");
        let spec = &task.record.spec;
        let default_hostname = || format!("{}-{}", spec.job.name.replace('.', "-"), copy.key.index);
        Some(Action::Start(Box::new(StartRun {
            run,
            version: task.record.version,
            spec: self.spec_with_shared_hosts(task),
            hostname: spec.container.hostname.clone().unwrap_or_else(default_hostname),
            env: self.environment(task),
            address: task.record.address,
            ports: task.record.ports.clone(),
            devices: self.devices_of(task).cloned().collect(),
            alloc: task.alloc().map(|alloc| (alloc, self.cpu_quota(task))),
            main_run: self.main_task(task).and_then(Task::run_id),
            kill_at_ms: task.lease.granted.map(|(_, kill_at)| kill_at),
        })))
    }

    /// The address at which other tasks reach this one.
    fn address_in_cell(&self, task: &Task) -> Option<Ipv4Addr> {
        let task = self.network_owner(task).unwrap_or(task);
        match task.record.spec.container.network.is_host() {
            true => {
                let advertised = || Some(*self.config.node.addr.parse::<SocketAddrV4>().ok()?.ip());
                self.config.addresses.blocks().mesh_address().or_else(advertised)
            }
            false => task.record.address.map(|address| address.ip),
        }
    }

    /// The task's variables, overridden by covey's, so that a task cannot pretend to be another.
    fn environment(&self, task: &Task) -> BTreeMap<String, String> {
        let spec = &task.record.spec;
        let mut env: BTreeMap<_, _> = self.devices_of(task).flat_map(|device| device.env.clone()).collect();
        env.extend(spec.env.clone());
        for (name, _) in spec.request.countable() {
            let devices = self.devices_of(task).filter(|device| device.resource == name);
            let paths: Vec<&str> = devices.map(|device| &*device.path).collect();
            env.extend(
                (!paths.is_empty()).then(|| (format!("DEVICE_{}", name.replace('-', "_")), paths.join(","))),
            );
        }
        for (name, port) in &task.record.ports {
            env.insert(format!("PORT_{name}"), port.to_string());
        }
        // The job may have been scaled since the task was offered.
        let listed = self.services.get(&spec.job).filter(|_| task.record.run > 0);
        let own = [
            ("COVEY_COUNT", listed.map_or(spec.count, |service| service.count).to_string()),
            ("COVEY_ADDRESS", self.address_in_cell(task).unwrap_or(Ipv4Addr::LOCALHOST).to_string()),
            ("COVEY_CELL", self.config.cell.clone()),
            ("COVEY_OWNER", spec.job.owner.clone()),
            ("COVEY_JOB", spec.job.name.clone()),
            ("COVEY_INDEX", task.record.key.index.to_string()),
            ("COVEY_GENERATION", task.record.generation.to_string()),
            ("COVEY_NODE", self.config.node.name.clone()),
            ("COVEY_GRACE_MS", spec.grace_ms.to_string()),
        ];
        env.extend(own.map(|(name, value)| (name.to_string(), value)));
        env.extend(
            task.lease.granted.map(|(token, _)| ("COVEY_FENCING_TOKEN".to_string(), token.to_string())),
        );
        env
    }
}
