//! The conversion steps that involve several services: their names, their start order and their shared
//! volumes.

mod mirrors;

use std::collections::{BTreeMap, BTreeSet};

use serde_json::json;

use crate::{
    Disk, Facts, Input, Job, Predecessor, Stack,
    load::{MAX_SERVICES, load, load_for_name},
    message::{Message, Result},
    paths::{self, NodePath, STAY_VOLUME, shared_path},
    service::{Project, Service, ignore::with_refusals, mounts::external_names, sidecars},
    units::{job_name, label},
    variables::{MissingVariable, PROJECT_NAME},
    yaml::Node,
};

/// Precedes a stack's name that would otherwise begin with a digit.
const NUMERIC_NAME_PREFIX: &str = "app-";

/// Converts Compose files into a stack of jobs.
///
/// # Errors
/// Returns every mistake and unsupported feature that was found, sorted by file and line.
pub fn convert(input: &Input, disk: &dyn Disk, facts: &Facts) -> Result<Stack, Vec<Message>> {
    let (top, variables) = load(input, disk).map_err(|error| vec![error])?;
    let name = stack_label(variables.values.get(PROJECT_NAME));
    let mut project = Project {
        name,
        images_of: input.images_of.as_deref(),
        top: &top,
        ignored: &input.ignored,
        left_out: BTreeSet::new(),
        refused: Vec::new(),
        recreated: &input.recreated,
        disk,
        facts,
        converts_traefik_labels: input.converts_traefik_labels,
        rules: input.rules,
        variables,
        notes: Vec::new(),
        secrets: BTreeMap::new(),
        sent_bytes: 0,
        predecessors: Vec::new(),
    };
    let active = active_services(input, &mut project).map_err(|error| vec![error])?;
    let mut errors = Vec::new();
    let mut services: Vec<Service<'_>> =
        active.iter().map(|(name, node)| Service::read(name, node, &mut project, &mut errors)).collect();
    if input.renames_builds {
        rename_built_images(&mut services, &project);
    }
    let steps = [check_names, link, order, sidecars::resolve, share_volumes];
    errors.extend(steps.iter().find_map(|step| step(&mut services, &mut project).err()));
    let mut finished: Vec<Job> = Vec::new();
    for service in services {
        finished.extend(service.finish(&mut project).map_err(|error| errors.push(error)).ok());
    }
    if !input.defers_file_errors {
        errors.extend(finished.iter().flat_map(|job| job.file_errors.clone()));
    }
    errors.extend(finished.iter().filter_map(|job| sidecars::check_user_namespace(job, &finished)));
    errors.extend(paths::unite_requirements(&mut finished));
    if errors.is_empty() {
        errors = paths::check_other_stacks(&mut finished, &facts.other_jobs);
    }
    if errors.is_empty() && !project.refused.is_empty() {
        errors.extend(finished.iter().filter_map(input.rules.validate));
    }
    if !errors.is_empty() || !project.refused.is_empty() {
        return Err(sorted(with_refusals(errors, project.refused)));
    }
    // A service may use the image that another one builds.
    let built: BTreeSet<_> =
        finished.iter().filter(|job| job.build.is_some()).map(|job| job.image.clone()).collect();
    for job in &mut finished {
        job.pulls &= !built.contains(&job.image) && !job.image.starts_with("file://");
    }
    let variables = project.variables.used_values();
    let notes = sorted(project.notes.into_iter().chain(project.variables.warnings).collect());
    Ok(Stack {
        name: project.name,
        project: project.variables.values.remove(PROJECT_NAME).unwrap_or_default(),
        variables,
        file_variables: project.variables.of_files,
        ignored: project.left_out,
        jobs: finished,
        secrets: project.secrets,
        predecessors: project.predecessors,
        notes,
    })
}

/// Returns the name of the stack that Compose files describe, without reading what their services refer to.
///
/// # Errors
/// Fails if the files cannot be loaded.
pub fn stack_name(input: &Input, disk: &dyn Disk) -> Result<String, Vec<Message>> {
    let (_, variables) = load_for_name(input, disk).map_err(|error| vec![error])?;
    let mut name = stack_label(variables.values.get(PROJECT_NAME));
    if name.starts_with(|c: char| c.is_ascii_digit()) {
        name.insert_str(0, NUMERIC_NAME_PREFIX);
    }
    Ok(name)
}

