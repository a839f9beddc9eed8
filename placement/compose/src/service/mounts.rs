//! Converts `volumes` and `tmpfs`.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
};

use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use super::{Project, Service, devices, docker_socket, dot_dots, ignore::Ignorable, nfs};
use crate::{
    FILL, InPlace,
    message::{Place, Result, clean_path},
    units::{self, label, show_size},
    variables::{PROJECT_NAME, Variables},
    yaml::Node,
};

const DEFAULT_TMPFS_BYTES: u64 = 256 << 20;
/// Paths that exist on every node and that no task should modify.
const ON_EVERY_NODE: [&str; 5] = ["/etc/localtime", "/etc/timezone", "/etc/machine-id", "/proc", "/sys"];
/// A missing path with one of these extensions is assumed to be a file.
const FILE_ENDINGS: &str =
    "cfg cnf conf config crt env html ini json key log pem properties sh sql toml txt xml yaml yml";
/// The options of the short syntax that need no note. Docker on Linux ignores the last three too.
const SILENT_OPTIONS: [&str; 6] = ["ro", "rw", "nocopy", "cached", "delegated", "consistent"];

/// An item of `volumes`.
struct Mount<'a> {
    /// The volume name or path, or `None` for an anonymous volume.
    source: Option<&'a str>,
    target: &'a str,
    is_path: bool,
    /// Where the source is on the client, unless it is a volume or a path of the node.
    client_path: Option<PathBuf>,
    read_only: bool,
    /// Whether an empty volume stays empty, instead of getting the image's files.
    no_copy: bool,
    /// The part of a named volume that is mounted.
    subpath: Option<&'a str>,
    at: &'a Place,
}

