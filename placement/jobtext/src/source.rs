//! The source of a stack as the cell stores it: what a conversion has read on the client, so that the cell can repeat it.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::{Path, PathBuf},
};

use api::{
    calls::MAX_SOURCE_BYTES,
    documents::sources::{SourceFile, StackVariable, VariableOrigin, Variables},
};
use compose::{
    Content, Disk, Facts, InPlace, Input, Message, MissingVariable, NEEDS_CLIENT_HINT, Place, Stack,
    clean_path,
};
use ledger::stacks::{Edit, NodeFolder};
use model::error::{ErrorCode, Refusal};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{blame::refused_key, stack::RULES, words::reword_refusal};

/// The value of `PWD` in the cell. It stands for the folder of the main file.
const FOLDER: &str = "/source";
/// The names that make one of several pasted files the main one.
const MAIN_FILES: [&str; 4] = ["compose.yaml", "compose.yml", "docker-compose.yaml", "docker-compose.yml"];

/// The files and options of a conversion. Paths are relative to the folder of the main file.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Recorded {
    /// The name of the stack as it was written.
    pub project: String,
    /// The stack after which built images are named, if that is another one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub images_of: Option<String>,
    /// See [`Input::renames_builds`].
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub renames_builds: bool,
    pub profiles: Vec<String>,
    /// The keys that `--ignore` has left out.
    pub ignored: BTreeSet<String>,
    /// For each service, the last release with `--force-recreate`.
    pub recreated: BTreeMap<String, u64>,
    /// The files that the user has named.
    pub named: Vec<String>,
    /// The texts of all Compose files.
    pub files: BTreeMap<String, String>,
    /// Who has written these texts on the page. The next `covey up` may not have them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub edited_by: Option<String>,
    /// Whether each path that the converter has looked at is a directory. `None` if it does not exist.
    pub is_directory: BTreeMap<String, Option<bool>>,
    /// The mounted files, by their [`mount_key`].
    pub mounts: BTreeMap<String, Mounted>,
    /// The folder of the main file, if the stack runs in place.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub folder: Option<NodeFolder>,
    /// The effects of `--set`.
    pub overrides: Vec<Edit>,
    /// Whether this record is not enough to get the same jobs as the client did.
    pub needs_client: bool,
}

/// How a mounted file or directory reaches a task.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Mounted {
    /// As entries of `task.files`.
    Entries(Vec<Value>),
    /// As the image with this name and digest.
    Image(String),
}

/// Whether a path has the ending of a Compose file, in any case.
pub fn is_yaml(path: &str) -> bool {
    let path = path.to_ascii_lowercase();
    path.ends_with(".yaml") || path.ends_with(".yml")
}

/// Identifies a mount in [`Recorded::mounts`].
pub fn mount_key(path: &str, target: &str) -> String {
    format!("{path}:{target}")
}

/// Returns where a path that is relative to the main file is on the node.
pub fn place_in(folder: &NodeFolder, path: &str) -> InPlace {
    let path = clean_path(&Path::new(&folder.path).join(path)).to_string_lossy().replace('\\', "/");
    InPlace { node: folder.node.clone(), path, is_missing: false }
}

/// Returns the name under which a file is kept with the variables.
pub fn file_key(path: &str) -> String {
    format!("file:{path}")
}

/// Returns the values that have one of the given origins.
pub fn values_from(variables: &Variables, origins: &[VariableOrigin]) -> BTreeMap<String, String> {
    let selected = variables.iter().filter(|(_, variable)| origins.contains(&variable.origin));
    selected.map(|(name, variable)| (name.clone(), variable.value.0.clone())).collect()
}

/// Returns the values that are available for interpolation.
pub fn interpolated(variables: &Variables) -> BTreeMap<String, String> {
    use VariableOrigin::{DotEnv, EnvFileOption, Environment, Set};
    values_from(variables, &[Environment, EnvFileOption, DotEnv, Set])
}

impl Recorded {
    /// Returns what `covey up` would record in a folder that has only these files. Those that are not YAML, such as an
    /// `env_file`, are added to `variables` instead.
    pub fn pasted(stack: &str, files: BTreeMap<String, String>, variables: &mut Variables) -> Recorded {
        let mut source = Recorded { project: stack.to_owned(), ..Recorded::default() };
        for (path, text) in files {
            if is_yaml(&path) {
                source.files.insert(path, text);
            } else {
                variables.insert(file_key(&path), StackVariable::new(text, VariableOrigin::EnvFile));
            }
        }
        let only = source.files.keys().next().filter(|_| source.files.len() == 1);
        let usual = MAIN_FILES.into_iter().find(|name| source.files.contains_key(*name));
        let main = only.map_or(usual.unwrap_or(MAIN_FILES[0]), String::as_str).to_owned();
        for ending in ["override.yml", "override.yaml"] {
            let path = Path::new(&main).with_extension(ending).display().to_string();
            let is_directory = source.files.contains_key(&path).then_some(false);
            source.is_directory.insert(path, is_directory);
        }
        source.named.push(main);
        source
    }

