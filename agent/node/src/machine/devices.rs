//! Finds the devices of the node, and notices when they come and go (docs/placement.md).

#[cfg(test)]
mod tests;

use std::{
    collections::BTreeSet,
    fs::{self, File},
    io::{self, Read},
    os::unix::fs::FileTypeExt,
    path::PathBuf,
    time::Duration,
};

use agent_core::{device::Device, event::Event};
use agent_member::handles::node_handle::NodeHandle;
use model::{job::name::is_label, resources::Resources};
use serde_json::Value;

use crate::machine::labels;

/// How often the files of known devices are checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const SEARCH_INTERVAL: Duration = Duration::from_secs(30);
const MAX_DEVICES: usize = 1024;
const GPU: &str = "gpu";

/// Where devices come from.
#[derive(Clone)]
pub struct Sources {
    /// `/`, except in tests.
    root: PathBuf,
    declared: Vec<Device>,
    /// The resources that the operator has declared, either with devices or as a number. Device detection
    /// skips them.
    manual: BTreeSet<String>,
}

/// Watches the devices, and tells the node's core about each change.
pub async fn watch(sources: Sources, node: NodeHandle) {
    let mut known = Vec::new();
    loop {
        let search = sources.clone();
        // The warnings were already reported at startup.
        let Ok(mut found) = tokio::task::spawn_blocking(move || search.find(&mut Vec::new())).await else {
            return;
        };
        // Keep known devices that are still present, so that no task is stopped because a CDI file is being
        // rewritten.
        known.retain(|old: &Device| {
            sources.is_present(&old.path) && !found.iter().any(|new| overlap(old, new))
        });
        found.append(&mut known);
        known = found;
        node.tell(Event::DevicesChanged(known.clone()));
        let interval =
            if known.is_empty() && sources.declared.is_empty() { SEARCH_INTERVAL } else { CHECK_INTERVAL };
        for _ in 0..SEARCH_INTERVAL.as_secs() / interval.as_secs() {
            tokio::time::sleep(interval).await;
            let is_known = |device: &Device| known.iter().any(|other| other.path == device.path);
            if known
                .iter()
                .chain(&sources.declared)
                .any(|device| sources.is_present(&device.path) != is_known(device))
            {
                break;
            }
        }
    }
}

fn device(resource: &str, path: &str) -> Device {
    Device {
        resource: resource.into(),
        path: path.into(),
        files: [(path.into(), path.into())].into(),
        ..Device::default()
    }
}

/// Whether either device's files give access to the other device.
fn overlap(one: &Device, other: &Device) -> bool {
    one.files.values().any(|file| *file == other.path) || other.files.values().any(|file| *file == one.path)
}

impl Sources {
    /// `devices` has the resource name and the path of each device that the operator has declared.
    pub fn new(devices: &[(String, String)], capacity: &Resources) -> Sources {
        let names = devices.iter().map(|(name, _)| name).chain(capacity.0.keys());
        let declared = devices.iter().map(|(name, path)| device(name, path)).collect();
        Sources { root: "/".into(), declared, manual: names.cloned().collect() }
    }

    /// Returns the devices that are present. If a device is described more than once, the first description
    /// wins.
    pub fn find(&self, warnings: &mut Vec<String>) -> Vec<Device> {
        for Device { resource, path, .. } in
            self.declared.iter().filter(|device| !self.is_present(&device.path))
        {
            warnings.push(format!(
                "the {resource} {path} is missing, or is not a device: it will be counted when it appears"
            ));
        }
        let detected = [self.cdi(warnings), self.nvidia(), self.dri()].into_iter().flatten();
        let detected = detected.filter(|device| !self.manual.contains(&device.resource));
        let mut all: Vec<Device> = Vec::new();
        for mut device in self.declared.iter().cloned().chain(detected).take(MAX_DEVICES) {
            if self.is_present(&device.path) && !all.iter().any(|known| overlap(known, &device)) {
                device.files.retain(|_, file| self.is_present(file));
                device.model = self.model(&device.path);
                all.push(device);
            }
        }
        all
    }

    fn nvidia(&self) -> Vec<Device> {
        let shared = ["/dev/nvidiactl", "/dev/nvidia-uvm", "/dev/nvidia-uvm-tools"];
        let mut all = self.numbered("/dev", "/dev/nvidia");
        all.iter_mut().for_each(|gpu| gpu.files.extend(shared.map(|path| (path.into(), path.into()))));
        all
    }

    /// Finds GPUs by their DRI render nodes. `card*` is skipped because it controls the display.
    fn dri(&self) -> Vec<Device> {
        let mut all = self.numbered("/dev/dri", "/dev/dri/renderD");
        all.retain_mut(|gpu| {
            let driver = self.drm(&gpu.path, "DRIVER=").unwrap_or_default();
            gpu.files.extend((driver == "amdgpu").then(|| ("/dev/kfd".into(), "/dev/kfd".into())));
            // NVIDIA GPUs are found as `/dev/nvidia*`, and the other drivers here do not support compute.
            !["nvidia", "virtio-pci", "virtio_gpu", "vmwgfx", ""].contains(&driver.as_str())
        });
        all
    }

    /// Returns a device's model: the name reported by NVIDIA's driver, or else the PCI ID.
    fn model(&self, path: &str) -> Option<String> {
        let Some(minor) = path.strip_prefix("/dev/nvidia") else {
            return self.drm(path, "PCI_ID=").map(|id| id.to_ascii_lowercase());
        };
        let mut files = self.list("/proc/driver/nvidia/gpus").into_iter().map(|dir| dir + "/information");
        let file = files.find(|file| self.field(file, "Device Minor:").as_deref() == Some(minor))?;
        labels::value(&self.field(&file, "Model:")?)
    }