impl<'a> Mount<'a> {
    fn read(item: &'a Node) -> Result<Mount<'a>> {
        let at = &item.at;
        let Some(text) = item.as_text() else {
            let source = item.text_of("source")?;
            let target = item.need("target")?.text()?;
            let is_path = item.text_of("type")? == Some("bind");
            let subpath =
                item.get("volume").and_then(|options| options.get("subpath")).map(Node::text).transpose()?;
            let no_copy = item.get("volume").map(|options| options.flag_of("nocopy")).transpose()?.flatten();
            return Ok(Mount {
                source,
                target,
                is_path,
                client_path: item
                    .get("source")
                    .filter(|_| is_path)
                    .and_then(|node| client_path(source?, node)),
                read_only: item.flag_of("read_only")? == Some(true),
                no_copy: no_copy == Some(true),
                subpath: subpath.filter(|path| !path.is_empty()),
                at,
            });
        };
        let (source, target, options) = match text.split(':').collect::<Vec<_>>()[..] {
            [target] => (None, target, ""),
            ["", ..] => {
                return at.refuse(format!("`{text}` names nothing to mount"), "is a variable not set?");
            }
            [source, target] => (Some(source), target, ""),
            [source, target, options] => (Some(source), target, options),
            _ => return Err(at.says(format!("`{text}` must be SOURCE:TARGET[:OPTIONS]"))),
        };
        let is_path = source.is_some_and(|source| source.starts_with(['.', '/', '~']));
        Ok(Mount {
            source,
            target,
            is_path,
            client_path: source.filter(|_| is_path).and_then(|path| client_path(path, item)),
            read_only: options.split(',').any(|option| option == "ro"),
            no_copy: options.split(',').any(|option| option == "nocopy"),
            subpath: None,
            at,
        })
    }

    /// Adds a note for each option of the long syntax that differs from what covey does.
    fn note_options(&self, item: &Node, project: &mut Project<'_>) -> Result {
        let known = ["type", "source", "target", "read_only", "consistency", "bind", "volume"];
        project.note_unknown_keys("volumes", item, &known)?;
        if let Some(options) = item.get("volume") {
            project.note_unknown_keys("volumes.volume", options, &["subpath", "nocopy"])?;
        }
        let Some(options) = item.get("bind") else { return Ok(()) };
        let is_created = !self.read_only || self.client_path.is_some();
        if options.flag_of("create_host_path")?.is_some_and(|wanted| wanted != is_created) {
            let reason = "covey creates a missing directory, unless it is a read-only path of the node";
            project.note(&options.at, format!("`create_host_path` has no effect here: {reason}"));
        }
        project.note_unknown_keys("volumes.bind", options, &["create_host_path"])
    }

    /// Returns the bind mount that results if this mount's volume has these `driver_opts`.
    fn through_driver(&self, options: &'a Node) -> Result<Option<Mount<'a>>> {
        let flags = driver_flags(options)?;
        let is_bind = flags.contains(&"bind") || flags.contains(&"rbind");
        let Some(device) = options.get("device").filter(|_| is_bind) else { return Ok(None) };
        let path = device.text()?;
        if path.is_empty() {
            return device.at.refuse("the `device` of this bind is empty", "is a variable not set?");
        }
        Ok(Some(Mount {
            source: Some(path),
            is_path: true,
            client_path: client_path(path, device),
            read_only: self.read_only || flags.contains(&"ro"),
            ..*self
        }))
    }
}

/// Returns where `path`, with which the text of `node` begins, is on the client. Returns `None` for a path of the node.
///
/// Docker treats `$PWD/data` like `./data`, so both refer to the client.
fn client_path(path: &str, node: &Node) -> Option<PathBuf> {
    match node.pwd_bytes.and_then(|bytes| path.get(bytes..)) {
        Some(rest) if rest.is_empty() || rest.starts_with('/') => {
            Some(clean_path(Path::new(rest.trim_start_matches('/'))))
        }
        _ if path.starts_with(['/', '~']) => None,
        _ => Some(node.at.resolve(path)),
    }
}

/// Returns the mount options in `driver_opts`.
fn driver_flags(options: &Node) -> Result<Vec<&str>> {
    Ok(options.text_of("o")?.unwrap_or_default().split(',').map(str::trim).collect())
}

/// Returns the client's paths that any service mounts as writable.
fn written_paths(top: &Node) -> Vec<PathBuf> {
    let written_path = |item| {
        let mut mount = Mount::read(item).ok()?;
        if !mount.is_path {
            let options = top.get("volumes")?.get(mount.source?)?.get("driver_opts")?;
            mount = mount.through_driver(options).ok()??;
        }
        mount.client_path.filter(|_| !mount.read_only)
    };
    let services = top.get("services").and_then(|all| all.entries().ok()).into_iter().flatten();
    let items = services.flat_map(|(_, service)| service.items_of("volumes").unwrap_or_default());
    items.filter_map(written_path).collect()
}

/// The name that selects the data of a top-level volume.
#[derive(PartialEq)]
struct DataName<'a> {
    text: &'a str,
    /// Whether Docker's name lacks the project's prefix, so that it may be meant for other projects too.
    is_global: bool,
    /// The name of the volume in covey.
    volume: String,
}

impl<'a> DataName<'a> {
    fn of(key: &'a str, definition: &'a Node, project: &Project<'_>) -> DataName<'a> {
        DataName::in_files(key, definition, project.top, &project.variables)
    }

    fn in_files(key: &'a str, definition: &'a Node, top: &Node, variables: &Variables) -> DataName<'a> {
        let name = definition.get("name").or_else(|| definition.get("external")?.get("name"));
        let Some(name) = name.and_then(Node::as_text).filter(|name| !name.is_empty()) else {
            return DataName::of_key(key);
        };
        let is_key = |text: &str| {
            top.get("volumes")
                .is_some_and(|all| all.entries().is_ok_and(|mut all| all.any(|(key, _)| key == text)))
        };
        // Docker calls a volume `PROJECT_KEY` by default, so such a name selects the same data as that key.
        let prefix = variables.values.get(PROJECT_NAME);
        match prefix.and_then(|prefix| name.strip_prefix(prefix)?.strip_prefix('_')) {
            Some(rest) if is_key(rest) => DataName::of_key(rest),
            Some(rest) => DataName { text: rest, is_global: false, volume: distinct_volume_name(rest) },
            None => DataName { text: name, is_global: true, volume: distinct_volume_name(name) },
        }
    }