/// Returns all variables that the files use without a default, and that have no value.
///
/// # Errors
/// Fails if the files cannot be loaded for another reason.
pub fn missing_variables(
    input: &Input,
    disk: &dyn Disk,
) -> Result<BTreeMap<String, MissingVariable>, Vec<Message>> {
    let (top, mut variables) = load_for_name(input, disk).map_err(|error| vec![error])?;
    let sections = ["secrets", "configs"].into_iter().filter_map(|kind| top.get(kind)?.entries().ok());
    for (_, definition) in sections.flatten() {
        let name = definition.get("environment").and_then(Node::as_text);
        if let Some(name) = name.filter(|name| variables.get(name).is_none()) {
            variables.record_missing(name, &definition.at);
        }
    }
    Ok(variables.missing)
}

/// Returns the names of the volumes that the files call `external`. Compose never deletes those with a project.
///
/// # Errors
/// Fails if the files cannot be loaded.
pub fn external_volumes(input: &Input, disk: &dyn Disk) -> Result<BTreeSet<String>, Vec<Message>> {
    let (top, variables) = load_for_name(input, disk).map_err(|error| vec![error])?;
    Ok(external_names(&top, &variables))
}

/// The names in a project's Compose files.
#[derive(Debug, Clone)]
pub struct Outline {
    /// The name of the stack.
    pub stack: String,
    /// All services, whatever their profiles.
    pub services: Vec<ServiceName>,
}

/// The names that belong to a service.
#[derive(Debug, Clone)]
pub struct ServiceName {
    /// The name in the Compose file.
    pub name: String,
    /// The name of the service's job.
    pub job: String,
    /// The profiles that select the service.
    pub profiles: Vec<String>,
}

impl Outline {
    /// Finds a service. `my-db` also finds `my_db`, because both would be the same job.
    pub fn service(&self, name: &str) -> Option<&ServiceName> {
        self.services.iter().find(|service| label(&service.name) == label(name))
    }
}

/// Like [`stack_name`], but also returns the services. Their errors are left for [`convert`] to report.
///
/// # Errors
/// Fails if the files cannot be loaded.
pub fn outline(input: &Input, disk: &dyn Disk) -> Result<Outline, Vec<Message>> {
    let stack = stack_name(input, disk)?;
    let (top, _) = load_for_name(input, disk).map_err(|error| vec![error])?;
    let mut services = Vec::new();
    for (name, node) in top.get("services").and_then(|all| all.entries().ok()).into_iter().flatten() {
        let profiles = node.items_of("profiles").unwrap_or_default();
        services.push(ServiceName {
            name: name.to_owned(),
            job: job_name(&stack, name),
            profiles: profiles.iter().filter_map(|profile| profile.as_text()).map(String::from).collect(),
        });
    }
    Ok(Outline { stack, services })
}

fn stack_label(project_name: Option<&String>) -> String {
    project_name.map(|name| label(name)).unwrap_or_default()
}

/// Sorts messages by location and removes duplicates, which arise when several services get a key from the
/// same YAML anchor.
fn sorted(mut messages: Vec<Message>) -> Vec<Message> {
    let key = |message: &Message| {
        (message.place.source.path.clone(), message.place.span.start, message.text.clone())
    };
    messages.sort_by_cached_key(key);
    messages.dedup_by_key(|message| key(message));
    messages
}