    /// Returns the Compose files, beginning with those that the user has named.
    pub fn source_files(&self) -> Vec<SourceFile> {
        let others = self.files.keys().filter(|path| !self.named.contains(path));
        let file =
            |path: &String| Some(SourceFile { path: path.clone(), text: self.files.get(path)?.clone() });
        self.named.iter().chain(others).filter_map(file).collect()
    }

    /// Forgets the folders that only fill new volumes. Later conversions do not read them, and must give the same record.
    pub fn forget_seeds(&mut self) {
        self.mounts.retain(|key, _| !key.contains(&mount_key("", compose::FILL)));
    }

    /// Checks the size of the Compose files.
    ///
    /// # Errors
    /// Fails if they exceed the limit together.
    pub fn check_size(&self) -> Result<(), Refusal> {
        let bytes: usize = self.files.values().map(String::len).sum();
        if bytes <= MAX_SOURCE_BYTES {
            return Ok(());
        }
        let limit = MAX_SOURCE_BYTES >> 20;
        let message = format!("the Compose files are too large: {bytes} bytes together (limit {limit} MiB)");
        Err(Refusal::invalid(message).with_hint("move large `content` into files, or split the stack"))
    }

    /// Converts the stored files with these variables, and applies the recorded `--set`.
    ///
    /// # Errors
    /// Returns the errors in the files, including the paths that were not recorded.
    pub fn convert(&self, variables: &Variables, facts: &Facts) -> Result<Stack, Vec<Message>> {
        let disk = Replay { recorded: self, variables };
        let mut stack = compose::convert(&self.input(variables), &disk, facts)?;
        for job in &mut stack.jobs {
            let edits = self.overrides.iter().filter(|edit| edit.job == job.name);
            edits.for_each(|edit| edit.apply(&mut job.document));
        }
        Ok(stack)
    }

    /// Returns all variables that the files need and `variables` lacks.
    ///
    /// # Errors
    /// Fails if the files cannot be loaded for another reason.
    pub fn missing_variables(
        &self,
        variables: &Variables,
    ) -> Result<BTreeMap<String, MissingVariable>, Vec<Message>> {
        compose::missing_variables(&self.input(variables), &Replay { recorded: self, variables })
    }

    /// Returns the names of the volumes that the files call `external`.
    ///
    /// # Errors
    /// Fails if the files cannot be loaded.
    pub fn external_volumes(&self, variables: &Variables) -> Result<BTreeSet<String>, Vec<Message>> {
        compose::external_volumes(&self.input(variables), &Replay { recorded: self, variables })
    }

    fn input(&self, variables: &Variables) -> Input {
        let mut environment = values_from(variables, &[VariableOrigin::Environment]);
        environment.insert("PWD".into(), FOLDER.into());
        Input {
            files: self.named.iter().map(PathBuf::from).collect(),
            stack: Some(self.project.clone()),
            images_of: self.images_of.clone(),
            renames_builds: self.renames_builds,
            profiles: self.profiles.clone(),
            ignored: self.ignored.clone(),
            recreated: self.recreated.clone(),
            variables: environment,
            stored: interpolated(variables),
            overrides: values_from(variables, &[VariableOrigin::Set]),
            rules: RULES,
            ..Input::default()
        }
    }
}

/// Why the cell does not release a source.
#[derive(Debug)]
pub struct Rejected {
    /// The reason as one error.
    pub refusal: Refusal,
    /// The same reason at its places in the files. Empty if no line causes it.
    pub errors: Vec<Message>,
}

impl Rejected {
    /// Attributes a refusal to a place.
    pub fn at(place: &Place, refusal: Refusal) -> Rejected {
        let error =
            Message { place: place.clone(), text: refusal.message, hint: refusal.hint, variable: None };
        let mut rejected = Rejected::from(vec![error]);
        rejected.refusal.code = refusal.code;
        rejected
    }