    fn of_key(key: &'a str) -> DataName<'a> {
        DataName { text: key, is_global: false, volume: volume_name(key) }
    }
}

/// Returns the key `external` of a top-level volume, unless it is false.
fn external_key(definition: &Node) -> Option<&Node> {
    definition.get("external").filter(|external| external.flag().unwrap_or(true))
}

/// Returns covey's names for the top-level volumes that are `external`.
pub(crate) fn external_names(top: &Node, variables: &Variables) -> BTreeSet<String> {
    let all = top.get("volumes").and_then(|all| all.entries().ok()).into_iter().flatten();
    let external = all.filter(|(_, definition)| external_key(definition).is_some());
    external.map(|(key, definition)| DataName::in_files(key, definition, top, variables).volume).collect()
}

/// Like [`volume_name`], but appends a hash of `text` if the conversion changes it. A `name` often contains a
/// variable, and the values `fix_a` and `fix-a` must not select the same data.
fn distinct_volume_name(text: &str) -> String {
    if volume_name(text) == text {
        return text.to_owned();
    }
    let hash = hex::encode(&Sha256::digest(text)[..4]);
    volume_name(&format!("{text}-{hash}"))
}

/// Refuses the top-level volume `key` if another one would get the same name in covey by accident, or if they share a
/// name on purpose but could disagree about its settings.
fn check_namesakes(key: &str, definition: &Node, project: &Project<'_>) -> Result {
    let data = DataName::of(key, definition, project);
    for (other_key, other_definition) in project.top.need("volumes")?.entries()? {
        let other = DataName::of(other_key, other_definition, project);
        if other_key == key || other.volume != data.volume {
            continue;
        }
        let text = format!("`{key}` and `{other_key}` would be the same volume");
        if other != data {
            return definition.at.refuse(text, "rename one of them");
        }
        if let Some(settings) = definition.get("x-covey").or(other_definition.get("x-covey")) {
            let text = format!("{text}, which must be defined only once if it has `x-covey`");
            return settings.at.refuse(text, "remove one of them, and mount the other in its place");
        }
    }
    Ok(())
}

/// Returns covey's names for a Compose volume that has `text` as its key, and for one that has it as its `name`.
pub fn volume_names(text: &str) -> [String; 2] {
    [volume_name(text), distinct_volume_name(text)]
}

/// Converts `text` to a valid covey volume name. A long name is truncated at the front.
pub(super) fn volume_name(text: &str) -> String {
    let name = label(text);
    match name.starts_with(|c: char| c.is_ascii_lowercase()) && name.len() <= 63 {
        true => name,
        false => label(&format!("v-{}", &name[name.len().saturating_sub(60)..])),
    }
}

/// Whether `driver_opts` sets nothing. Empty values result from unset variables.
fn has_no_options(options: &Node) -> bool {
    options.keys().is_ok_and(|mut all| all.all(|(_, value)| value.as_text() == Some("")))
}

impl Service<'_> {
    /// Converts `volumes`. If several items have the same target, the last one applies.
    pub(super) fn mounts(&mut self, node: &Node, project: &mut Project<'_>) -> Result {
        let items = node.items()?;
        let mut last = BTreeMap::new();
        for (position, item) in items.iter().enumerate() {
            last.insert(Path::new(Mount::read(item)?.target), position);
        }
        let mut positions: Vec<usize> = last.into_values().collect();
        positions.sort_unstable();
        positions.into_iter().try_for_each(|position| self.mount(&items[position], project))
    }