/// Validates the top-level keys, and returns the services that have either no profile or a selected one.
fn active_services<'a>(input: &Input, project: &mut Project<'a>) -> Result<Vec<(&'a str, &'a Node)>> {
    let top = project.top;
    for (key, node) in top.keys()? {
        match key {
            "version" | "name" | "services" | "include" | "networks" | "volumes" | "secrets" | "configs" => {}
            _ => {
                let hint = "services are below `services:`, and keys of your own begin with x-";
                return node.at.refuse(format!("covey does not know `{key}` at the top of a file"), hint);
            }
        }
    }
    if project.name.starts_with(|c: char| c.is_ascii_digit()) {
        project.name.insert_str(0, NUMERIC_NAME_PREFIX);
        let text = format!("the stack is named {}, because a name must begin with a letter", project.name);
        project.note(&top.get("name").unwrap_or(top).at, text);
    }
    if !project.name.starts_with(|c: char| c.is_ascii_lowercase()) {
        let error = top.get("name").unwrap_or(top).at.says(format!("`{}` cannot name a stack", project.name));
        return Err(error.hint("add `name: NAME` or --stack NAME, with a letter first"));
    }
    let named = project.variables.get("COMPOSE_PROFILES").filter(|_| input.profiles.is_empty());
    let selected =
        named.into_iter().flat_map(|names| names.split(',')).chain(input.profiles.iter().map(String::as_str));
    let selected: BTreeSet<&str> = selected.map(str::trim).collect();
    let all = top.need("services")?;
    let mut active = Vec::new();
    for (name, node) in all.entries()? {
        let profiles = node.items_of("profiles")?;
        let is_selected = |profile: &Node| selected.contains(profile.as_text().unwrap_or_default());
        if profiles.is_empty() || selected.contains("*") || profiles.iter().any(is_selected) {
            active.push((name, node));
        }
    }
    match active.len() {
        0 => all.at.refuse("there are no services to run", "--profile NAME selects those with a profile"),
        1..=MAX_SERVICES => Ok(active),
        _ => Err(all.at.says(format!("a stack may have at most {MAX_SERVICES} services"))),
    }
}

/// Names each built image after its service, or after the alphabetically first of those with the same `image` and `build`.
/// Services that use such an image without building it follow.
fn rename_built_images(services: &mut [Service<'_>], project: &Project<'_>) {
    let untagged = |image: &str| image.strip_suffix(":latest").unwrap_or(image).to_owned();
    let mut renamed = BTreeMap::new();
    let name_for = |service: &Service<'_>| {
        let alike = services.iter().filter(|other| {
            other.job.build == service.job.build && untagged(&other.job.image) == untagged(&service.job.image)
        });
        project.image_of(alike.map(|other| other.name).min().unwrap_or(service.name))
    };
    let names: Vec<String> = services.iter().map(name_for).collect();
    for (service, own) in services.iter_mut().zip(names).filter(|(service, _)| service.job.build.is_some()) {
        renamed.entry(untagged(&service.job.image)).or_insert_with(|| own.clone());
        service.job.image = own;
        service.job.names_image = false;
    }
    for service in services.iter_mut().filter(|service| service.job.build.is_none()) {
        if let Some(own) = renamed.get(&untagged(&service.job.image)) {
            service.job.image.clone_from(own);
        }
    }
}

