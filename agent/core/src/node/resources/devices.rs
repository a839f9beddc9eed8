//! Allocates devices to tasks. Admission only counts devices. Specific ones are assigned before a task's
//! first run, after its victims have left.

use std::collections::{BTreeMap, BTreeSet};

use model::error::Refusal;

use crate::{
    device::Device,
    event::{Action, of_node},
    node::{NodeCore, task::Task},
    record::CopyId,
};

/// The labels `RESOURCE.model`. Different models are joined by `+`, so that no task that requires one gets another.
fn model_labels(devices: &[Device]) -> impl Iterator<Item = (String, String)> {
    let mut models: BTreeMap<&str, BTreeSet<Option<&str>>> = BTreeMap::new();
    devices
        .iter()
        .for_each(|device| _ = models.entry(&device.resource).or_default().insert(device.model.as_deref()));
    models.into_iter().filter_map(|(name, models)| {
        Some((format!("{name}.model"), models.into_iter().collect::<Option<Vec<_>>>()?.join("+")))
    })
}

impl NodeCore {
    pub(crate) fn on_devices_changed(&mut self, devices: Vec<Device>) {
        if self.config.devices == devices {
            return;
        }
        let before = std::mem::replace(&mut self.config.devices, devices);
        let now = &self.config.devices;
        for (kind, what, some, others) in
            [("device_lost", "has disappeared", &before, now), ("device_found", "was found", now, &before)]
        {
            for device in some.iter().filter(|device| others.iter().all(|other| other.path != device.path)) {
                let text = format!("the {} {} {what}", device.resource, device.path);
                self.out.push(Action::RecordEvent(of_node(kind, &self.config.node.name, text).into()));
            }
        }
        self.publish_devices(&before);
        self.node_changed = true;
        self.end_tasks_of_lost_devices();
    }

    /// Adds the devices to the node's capacity and labels, without overwriting labels set by the operator.
    pub(crate) fn publish_devices(&mut self, before: &[Device]) {
        self.device_resources.extend(self.config.devices.iter().map(|device| device.resource.clone()));
        let counts = self.device_counts();
        let node = &mut self.config.node;
        node.capacity.0.extend(counts);
        model_labels(before)
            .for_each(|(label, model)| node.labels.retain(|key, value| (key, &*value) != (&label, &model)));
        model_labels(&self.config.devices)
            .for_each(|(label, model)| _ = node.labels.entry(label).or_insert(model));
    }

    pub(crate) fn device_counts(&self) -> Vec<(String, u64)> {
        let count =
            |name: &String| self.config.devices.iter().filter(|device| device.resource == *name).count();
        self.device_resources.iter().map(|name| (name.clone(), count(name) as u64)).collect()
    }

    pub(crate) fn devices_of(&self, task: &Task) -> impl Iterator<Item = &Device> {
        self.config.devices.iter().filter(|device| task.record.devices.contains(&device.path))
    }

    /// Removes the tasks whose devices have disappeared, so that the placer reschedules them. This does not
    /// count as a task failure.
    pub(crate) fn end_tasks_of_lost_devices(&mut self) {
        let is_lost = |path: &&String| self.config.devices.iter().all(|device| device.path != **path);
        let live = self.tasks.iter().filter(|(_, task)| task.record.outcome.is_none());
        let lost =
            live.filter_map(|(copy, task)| Some((*copy, task.record.devices.iter().find(is_lost)?.clone())));
        for (copy, path) in lost.collect::<Vec<_>>() {
            self.end_for_good(copy, format!("its device {path} has disappeared"));
        }
    }

    /// Allocates devices to a task that has none yet.
    ///
    /// # Errors
    /// Returns a user-facing reason if devices have disappeared since the task was accepted.
    pub(crate) fn allocate_devices(&mut self, copy: CopyId) -> Result<(), Refusal> {
        let Some(task) = self.tasks.get(&copy).filter(|task| task.record.devices.is_empty()) else {
            return Ok(());
        };
        let holders = || self.tasks.values().filter(|other| other.holds_resources());
        let is_free = |device: &&Device| !holders().any(|other| other.record.devices.contains(&device.path));
        let mut paths = Vec::new();
        for (name, wanted) in
            task.record.spec.request.countable().filter(|(name, _)| self.device_resources.contains(*name))
        {
            let mut free =
                self.config.devices.iter().filter(|device| device.resource == name).filter(is_free);
            for _ in 0..wanted {
                let gone = || Refusal::failed(format!("the node has no free {name} any more"));
                paths.push(free.next().ok_or_else(gone)?.path.clone());
            }
        }
        if let Some(task) = self.tasks.get_mut(&copy).filter(|_| !paths.is_empty()) {
            let text = format!("has {}", paths.join(", "));
            task.record.devices = paths;
            task.unsaved = true;
            self.record_event(copy, "devices", text);
        }
        Ok(())
    }
}
