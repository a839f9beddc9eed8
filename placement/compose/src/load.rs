//! Loads all files into one tree. This substitutes variables, resolves `extends` and `include`, and merges
//! later files over earlier ones.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::Arc,
};

use crate::{
    ChosenBy, Content, Disk, FILES_VARIABLE, Input,
    budget::Budget,
    merge::{merge, normalize, remove_resets},
    message::{Message, Place, Result, Source},
    variables::{PROJECT_NAME, Variables, is_enabled},
    yaml::{self, Data, Node},
};

/// The limit on the number of included files, and on the length of an `extends` chain.
const MAX_FILES: usize = 64;
pub(crate) const MAX_SERVICES: usize = 500;

struct Loader<'a> {
    disk: &'a dyn Disk,
    variables: Variables,
    /// The files that `extends` names.
    extended: BTreeMap<PathBuf, Node>,
    included: Vec<PathBuf>,
    /// Only a conversion on a server has a budget.
    budget: Option<Budget>,
}

/// Returns the merged tree of all files, and the variables.
pub(crate) fn load(input: &Input, disk: &dyn Disk) -> Result<(Node, Variables)> {
    load_files(input, disk, false)
}

/// Like [`load`], but required variables may be missing. The cell has their values under the name of the stack.
pub(crate) fn load_for_name(input: &Input, disk: &dyn Disk) -> Result<(Node, Variables)> {
    load_files(input, disk, true)
}

/// Returns the client's variables together with those of `.env` or [`Input::env_files`]. Reads no Compose file.
///
/// # Errors
/// Fails if a file with variables cannot be read or is invalid.
pub fn environment(input: &Input, disk: &dyn Disk) -> Result<BTreeMap<String, String>, Vec<Message>> {
    let mut variables = Variables::new(input.variables.clone());
    let mut values = read_defaults(input, disk, &mut variables).map_err(|error| vec![error])?;
    values.append(&mut variables.values);
    Ok(values)
}

/// Reads `.env`, or the files that replace it. Later files take precedence.
fn read_defaults(
    input: &Input,
    disk: &dyn Disk,
    variables: &mut Variables,
) -> Result<BTreeMap<String, String>> {
    let base = input.files.first().map_or(Path::new(""), |first| directory(first));
    let mut paths = input.env_files.clone();
    if paths.is_empty() && !is_enabled(&input.variables, "COMPOSE_DISABLE_ENV_FILE") {
        paths.push(base.join(".env"));
        if let ChosenBy::Variable(folder) = &input.chosen_by {
            paths.push(folder.join(".env"));
        }
        paths.dedup_by_key(|path| crate::clean_path(path));
        paths.retain(|path| disk.has_file(path, Content::Defaults));
    }
    let mut values = BTreeMap::new();
    for path in &paths {
        variables.read_file(&read(disk, Content::Defaults, path, base, None)?, false, &mut values)?;
    }
    Ok(values)
}

fn load_files(input: &Input, disk: &dyn Disk, is_lenient: bool) -> Result<(Node, Variables)> {
    let first = input.files.first().map_or(Path::new(""), |file| file);
    let base = directory(first);
    let mut variables = Variables::new(input.variables.clone());
    variables.is_lenient = is_lenient;
    variables.overrides.clone_from(&input.overrides);
    let budget = disk.has_budget().then(Budget::default);
    let mut loader = Loader { disk, variables, extended: BTreeMap::new(), included: Vec::new(), budget };
    let mut values = read_defaults(input, disk, &mut loader.variables)?;
    // Only the results of these files matter, not the variables from which they were computed.
    loader.variables.used.get_mut().clear();
    if matches!(input.chosen_by, ChosenBy::Variable(_)) {
        loader.variables.used.get_mut().insert(FILES_VARIABLE.to_owned());
    }
    for (name, value) in &input.stored {
        values.entry(name.clone()).or_insert_with(|| value.clone());
    }
    values.append(&mut loader.variables.values);
    values.extend(input.overrides.clone());
    values.extend(input.stack.iter().map(|name| (PROJECT_NAME.into(), name.to_lowercase())));
    values.retain(|name, value| name != PROJECT_NAME || !value.is_empty());
    let is_named = values.contains_key(PROJECT_NAME);
    let usual_name = input.directory.to_lowercase();
    values.entry(PROJECT_NAME.into()).or_insert_with(|| usual_name.clone());
    loader.variables.values = values;
    let mut beside = ["yml", "yaml"].into_iter().filter_map(|ending| override_of(first, ending));
    let takes_override = input.files.len() == 1 && input.chosen_by == ChosenBy::Convention;
    let beside = beside.find(|path| takes_override && disk.is_directory(path) == Some(false));
    let mut all = loader.file(first, base, None)?;
    for path in input.files.iter().skip(1).chain(&beside) {
        merge("", &mut all, loader.file(path, base, None)?);
    }
    remove_resets(&mut all);
    if !is_named && let Some(name) = all.text_of("name")?.filter(|name| *name != usual_name) {
        // The files may use the name as a variable, so they are read again with it.
        return load_files(&Input { stack: Some(name.into()), ..input.clone() }, disk, is_lenient);
    }
    Ok((all, loader.variables))
}

/// Returns the override file for `file`, such as `compose.override.yaml` for `compose.yaml`.
fn override_of(file: &Path, ending: &str) -> Option<PathBuf> {
    let stem = file.file_stem()?.to_str().filter(|stem| ["compose", "docker-compose"].contains(stem))?;
    Some(file.with_file_name(format!("{stem}.override.{ending}")))
}

fn directory(file: &Path) -> &Path {
    file.parent().unwrap_or(Path::new(""))
}