    /// Attributes a refusal to the key of these jobs that has caused it, if there is one.
    pub fn blaming(refusal: Refusal, jobs: &[compose::Job]) -> Rejected {
        let documents: Vec<&Value> = jobs.iter().map(|job| &job.document).collect();
        let Some(blamed) = refused_key(&documents, &refusal) else { return refusal.into() };
        let job = &jobs[blamed.job];
        let error = Message {
            place: job.place_of(&blamed.path).clone(),
            text: job.reword(&refusal.message),
            hint: refusal.hint.as_ref().map(|hint| job.reword(hint)),
            variable: None,
        };
        Rejected { refusal: reword_refusal(refusal, jobs), errors: vec![error] }
    }
}

impl From<Vec<Message>> for Rejected {
    fn from(errors: Vec<Message>) -> Rejected {
        let Some(Message { place, text, hint, .. }) = errors.first() else {
            return Refusal::invalid("the Compose files are not valid").into();
        };
        let message = format!("{}:{}: {text}", place.source.path.display(), place.line());
        let refusal = Refusal::new(ErrorCode::Invalid, message, hint.as_deref());
        Rejected { refusal, errors }
    }
}

impl From<Refusal> for Rejected {
    fn from(refusal: Refusal) -> Rejected {
        Rejected { refusal, errors: Vec::new() }
    }
}

impl From<Rejected> for Refusal {
    fn from(rejected: Rejected) -> Refusal {
        rejected.refusal
    }
}

fn not_stored() -> io::Error {
    io::Error::other(format!("the cell has no copy of it; {NEEDS_CLIENT_HINT}"))
}

/// A disk that contains what was recorded.
struct Replay<'a> {
    recorded: &'a Recorded,
    variables: &'a Variables,
}

impl Replay<'_> {
    fn key(path: &Path) -> String {
        clean_path(path.strip_prefix(FOLDER).unwrap_or(path)).to_string_lossy().replace('\\', "/")
    }

    fn stored_file(&self, path: &Path) -> io::Result<&StackVariable> {
        self.variables.get(&file_key(&Self::key(path))).ok_or_else(not_stored)
    }

    fn mounted(&self, path: &Path, target: &str) -> Option<&Mounted> {
        self.recorded.mounts.get(&mount_key(&Self::key(path), target))
    }
}