/// Checks that each job name, published port and alias belongs to only one service.
fn check_names(services: &mut [Service<'_>], project: &mut Project<'_>) -> Result {
    let mut jobs = BTreeMap::new();
    let mut ports = BTreeMap::new();
    let mut aliases: BTreeMap<String, &str> =
        services.iter().map(|s| (s.name.to_lowercase(), s.name)).collect();
    for service in services {
        let name = service.name;
        let job = &service.job.name;
        let at = &service.node.at;
        if let Some(other) = jobs.insert(job.clone(), name) {
            let error = at.says(format!("the services `{other}` and `{name}` would both be the job {job}"));
            return Err(error.hint("rename one of them"));
        }
        let mut of_job = project.facts.volumes.iter().filter(|held| held.job == *job);
        if let Some(other) =
            of_job.find_map(|held| held.stack.as_ref().filter(|stack| **stack != project.name))
        {
            let text = format!("the stack {other} also has a job {job}, whose volumes still exist");
            return at
                .refuse(text, "rename the service, or choose another name for the stack with --stack NAME");
        }
        for port in &service.published {
            let Some(outside) = port.outside else { continue };
            if let Some(other) = ports.insert((outside, port.udp), name) {
                return Err(port.at.says(format!("the port {outside} is published by `{other}` already")));
            }
        }
        service.aliases.retain(|alias, at| {
            let first = *aliases.entry(alias.clone()).or_insert(name);
            if first != name {
                project.note(at, format!("the name {alias} resolves only to `{first}`, not to `{name}`"));
            }
            first == name
        });
    }
    Ok(())
}

/// Resolves the dependencies between services, and records on each service what its dependents need from it.
fn link(services: &mut [Service<'_>], project: &mut Project<'_>) -> Result {
    for from in 0..services.len() {
        for need in std::mem::take(&mut services[from].needs) {
            let Some(to) = services.iter_mut().find(|other| other.name == need.service) else {
                let is_written = project.top.need("services")?.declared(need.service).is_some();
                let why = if is_written { "has a profile that is not selected" } else { "does not exist" };
                let message = need.at.says(format!("the service `{}` {why}", need.service));
                if need.is_required {
                    return Err(message);
                }
                project.notes.push(message.hint("nothing waits for it"));
                continue;
            };
            to.is_needed = true;
            to.must_succeed |= need.condition == "succeeded";
            to.aliases.extend(need.alias.map(|alias| (alias.to_lowercase(), need.at.clone())));
            if need.condition == "ready" && to.job.document["task"]["ready"].is_null() {
                let text = format!(
                    "`{}` has no `healthcheck` here: it is healthy once its image's check passes or, without one, once one of its ports is open",
                    to.name
                );
                project.note(need.at, text);
            }
            let job = to.job.name.clone();
            let service = &mut services[from];
            if need.condition == "succeeded" {
                // Use `after` rather than `depends_on`, so that tasks of the old version can still restart
                // after a failed migration.
                service.push(&["after"], job, need.at);
            } else if need.condition != "started" || service.job.document["depends_on"][&job].is_null() {
                // A `links` entry must not weaken an existing condition.
                service.set(&["depends_on", &job], need.condition, need.at);
            }
            service.needs.push(need);
        }
    }
    Ok(())
}

/// Sorts the services so that each comes after its dependencies.
fn order(services: &mut [Service<'_>], _: &mut Project<'_>) -> Result {
    let mut done = BTreeSet::new();
    for first in 0..services.len() {
        let is_free = |service: &Service<'_>| service.needs.iter().all(|need| done.contains(need.service));
        let Some(next) = services[first..].iter().position(is_free) else {
            return Err(cycle_error(&services[first..]));
        };
        services[first..=first + next].rotate_right(1);
        done.insert(services[first].name);
    }
    Ok(())
}

/// Builds the error for a dependency cycle. Each of `services` must depend on a service in the slice.
fn cycle_error(services: &[Service<'_>]) -> Message {
    let mut path = Vec::new();
    let mut service = &services[0];
    let mut at = &services[0].node.at;
    while !path.contains(&service.name) {
        path.push(service.name);
        let next = service
            .needs
            .iter()
            .find_map(|need| Some((services.iter().find(|s| s.name == need.service)?, need.at)));
        (service, at) = next.unwrap_or((service, at));
    }
    let circle: Vec<&str> =
        path.into_iter().skip_while(|name| *name != service.name).chain([service.name]).collect();
    let key = services.iter().find_map(|service| service.sharing.key_at(at)).unwrap_or("depends_on");
    at.says(format!("`{key}` has a cycle: {}", circle.join(" → "))).hint("remove one of these dependencies")
}

/// Services that must run on the same node, with the volumes and host paths that they mount.
struct Group {
    /// The members' positions in the start order.
    members: BTreeSet<usize>,
    names: BTreeSet<String>,
    paths: Vec<NodePath>,
}

/// Groups the services that share a volume, host path or namespace, directly or through another service.
fn groups(services: &[Service<'_>], project: &Project<'_>) -> Vec<Group> {
    let mut groups: Vec<Group> = Vec::new();
    for (n, service) in services.iter().enumerate() {
        let paths = service.node_paths(project);
        let mut own =
            Group { members: BTreeSet::from([n]), names: service.volumes.clone(), paths: paths.clone() };
        let is_tied = |other: &mut Group| {
            other.members.iter().any(|member| service.sharing.main == Some(*member))
                || !other.names.is_disjoint(&service.volumes)
                || shared_path(&other.paths, &paths).is_some()
        };
        for other in groups.extract_if(.., is_tied) {
            own.members.extend(other.members);
            own.names.extend(other.names);
            own.paths.extend(other.paths);
        }
        groups.push(own);
    }
    // Tasks that only read a path do not depend on each other.
    groups.retain(|group| !group.names.is_empty() || group.paths.iter().any(|path| path.write));
    groups
}

/// The member that chooses the node of a new group. All others wait for its start, so it must not wait for any of them, and it must
/// not need a path that another member creates. Only a member with one task that mounts all mirrored volumes can store them.
fn first_to_start(
    members: &BTreeSet<usize>,
    services: &[Service<'_>],
    project: &Project<'_>,
) -> Option<usize> {
    let mut waiting = BTreeSet::new();
    for service in services {
        let is_member = |name: &str| members.iter().any(|n| services[*n].name == name);
        if service.needs.iter().any(|need| is_member(need.service) || waiting.contains(need.service)) {
            waiting.insert(service.name);
        }
    }
    let mirrored = mirrors::mirrored_names(members, services);
    members.iter().copied().min_by_key(|n| {
        let service = &services[*n];
        let reads_path = service.node_paths(project).iter().any(|path| !path.write);
        let cannot_mirror =
            !mirrored.is_empty() && mirrors::check_holder(service, &mirrored, project).is_err();
        (service.count(project) == 0, waiting.contains(service.name), cannot_mirror, reads_path)
    })
}

/// How the names of the volumes begin that an agent adds for the `VOLUME` entries of an image.
const IMAGE_VOLUME_PREFIX: &str = "image-";

/// The jobs that have the data of a group.
#[derive(Default)]
struct Holders {
    /// Jobs of services in the files.
    present: BTreeSet<String>,
    /// Jobs whose services were renamed or removed.
    dropped: BTreeSet<String>,
}

/// Finds the jobs that have the volumes of a group, or that have been tied to a node by its paths.
fn holders(group: &Group, services: &[Service<'_>], project: &Project<'_>) -> Result<Holders> {
    let declared: BTreeSet<String> =
        project.top.need("services")?.entries()?.map(|(name, _)| job_name(&project.name, name)).collect();
    let members = || group.members.iter().map(|n| &services[*n].job);
    let mut holders = Holders::default();
    for held in project.held_volumes() {
        let is_used = match members().find(|job| job.name == held.job) {
            // Its anonymous volumes count too: they would be left behind if the job used the volumes of another one.
            Some(job) => {
                held.name == STAY_VOLUME
                    || held.name.starts_with(IMAGE_VOLUME_PREFIX)
                    || group.names.contains(&held.name)
                    || mounts(job, &held.name)
            }
            None => held.stack.is_some() && group.names.contains(&held.name),
        };
        if !is_used {
            continue;
        }
        let taken_over = project.predecessors.iter().find(|earlier| earlier.job == held.job);
        match taken_over {
            Some(earlier) => holders.present.insert(earlier.successor.clone()),
            None if declared.contains(&held.job) => holders.present.insert(held.job.clone()),
            None => holders.dropped.insert(held.job.clone()),
        };
    }
    if holders.present.is_empty() && holders.dropped.is_empty() && !group.paths.is_empty() {
        // The service may be a renamed one, and must then find its files on the same node.
        let is_open = |job: &String| {
            !declared.contains(job) && project.predecessors.iter().all(|earlier| earlier.job != *job)
        };
        let tied = project.held_volumes().filter(|held| held.name == STAY_VOLUME && held.stack.is_some());
        holders.dropped.extend(tied.map(|held| held.job.clone()).filter(is_open));
    }
    Ok(holders)
}

fn mounts(job: &Job, volume: &str) -> bool {
    job.document["task"]["volumes"].as_array().into_iter().flatten().any(|mount| mount["name"] == volume)
}

/// Whether a service has a volume with `per_task`. A task keeps all its volumes in one place, so it then cannot share any.
fn has_volumes_per_task(service: &Service<'_>, is_alone: bool) -> Result<bool> {
    let volumes = service.job.document["task"]["volumes"].as_array().map_or(&[][..], Vec::as_slice);
    let Some(own) = volumes.iter().find(|volume| volume["per_task"] == true) else { return Ok(false) };
    if is_alone && volumes.iter().all(|volume| volume["of_stack"] == volume["per_task"]) {
        return Ok(true);
    }
    let text =
        format!("`{}` cannot share data, because its volume {} has `per_task`", service.name, own["name"]);
    let hint = "give all its volumes `per_task`, and share no volume or host path with other tasks";
    service.node.at.refuse(text, hint)
}

/// Co-locates services that share a volume or host path, by making them all use the volumes of one member.
///
/// That member is the one that already has data, or else the first to start. It also takes over the volumes
/// of a service that is no longer in the files.
fn share_volumes(services: &mut [Service<'_>], project: &mut Project<'_>) -> Result {
    for group in groups(services, project) {
        let Holders { present, dropped } = holders(&group, services, project)?;
        let Group { members, names, paths } = group;
        let at = members.first().map(|n| services[*n].node.at.clone()).unwrap_or_default();
        let has_volumes =
            |job: &String| project.held_volumes().any(|held| held.job == *job && held.name != STAY_VOLUME);
        if let [one, other, ..] = present.iter().chain(&dropped).collect::<Vec<_>>()[..] {
            if paths.is_empty() || has_volumes(one) && has_volumes(other) {
                let text = format!("{one} and {other} would share volumes, but both have data already");
                let hint = "save the data of one of them with `covey task cp`, and delete its volumes with `covey volume rm`";
                return at.refuse(text, hint);
            }
            let error = at.says(format!(
                "{one} and {other} must now run on one node, but each has been tied to a node of its own"
            ));
            return Err(error.hint(format!(
                "collect the files on one node, stop the other job, and release it with `covey volume rm JOB/0/{STAY_VOLUME}`; \
                 or keep separate directories with `x-covey: {{ paths: per-node }}`"
            )));
        }
        let first = first_to_start(&members, services, project).map(|n| services[n].job.name.clone());
        let Some(holder) = present.first().or(first.as_ref()) else { continue };
        if let Some(job) = dropped.first() {
            if let Some(unused) = project.held_volumes().find(|held| held.job == *holder) {
                let text =
                    format!("{holder} would take over the volumes of {job}, but has volumes of its own");
                let hint = format!("if you do not need them: covey volume rm {holder}/0/{}", unused.name);
                return at.refuse(text, hint);
            }
            let has_only_paths =
                !project.held_volumes().any(|held| held.job == *job && names.contains(&held.name));
            project
                .note(&at, format!("{holder} takes over the data of {job}, which is no longer in the file"));
            project.predecessors.push(Predecessor {
                job: job.clone(),
                successor: holder.clone(),
                has_only_paths,
            });
        }
        let mirrored = mirrors::mirrored_names(&members, services);
        if !mirrored.is_empty() {
            match services.iter().find(|service| service.job.name == *holder) {
                Some(service) => mirrors::check_holder(service, &mirrored, project)?,
                None => {
                    project.note(&at, format!("`copies` takes effect only when {holder} is deployed too"))
                }
            }
        }
        let shared = if names.is_empty() { "a path of the node" } else { "volumes" };
        for &n in &members {
            let has_sidecars = services.iter().any(|other| other.sharing.main == Some(n));
            let service = &mut services[n];
            let is_alone = members.len() == 1 && service.job.name == *holder;
            let is_per_task =
                has_volumes_per_task(service, is_alone && paths.iter().all(|path| !path.write))?;
            if !mirrored.is_empty() {
                mirrors::adapt(service, holder, project)?;
                // A task with `volumes_of` has no disk image of its own.
                if service.job.name == *holder {
                    continue;
                }
            }
            if has_sidecars {
                service.stay_with_group();
            }
            if !is_alone || service.count(project) > 1 && !is_per_task {
                let at = service.node.at.clone();
                service.set(&["task", "volumes_of"], json!(holder), &at);
                service
                    .remark_that_it(&at, &format!("shares {shared}, so it runs on the node of {holder}/0"));
            }
        }
    }
    Ok(())
}