    fn mount(&mut self, item: &Node, project: &mut Project<'_>) -> Result {
        let mount = Mount::read(item)?;
        if mount.is_path && mount.subpath.is_some() {
            return item.at.refuse("a bind cannot have a `subpath`", "append it to `source`");
        }
        match item.text_of("type")? {
            None => {
                let options = item.text()?.split(':').skip(2).flat_map(|options| options.split(','));
                for option in options.filter(|option| !SILENT_OPTIONS.contains(option)) {
                    project.note(&item.at, format!("the option `{option}` of a mount has no effect here"));
                }
            }
            Some("bind" | "volume") => mount.note_options(item, project)?,
            Some("tmpfs") => {
                if mount.read_only {
                    project.note(mount.at, "`read_only` has no effect here: a tmpfs is always writable");
                }
                let options = item.get("tmpfs");
                options.map_or(Ok(()), |options| project.note_unknown_keys("tmpfs", options, &["size"]))?;
                let size = options.and_then(|options| options.get("size")).map(units::size).transpose()?;
                self.mount_tmpfs(mount.target, size, mount.at);
                return Ok(());
            }
            Some(other) => {
                let refusal = item.at.says(format!("covey cannot mount the type {other}"));
                let ignorable = Ignorable { key: "volumes.type", risk: "nothing is mounted at that path" };
                return project.refuse_unless_ignored(ignorable, refusal.hint("use bind, volume or tmpfs"));
            }
        }
        self.mount_source(&mount, project)
    }

    fn mount_source(&mut self, mount: &Mount<'_>, project: &mut Project<'_>) -> Result {
        match (mount.source, &mount.client_path) {
            (_, Some(path)) => match project.disk.in_place(path, !mount.read_only) {
                Some(place) => self.mount_in_place(mount, place),
                None => self.mount_client_path(mount, path, project),
            },
            (Some(path), None) if mount.is_path => self.mount_host_path(mount, path, project),
            (Some(name), None) => self.named(mount, name, project),
            (None, None) => self.anonymous(mount, mount.target),
        }
    }

    /// Mounts a relative path from the node that has the stack's folder, with its owners.
    fn mount_in_place(&mut self, mount: &Mount<'_>, place: InPlace) -> Result {
        let InPlace { node, path, is_missing } = place;
        let ending = Path::new(&path).extension().and_then(|ending| ending.to_str());
        if is_missing && FILE_ENDINGS.split(' ').any(|known| ending == Some(known)) {
            return Err(mount.at.says(format!("the file {path} does not exist")));
        }
        let mut volume = json!({"host": path, "path": mount.target, "stay": true});
        volume[if mount.read_only { "as_root" } else { "write" }] = true.into();
        self.push(&["task", "volumes"], volume, mount.at);
        self.folder_node = Some(node);
        Ok(())
    }

    /// Mounts an anonymous volume, which is private to each task.
    fn anonymous(&mut self, mount: &Mount<'_>, shown: &str) -> Result {
        let mut text = format!("{}{}", self.name, mount.target);
        let mut known = self.job.document["task"]["volumes"].as_array().into_iter().flatten();
        if known.any(|other| other["name"] == volume_name(&text)) {
            text = distinct_volume_name(&text);
        }
        let name = self.volume(mount, &text, shown, json!({}))?;
        self.volumes.remove(&name);
        Ok(())
    }