impl Disk for Replay<'_> {
    fn has_budget(&self) -> bool {
        true
    }

    fn knows(&self, path: &Path) -> bool {
        self.recorded.is_directory.contains_key(&Self::key(path))
    }

    fn in_place(&self, path: &Path, _: bool) -> Option<InPlace> {
        self.recorded.folder.as_ref().map(|folder| place_in(folder, &Self::key(path)))
    }

    fn read_as(&self, path: &Path, content: Content) -> io::Result<Vec<u8>> {
        match content {
            Content::Compose => self.read(path),
            Content::Defaults | Content::Variables => {
                Ok(self.stored_file(path)?.value.0.clone().into_bytes())
            }
        }
    }

    fn has_file(&self, path: &Path, content: Content) -> bool {
        content == Content::Variables && self.stored_file(path).is_ok()
    }

    fn read_secret(&self, path: &Path) -> io::Result<Option<Vec<u8>>> {
        let file = self.stored_file(path)?;
        // `covey up` stores only the hash of a secret's file.
        Ok((file.origin == VariableOrigin::EnvFile).then(|| file.value.0.clone().into_bytes()))
    }

    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        self.recorded.files.get(&Self::key(path)).map(|text| text.as_bytes().to_vec()).ok_or_else(not_stored)
    }

    fn is_directory(&self, path: &Path) -> Option<bool> {
        *self.recorded.is_directory.get(&Self::key(path))?
    }

    fn entries(&self, path: &Path, target: &str) -> io::Result<Vec<Value>> {
        match self.mounted(path, target) {
            Some(Mounted::Entries(entries)) => Ok(entries.clone()),
            // The converter asks for an image next.
            _ => Err(not_stored()),
        }
    }

    fn image(&self, path: &Path, target: &str, _: &str) -> io::Result<String> {
        match self.mounted(path, target) {
            Some(Mounted::Image(image)) => Ok(image.clone()),
            _ => Err(not_stored()),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::json;

    use super::*;

    fn convert(service: &str, values: &[(&str, &str, VariableOrigin)]) -> Result<Stack, Vec<Message>> {
        let beside = ["compose.override.yml", "compose.override.yaml"].map(|path| (path.to_owned(), None));
        let recorded = Recorded {
            project: "shop".into(),
            named: vec!["compose.yaml".into()],
            files: [("compose.yaml".to_owned(), format!("services:\n  web: {service}\n"))].into(),
            is_directory: beside.into(),
            ..Recorded::default()
        };
        let variables = values.iter().map(|(name, value, origin)| {
            ((*name).to_owned(), StackVariable::new((*value).to_owned(), *origin))
        });
        recorded.convert(&variables.collect(), &Facts::default())
    }

    #[test]
    fn the_cell_interpolates_stored_values_and_env_set_overrides_a_line_of_an_env_file() {
        let values = [
            ("TAG", "7", VariableOrigin::DotEnv),
            ("file:app.env", "A=1\nB=2", VariableOrigin::EnvFile),
            ("B", "3", VariableOrigin::Set),
        ];
        let stack = convert("{ image: 'app:${TAG}', env_file: app.env }", &values).unwrap();
        let task = &stack.jobs[0].document["task"];
        assert_eq!((&task["image"], &task["env"]), (&json!("app:7"), &json!({"A": "1", "B": "3"})));
    }

    #[test]
    fn a_value_under_x_covey_gets_the_type_of_its_key() {
        let service = r#"{ image: a, x-covey: { count: "${N}", before_backup: [sleep, 1], task: {
            hostname: "${N}", init: "true", env: { A: 1.10 }, ready: { command: ["false"], failures: "${N}" },
            process: [{ name: a, kind: side, command: ["true"], env: { A: "1" } }] } } }"#;
        let stack = convert(service, &[("N", "2", VariableOrigin::DotEnv)]).unwrap();
        for (pointer, wanted) in [
            ("/count", json!(2)),
            ("/before_backup", json!(["sleep", "1"])),
            ("/task/hostname", json!("2")),
            ("/task/init", json!(true)),
            ("/task/env/A", json!("1.10")),
            ("/task/ready", json!({"command": ["false"], "failures": 2})),
            ("/task/process/0/env/A", json!("1")),
        ] {
            assert_eq!(stack.jobs[0].document.pointer(pointer), Some(&wanted), "{pointer}");
        }
    }

    #[test]
    fn ignoring_keys_is_suggested_only_if_that_is_enough() {
        let errors = |keys: &str| {
            let service = format!("{{ image: a, device_cgroup_rules: ['c 188:* rw'], {keys} }}");
            Vec::from_iter(convert(&service, &[]).unwrap_err().iter().map(Message::to_string))
        };
        assert!(errors("runtime: kata")[0].contains("--ignore device_cgroup_rules,runtime`"));
        for keys in ["volumes: ['/dev:/dev']", "restart: never"] {
            let errors = errors(keys);
            assert!(errors.len() == 2 && !errors.concat().contains("--ignore"), "{errors:?}");
        }
    }

    #[test]
    fn a_stack_in_place_mounts_the_paths_of_its_node_and_stays_there() {
        let text = "services:
          db: { image: pg, volumes: ['./data:/data', '../keys:/keys:ro'], x-covey: { require: [disk=ssd] } }
          web: { image: app }";
        let beside = ["compose.override.yml", "compose.override.yaml"].map(|path| (path.to_owned(), None));
        let recorded = Recorded {
            project: "shop".into(),
            named: vec!["compose.yaml".into()],
            files: [("compose.yaml".to_owned(), text.to_owned())].into(),
            is_directory: beside.into(),
            folder: Some(NodeFolder { node: "h2".into(), path: "/srv/shop".into() }),
            ..Recorded::default()
        };
        let stack = recorded.convert(&Variables::new(), &Facts::default()).unwrap();
        let volumes = json!([
            {"host": "/srv/shop/data", "path": "/data", "stay": true, "write": true},
            {"host": "/srv/keys", "path": "/keys", "stay": true, "as_root": true},
        ]);
        assert_eq!(stack.jobs[0].document["task"]["volumes"], volumes);
        assert_eq!(stack.jobs[0].document["require"], json!(["disk=ssd", "node=h2"]));
        assert!(stack.jobs[1].document["require"].is_null());
    }

    const SHOP: &str = "name: other\nservices:\n  web:\n    image: a\n";

    fn paste(text: &str) -> Recorded {
        Recorded::pasted("shop", [("compose.yaml".to_owned(), text.to_owned())].into(), &mut Variables::new())
    }

    fn first_error(text: &str) -> Message {
        paste(text).convert(&Variables::new(), &Facts::default()).unwrap_err().remove(0)
    }

    #[test]
    fn a_file_that_was_not_pasted_is_refused_at_its_line() {
        for line in [
            "    env_file: /etc/passwd",
            "    env_file: ./compose.yaml",
            "    volumes: ['./html:/html:ro']",
            "    volumes: ['./data:/data']",
            "    extends: {file: /etc/passwd, service: a}",
            "include: [/etc/passwd]",
            "    secrets: [a]\nsecrets: {a: {file: /etc/passwd}}",
            "    configs: [a]\nconfigs: {a: {file: /etc/passwd}}",
        ] {
            let text = format!("{SHOP}{line}\n");
            let error = first_error(&text);
            assert_eq!(error.place.line(), text.lines().count(), "{error}");
            assert!(error.to_string().contains(NEEDS_CLIENT_HINT), "{error}");
        }
    }

    #[test]
    fn pasted_files_are_used_as_in_a_folder_and_the_given_name_wins() {
        let files = [
            ("compose.yaml", SHOP),
            ("compose.override.yaml", "services: {web: {env_file: app.env}}"),
            ("app.env", "MODE=private"),
        ];
        let files = files.map(|(path, text)| (path.to_owned(), text.to_owned()));
        let mut variables = Variables::new();
        let source = Recorded::pasted("shop", files.into(), &mut variables);
        assert!(!json!(source).to_string().contains("private"));
        let stack = source.convert(&variables, &Facts::default()).unwrap();
        assert_eq!(stack.jobs[0].name, "shop-web");
        assert_eq!(stack.jobs[0].document["task"]["env"], json!({"MODE": "private"}));
    }

    #[test]
    fn all_missing_variables_are_found_and_explain_their_errors() {
        let text = format!(
            "{SHOP}    environment: {{A: '${{A:?ask Ann}}', B: '${{B?}}', C: $C, D: '${{D:-1}}'}}\n\
             secrets: {{key: {{environment: E}}}}"
        );
        let missing = paste(&text).missing_variables(&Variables::new()).unwrap();
        let found: Vec<_> =
            missing.iter().map(|(name, it)| (name.as_str(), it.message.as_deref(), it.is_required)).collect();
        let expected =
            [("A", Some("ask Ann"), true), ("B", None, true), ("C", None, false), ("E", None, false)];
        assert_eq!(found, expected);
        let error = first_error(&text);
        assert!(missing["A"].explains(&error) && !missing["C"].explains(&error), "{error}");
    }

    #[test]
    fn the_example_notes_converts_without_its_dockerfile() {
        let source = paste(include_str!("../../../examples/notes/compose.yaml"));
        let mut variables = Variables::new();
        for name in source.missing_variables(&variables).unwrap().into_keys() {
            variables.insert(name, StackVariable::new("x".into(), VariableOrigin::Set));
        }
        assert_eq!(variables.keys().collect::<Vec<_>>(), ["DB_PASSWORD", "SECRET_KEY"]);
        let stack = source.convert(&variables, &Facts::default()).unwrap();
        let web = stack.jobs.iter().find(|job| job.name == "shop-web").unwrap();
        assert!(web.names_image && web.image == "notes:1");
    }

    #[test]
    fn a_missing_right_and_a_taken_port_are_shown_at_their_lines() {
        let source = paste(&format!("{SHOP}    privileged: true\n    ports: ['8080:80']\n"));
        let jobs = source.convert(&Variables::new(), &Facts::default()).unwrap().jobs;
        let line = |refusal| Rejected::blaming(refusal, &jobs).errors[0].place.line();
        assert_eq!(
            line(
                Refusal::denied("no", "")
                    .of_job("shop-web")
                    .with_cause(|cause| cause.rights = vec!["privileged".into()])
            ),
            5
        );
        assert_eq!(
            line(Refusal::conflict("no", "").of_job("shop-web").with_cause(|cause| cause.port = Some(8080))),
            6
        );
    }

    #[test]
    fn a_text_that_multiplies_itself_is_refused() {
        let heirs: Vec<String> = (0..50).map(|n| format!("  s{n}: {{extends: web}}\n")).collect();
        let heirs = heirs.concat();
        let values = "a,".repeat(200);
        let aliases = format!("{SHOP}x-a: &a [{values}]\nx-b: [{}]", "*a ,".repeat(50));
        let extends = format!("{SHOP}    command: [{values}]\n{heirs}");
        let configs =
            format!("{SHOP}    configs: [{values}]\nconfigs:\n  a:\n    content: {}", "x".repeat(200_000));
        let shared = format!("{SHOP}{heirs}x-covey: {{require: [{values}]}}");
        let words = format!("{SHOP}    command: {}\n{heirs}", "a ".repeat(5_000));
        let keys = format!("{{{}: ", "k".repeat(1_000)).repeat(9);
        let long_paths = format!("{SHOP}    x-covey: {keys}[{}]{}", values.repeat(20), "}".repeat(9));
        for text in [aliases, extends, configs, shared, words, long_paths] {
            let error = first_error(&text);
            assert!(error.text.contains("too large"), "{error}");
        }
    }
}