/// Reads a text file whose relative paths are resolved against `base`. `named_at` is where the file was
/// referenced, or `None` for the command line.
pub(crate) fn read(
    disk: &dyn Disk,
    content: Content,
    path: &Path,
    base: &Path,
    named_at: Option<&Place>,
) -> Result<Arc<Source>> {
    let source = |text| Arc::new(Source { path: path.into(), text, base: base.into() });
    let text = disk.read_as(path, content).map_err(|why| why.to_string());
    match text.and_then(|bytes| String::from_utf8(bytes).map_err(|_| "it is not valid UTF-8".into())) {
        Ok(text) => Ok(source(text.strip_prefix('\u{feff}').unwrap_or(&text).to_owned())),
        Err(why) => Err(match named_at {
            Some(place) => place.says(format!("cannot read {}: {why}", path.display())),
            None => Place { source: source(String::new()), span: 0..0 }
                .says(format!("cannot read the file: {why}")),
        }),
    }
}

fn services(file: &mut Node) -> &mut [(String, Node)] {
    let Data::Map(entries) = &mut file.data else { return &mut [] };
    match entries.iter_mut().find(|(key, _)| key == "services") {
        Some((_, Node { data: Data::Map(services), .. })) => services,
        _ => &mut [],
    }
}

impl Loader<'_> {
    fn charge(&mut self, node: &Node) -> Result {
        self.budget.as_mut().map_or(Ok(()), |budget| budget.charge(node))
    }

    /// Parses one file and substitutes its variables.
    fn parse(&mut self, path: &Path, base: &Path, named_at: Option<&Place>) -> Result<Node> {
        let mut file = yaml::parse(&read(self.disk, Content::Compose, path, base, named_at)?)?;
        let place = file.at.clone();
        drop(
            file.entries()
                .map_err(|_| place.says("this is not a Compose file, which begins with `services:`"))?,
        );
        self.variables.fill(&mut file)?;
        self.charge(&file)?;
        if services(&mut file).len() > MAX_SERVICES {
            return Err(place.says(format!("a file may have at most {MAX_SERVICES} services")));
        }
        // Each service gets a copy of the top-level `x-covey`.
        let copies = services(&mut file).len();
        if let Some(shared) = file.get("x-covey") {
            (0..copies).try_for_each(|_| self.charge(shared))?;
        }
        services(&mut file).iter_mut().for_each(|(_, service)| normalize(service));
        Ok(file)
    }

    /// Loads one file and resolves its `extends` and `include` keys.
    fn file(&mut self, path: &Path, base: &Path, named_at: Option<&Place>) -> Result<Node> {
        let written = self.parse(path, base, named_at)?;
        self.extended.insert(path.into(), written.clone());
        let mut file = written.with(Data::Map(Vec::new()));
        for item in written.items_of("include")? {
            if let Some((key, node)) = item.keys().into_iter().flatten().find(|(key, _)| *key != "path") {
                return node.at.refuse(format!("covey cannot include with `{key}`"), "name only the path");
            }
            for path in item.get("path").unwrap_or(item).items()? {
                merge("", &mut file, self.include(path)?);
            }
        }
        let mut own = written;
        for (name, service) in services(&mut own) {
            *service = self.extend(service.clone(), &mut vec![(path.into(), name.clone())])?;
        }
        if file.entries()?.next().is_none() {
            return Ok(own);
        }
        merge("", &mut file, own);
        Ok(file)
    }

    fn include(&mut self, item: &Node) -> Result<Node> {
        let path = item.at.resolve(item.text()?);
        if self.included.contains(&path) || self.included.len() >= MAX_FILES {
            return Err(item.at.says(format!(
                "{} is included twice, or more than {MAX_FILES} files are included",
                path.display()
            )));
        }
        self.included.push(path.clone());
        let base = directory(&path);
        let outer = self.variables.values.clone();
        let env_file = base.join(".env");
        if self.disk.has_file(&env_file, Content::Variables) {
            let mut own = BTreeMap::new();
            self.variables.read_file(
                &read(self.disk, Content::Variables, &env_file, base, None)?,
                false,
                &mut own,
            )?;
            self.variables.values = own.into_iter().chain(outer.clone()).collect();
        }
        let mut file = self.file(&path, base, Some(&item.at))?;
        self.variables.values = outer;
        if let Data::Map(entries) = &mut file.data {
            entries.retain(|(key, _)| key != "name");
        }
        Ok(file)
    }

    /// Merges a service into the one that it extends. `chain` lists the files and service names visited so
    /// far, ending with this service.
    fn extend(&mut self, service: Node, chain: &mut Vec<(PathBuf, String)>) -> Result<Node> {
        let Some(extends) = service.get("extends") else { return Ok(service) };
        let name = extends.as_text().map_or_else(|| extends.need("service")?.text(), Ok)?;
        let own = &extends.at.source.path;
        let path = extends.text_of("file")?.map_or_else(|| own.clone(), |file| extends.at.resolve(file));
        let link = (path.clone(), name.to_owned());
        if chain.contains(&link) || chain.len() >= MAX_FILES {
            let names: Vec<&str> = chain.iter().map(|(_, name)| name.as_str()).collect();
            return Err(extends.at.says(format!("`extends` has a cycle: {} → {name}", names.join(" → "))));
        }
        chain.push(link);
        if !self.extended.contains_key(&path) {
            let file = self.parse(&path, directory(&path), Some(&extends.at))?;
            self.extended.insert(path.clone(), file);
        }
        let found = self.extended.get(&path).and_then(|file| file.get("services")?.declared(name)).cloned();
        let found =
            found.ok_or_else(|| extends.at.says(format!("{} has no service `{name}`", path.display())))?;
        self.charge(&found)?;
        let mut base = Node { at: service.at.clone(), ..self.extend(found, chain)? };
        merge("", &mut base, service);
        Ok(base)
    }
}