    /// Mounts a volume named after `text`, and returns its name. `shown` describes the volume in remarks, and
    /// `volume` holds its other keys.
    fn volume(&mut self, mount: &Mount<'_>, text: &str, shown: &str, mut volume: Value) -> Result<String> {
        let name = volume_name(text);
        // A volume of the stack may have several paths, but each anonymous volume needs a name of its own.
        let known = self.job.document["task"]["volumes"].as_array().map_or(&[][..], Vec::as_slice);
        let namesake = known.iter().find(|other| other["name"] == name.as_str());
        if namesake.is_some_and(|other| other["of_stack"].is_null() || volume["of_stack"].is_null()) {
            let text = format!("{} and another mount would be the same volume, {name}", mount.target);
            return mount.at.refuse(text, "use a volume with another name for one of them");
        }
        let is_first_mount = self.volumes.insert(name.clone());
        let is_mirrored = volume["copies"] == 2;
        volume["name"] = name.as_str().into();
        volume["path"] = mount.target.into();
        if let Some(subpath) = mount.subpath {
            volume["subpath"] = subpath.into();
        }
        if mount.read_only {
            volume["read_only"] = true.into();
        }
        if mount.no_copy {
            volume["no_copy"] = true.into();
        }
        self.push(&["task", "volumes"], volume, mount.at);
        if !is_first_mount || is_mirrored {
            return Ok(name);
        }
        self.remark(mount.at, format!("{shown} is stored in the volume `{name}`{}", self.on_one_node()));
        Ok(name)
    }

    /// How the remark about a volume without `copies` ends.
    fn on_one_node(&self) -> String {
        format!(" on one node, so `{}` stays on that node", self.name)
    }

    /// Corrects the remarks about volumes without `copies`, once it is known that they share a disk image.
    pub(crate) fn remark_on_mirroring(&mut self, is_holder: bool) {
        let ending = self.on_one_node();
        let cost = if is_holder { " and adds its `size` (4GiB by default) to both copies" } else { "" };
        for remark in &mut self.job.remarks {
            if let Some(start) = remark.text.strip_suffix(ending.as_str()) {
                remark.text = format!("{start}, which is mirrored too{cost}");
            }
        }
    }

    fn named(&mut self, mount: &Mount<'_>, name: &str, project: &mut Project<'_>) -> Result {
        let definition = project.definition("volumes", name, mount.at)?;
        check_namesakes(name, definition, project)?;
        let driver =
            definition.get("driver").filter(|driver| !matches!(driver.as_text(), Some("local" | "")));
        let options = definition.get("driver_opts").filter(|options| !has_no_options(options));
        if let Some(options) = driver.or(options) {
            if mount.subpath.is_some() {
                let hint = "define another volume, and append the path to its `device`";
                return mount.at.refuse("a volume with `driver_opts` cannot have a `subpath`", hint);
            }
            if nfs::is_share(options) {
                return self.mount_share(definition, mount.target, mount.read_only, project);
            }
            if let Some(keys) = definition.get("x-covey") {
                let hint = "`size`, `copies` and `on_node_loss` are only for volumes that covey stores";
                return keys.at.refuse("a volume with `driver_opts` cannot have `x-covey`", hint);
            }
            if let Some(bind) = mount.through_driver(options)? {
                return self.mount_source(&bind, project);
            }
            return match options.text_of("device")? {
                Some("tmpfs") => {
                    let size = driver_flags(options)?
                        .iter()
                        .find_map(|flag| units::bytes(flag.strip_prefix("size=")?));
                    self.mount_tmpfs(mount.target, size, mount.at);
                    Ok(())
                }
                _ => {
                    let hint = "mount it on the nodes, and name that absolute path in the service";
                    options.at.refuse("covey does not support volume drivers", hint)
                }
            };
        }
        let data = DataName::of(name, definition, project);
        let is_new = !project.held_volumes().any(|held| held.name == data.volume);
        if is_new && let Some(external) = external_key(definition) {
            // The stack remembers what it ignores, so the key must not cover a volume that is added later.
            let key = format!("volumes.{}.external", volume_name(name));
            let text =
                format!("the external volume {} does not exist in the stack {}", data.text, project.name);
            let refusal = external.at.says(text);
            if project.ignored.contains(&key) {
                let risk = "the service starts with an empty volume";
                project.refuse_unless_ignored(Ignorable { key: &key, risk }, refusal)?;
            } else {
                self.job.missing_volumes.push(refusal.hint(self.way_to_fill(&data, definition, mount, &key)));
            }
        } else if is_new && data.is_global {
            let text =
                format!("the volume {} belongs to this stack here, so no other stack shares it", data.text);
            project.note(&definition.at, text);
        }
        // A note is not enough here, because the user would rely on a second copy that does not exist.
        if let Some(copies) = definition.get("copies") {
            return copies
                .at
                .refuse("`copies` is not a key of a Compose volume", "write `x-covey: { copies: 2 }`");
        }
        project.note_misspelled_extensions(definition);
        project.note_unknown_keys("volumes", definition, &["driver", "driver_opts", "external", "name"])?;
        let mut keys = json!({"of_stack": true});
        for (key, value) in definition.get("x-covey").map(Node::entries).transpose()?.into_iter().flatten() {
            match (key, value.text()?) {
                ("size", _) => keys[key] = show_size(units::size(value)?),
                ("per_task", _) if value.flag()? => keys[key] = true.into(),
                ("per_task", _) | ("copies", "1") => {}
                ("copies", "2") => keys[key] = 2.into(),
                ("copies", other) => {
                    return value.at.refuse(format!("`copies` cannot be `{other}`"), "use 1 or 2");
                }
                ("on_node_loss", policy @ ("wait" | "empty")) => keys[key] = policy.into(),
                ("on_node_loss", other) => {
                    return value
                        .at
                        .refuse(format!("`on_node_loss` cannot be `{other}`"), "use wait or empty");
                }
                _ => {
                    return value.at.refuse(
                        format!("a volume has no `x-covey.{key}`"),
                        "it has `size`, `copies`, `per_task` and `on_node_loss`",
                    );
                }
            }
            if keys["copies"] == 2 && keys["on_node_loss"] == "empty" {
                return value
                    .at
                    .refuse("`copies` cannot be 2 with `on_node_loss: empty`", "remove one of them");
            }
        }
        self.volume(mount, &data.volume, name, keys).map(drop)
    }