    fn drm(&self, path: &str, key: &str) -> Option<String> {
        self.field(&format!("/sys/class/drm/{}/device/uevent", path.strip_prefix("/dev/dri/")?), key)
    }

    /// The rest of the line that begins with `key`.
    fn field(&self, file: &str, key: &str) -> Option<String> {
        let text = fs::read_to_string(self.at(file)).ok()?;
        text.lines().find_map(|line| Some(line.strip_prefix(key)?.trim().into()))
    }

    /// Returns a GPU for each path in `dir` that consists of `prefix` and a number.
    fn numbered(&self, dir: &str, prefix: &str) -> Vec<Device> {
        let is_numbered =
            |path: &&String| path.strip_prefix(prefix).is_some_and(|rest| rest.parse::<u32>().is_ok());
        self.list(dir).iter().filter(is_numbered).map(|path| device(GPU, path)).collect()
    }

    fn list(&self, dir: &str) -> BTreeSet<String> {
        let entries = fs::read_dir(self.at(dir)).into_iter().flatten().flatten();
        entries.filter_map(|entry| Some(format!("{dir}/{}", entry.file_name().to_str()?))).collect()
    }

    fn is_present(&self, path: &str) -> bool {
        let kind = fs::metadata(self.at(path)).map(|meta| meta.file_type());
        kind.is_ok_and(|kind| kind.is_char_device() || kind.is_block_device())
    }

    fn at(&self, path: &str) -> PathBuf {
        self.root.join(path.trim_start_matches('/'))
    }
}

// Reads files of the Container Device Interface: device files, mounts and variables. Hooks are not run.

/// The directories with CDI files. Generated files take precedence.
const DIRECTORIES: [&str; 2] = ["/var/run/cdi", "/etc/cdi"];
const MAX_FILE_BYTES: u64 = 1 << 20;

fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

/// The paths of an entry in the container and on the node.
fn paths<'y>(entry: &'y Value, key: &'y str) -> Option<(&'y str, &'y str)> {
    let inside = entry[key].as_str()?;
    Some((inside, entry["hostPath"].as_str().unwrap_or(inside)))
}

impl Sources {
    fn cdi(&self, warnings: &mut Vec<String>) -> Vec<Device> {
        let files = DIRECTORIES.iter().flat_map(|dir| self.list(dir));
        let mut all = Vec::new();
        for file in files.filter(|file| file.ends_with(".json") || file.ends_with(".yaml")) {
            match self.cdi_file(&file) {
                Ok(devices) => all.extend(devices),
                Err(why) => warnings.push(format!("cannot read the devices in {file}: {why}")),
            }
        }
        all
    }

    fn cdi_file(&self, path: &str) -> Result<Vec<Device>, Box<dyn std::error::Error>> {
        let file = File::open(self.at(path))?;
        if file.metadata()?.len() > MAX_FILE_BYTES {
            return Err("it is larger than 1 MiB".into());
        }
        // JSON is YAML, too.
        let text = io::read_to_string(file.take(MAX_FILE_BYTES))?;
        let spec: Value =
            serde_saphyr::from_str_with_options(&text, serde_saphyr::options! { with_snippet: false })?;
        let class = spec["kind"].as_str().and_then(|kind| Some(kind.split_once('/')?.1));
        let class = class.filter(|class| is_label(class)).ok_or("`kind` must be like vendor.com/gpu")?;
        let mut shared = Device { resource: class.into(), ..Device::default() };
        self.apply_edits(&spec["containerEdits"], &mut shared);
        let mut all = Vec::new();
        for edits in items(&spec["devices"]).iter().map(|device| &device["containerEdits"]) {
            let Some((_, path)) = paths(&edits["deviceNodes"][0], "path") else { continue };
            let mut device = Device { path: path.into(), ..shared.clone() };
            self.apply_edits(edits, &mut device);
            all.push(device);
        }
        // Single devices come before groups such as `all`, which are then left out.
        all.sort_by_key(|device| device.files.len());
        Ok(all)
    }

    fn apply_edits(&self, edits: &Value, device: &mut Device) {
        let owned = |(key, value): (&str, &str)| (key.to_owned(), value.to_owned());
        device
            .files
            .extend(items(&edits["deviceNodes"]).iter().filter_map(|node| paths(node, "path")).map(owned));
        device
            .env
            .extend(items(&edits["env"]).iter().filter_map(|pair| pair.as_str()?.split_once('=')).map(owned));
        let real = |path: &str| self.at(path).canonicalize().ok()?.into_os_string().into_string().ok();
        for (inside, outside) in
            items(&edits["mounts"]).iter().filter_map(|mount| paths(mount, "containerPath"))
        {
            let Some(source) = real(outside) else { continue };
            // This replaces the hook that runs ldconfig: programs look for libcuda.so.1, not for
            // libcuda.so.550.54.
            if let Some(((inside, _), (outside, _))) =
                inside.split_once(".so.").zip(outside.split_once(".so."))
            {
                let ends = (0..10).map(|major| format!(".so.{major}")).chain([".so".into()]);
                for end in ends.filter(|end| real(&format!("{outside}{end}")).as_ref() == Some(&source)) {
                    device.mounts.insert(format!("{inside}{end}"), source.clone());
                }
            }
            device.mounts.insert(inside.into(), source);
        }
    }
}