    /// Explains how to fill an `external` volume that the stack lacks. `key` is its name for `--ignore`.
    fn way_to_fill(&self, data: &DataName<'_>, definition: &Node, mount: &Mount<'_>, key: &str) -> String {
        let start_empty = format!("run `covey up --ignore {key}`");
        // A folder would lose settings such as `copies`.
        if definition.get("x-covey").is_some() {
            let job = &self.job.name;
            return format!(
                "to create it empty, {start_empty}. To fill it, then run `covey stop {job}`, and replace its files \
                 with `covey volume shell {job}/0` and `covey task cp`"
            );
        }
        let folder = format!("./{}", data.volume);
        let options = if mount.read_only { ":ro" } else { "" };
        let docker_name = shlex::try_quote(data.text).unwrap_or_default();
        format!(
            "put its files into a folder, and mount `{folder}:{}{options}` instead. \
             To get the files from Docker, stop their container and run \
             `sudo cp -a \"$(docker volume inspect -f '{{{{.Mountpoint}}}}' {docker_name})\" {folder}`. \
             To start with an empty volume, {start_empty}",
            mount.target
        )
    }

    /// Returns the name of the volume for a writable folder, which is one of `written`. The name gets a hash if an earlier
    /// folder or a named volume would have it too, and keeps that hash for as long as the volume exists.
    fn folder_volume_name(
        &self,
        mount: &Mount<'_>,
        path: &Path,
        written: &[PathBuf],
        project: &Project<'_>,
    ) -> Result<String> {
        let source = mount.source.unwrap_or_default();
        let base = project.top.at.resolve(".");
        let relative =
            |path: &Path| path.strip_prefix(&base).unwrap_or(path).display().to_string().replace('\\', "/");
        let name_of = |path: &Path| volume_name(&format!("dir-{}", relative(path).replace("..", "up")));
        let name = name_of(path);
        let collision = format!("{source} and another mount would be the same volume, {name}");
        // `./data` and `$PWD/data` may be one directory, whose data must not be split.
        if written.iter().any(|other| other != path && relative(other) == relative(path)) {
            return mount.at.refuse(collision, "write both paths relative to the Compose file");
        }
        let distinct = distinct_volume_name(&format!("dir/{}", relative(path)));
        if project.held_volumes().any(|held| held.name == distinct) {
            return Ok(distinct);
        }
        let is_named = |all: &Node| {
            all.entries()
                .is_ok_and(|mut all| all.any(|(key, other)| DataName::of(key, other, project).volume == name))
        };
        let mut earlier = written.iter().take_while(|other| *other != path);
        if !earlier.any(|other| name_of(other) == name) && !project.top.get("volumes").is_some_and(is_named) {
            return Ok(name);
        }
        let deployed =
            project.facts.deployed_tasks.get(&self.job.name).and_then(|task| task["volumes"].as_array());
        let is_this_mount =
            |volume: &Value| volume["name"] == name.as_str() && volume["path"] == mount.target;
        if deployed.is_some_and(|volumes| volumes.iter().any(is_this_mount)) {
            let hint = "the other mount would take over this one's data; rename it, or move it further down in the file";
            return mount.at.refuse(collision, hint);
        }
        Ok(distinct)
    }

    /// Mounts an absolute path from the node.
    fn mount_host_path(&mut self, mount: &Mount<'_>, path: &str, project: &mut Project<'_>) -> Result {
        let home = || project.variables.get("HOME").map_or("/root", String::as_str);
        let path = path.strip_prefix('~').map_or_else(|| path.to_owned(), |rest| format!("{}{rest}", home()));
        let path = dot_dots::resolved(&path);
        if let Some(key) = ["docker.sock", "podman.sock"].into_iter().find(|socket| path.ends_with(*socket)) {
            let hint = docker_socket::advice(self.node.text_of("image")?.unwrap_or(self.name));
            let refusal =
                mount.at.says(format!("covey runs containers without Docker, so there is no {path}"));
            let risk = "the service cannot list, start or watch containers, and may fail to start";
            return project.refuse_unless_ignored(Ignorable { key, risk }, refusal.hint(hint));
        }
        // Skip the mount if the file is missing. Docker would create the path instead.
        if path == "/etc/timezone" && project.disk.is_directory(Path::new(&path)).is_none() {
            project
                .note(mount.at, "/etc/timezone is not mounted: newer systems, such as this one, have none");
            return Ok(());
        }
        if devices::is_device_path(&path) {
            let permissions = if mount.read_only { "r" } else { devices::ALL_PERMISSIONS };
            return self.add_device(&path, mount.target, permissions, mount.at);
        }
        let is_provided = ["/dev", "/sys", "/sys/fs/cgroup"].contains(&path.trim_end_matches('/'));
        if is_provided && Path::new(&path) == Path::new(mount.target) && self.is_privileged() {
            let text =
                format!("{path} is not mounted from the node: a privileged task gets its own when it starts");
            project.note(mount.at, text);
            return Ok(());
        }
        if mount.read_only && [path.as_str(), mount.target].map(Path::new) == [Path::new("/sys"); 2] {
            let note = mount.at.says(
                "/sys is not mounted from the node: every task has its own, which shows the node's hardware",
            );
            project.notes.push(note.hint("to see the node's cgroups too, add `cgroup: host`"));
            return Ok(());
        }
        let mut volume = json!({"host": path, "path": mount.target});
        let text = if ON_EVERY_NODE.iter().any(|usual| Path::new(&path).starts_with(usual)) {
            format!("{path} is mounted read-only from the task's node")
        } else {
            volume["stay"] = true.into();
            if !mount.read_only {
                volume["write"] = true.into();
            }
            format!(
                "{path} is a path of the node, so `{}` stays on the node of its first start; `x-covey: {{ require: [node=NAME] }}` chooses it",
                self.name
            )
        };
        self.push(&["task", "volumes"], volume, mount.at);
        self.remark(mount.at, text);
        Ok(())
    }

    /// Mounts a copy of a file or directory of the client.
    fn mount_client_path(&mut self, mount: &Mount<'_>, path: &Path, project: &mut Project<'_>) -> Result {
        let source = mount.source.unwrap_or_default();
        let at = mount.at;
        if !project.disk.knows(path) {
            let text = format!("{source} is a local path, and the cell has no copy of it");
            return at.refuse(text, crate::NEEDS_CLIENT_HINT);
        }
        let is_directory = project.disk.is_directory(path);
        let ending = path.extension().and_then(|ending| ending.to_str());
        if is_directory.is_none() && FILE_ENDINGS.split(' ').any(|known| ending == Some(known)) {
            let text = format!(
                "the file {} does not exist, so the task gets a directory, as in Docker",
                path.display()
            );
            project.note(at, text);
        }
        let written = written_paths(project.top);
        if is_directory == Some(false) || mount.read_only && !written.iter().any(|other| other == path) {
            let target = mount.target.trim_end_matches('/');
            match is_directory {
                None => self.send(vec![json!({"path": target, "directory": true})], at),
                Some(true) => self.send_folder(path, target, at, project)?,
                Some(false) => {
                    let entries = self.entries_or_image(path, target, at, project)?;
                    self.send(entries, at);
                }
            }
            let read_only = if mount.read_only { "" } else { ", and the task cannot change it" };
            self.remark(at, format!("{source} is sent again with each `covey up`{read_only}"));
            return Ok(());
        }
        let name = self.folder_volume_name(mount, path, &written, project)?;
        let is_seeded = self.volumes.contains(&name);
        let name =
            self.volume(mount, &name, &format!("{source}, filled once,"), json!({"of_stack": true}))?;
        if is_seeded {
            return Ok(());
        }
        let seed = format!("{FILL}/{name}");
        if project.held_volumes().any(|held| held.name == name) {
            self.keep_seed(&seed, at, project);
            let text = format!("{source} is no longer used: the data is in the volume `{name}`");
            if is_directory.is_some() && project.notes.iter().all(|note| note.text != text) {
                let hint = "to send changes, mount it with `:ro` or use `covey task cp`";
                project.notes.push(at.says(text).hint(hint));
            }
        } else if is_directory.is_some() {
            self.send_seed(path, &seed, at, project)?;
        }
        if let Some(outer) = written.iter().find(|other| *other != path && path.starts_with(other)) {
            project.note(at, format!("{source} is a separate volume here, not part of {}", outer.display()));
        }
        Ok(())
    }

    /// Converts a `tmpfs` item of the form `PATH[:OPTIONS]`.
    pub(super) fn tmpfs(&mut self, item: &Node, project: &mut Project<'_>) -> Result {
        let text = item.text()?;
        let (path, options) = text.split_once(':').unwrap_or((text, ""));
        let mut size = None;
        for option in options
            .split(',')
            .filter(|option| !["", "rw", "exec", "nosuid", "nodev", "mode=1777"].contains(option))
        {
            match option.strip_prefix("size=").and_then(units::bytes) {
                None => {
                    project.note(&item.at, format!("the option `{option}` of `tmpfs` has no effect here"))
                }
                bytes => size = bytes,
            }
        }
        self.mount_tmpfs(path, size, &item.at);
        Ok(())
    }

    pub(super) fn mount_tmpfs(&mut self, path: &str, bytes: Option<u64>, at: &Place) {
        if bytes.is_none() {
            self.remark(
                at,
                format!("{path} holds {} MiB unless a `size` is given", DEFAULT_TMPFS_BYTES >> 20),
            );
        }
        self.push(
            &["task", "volumes"],
            json!({"path": path, "tmpfs": show_size(bytes.unwrap_or(DEFAULT_TMPFS_BYTES))}),
            at,
        );
    }
}
