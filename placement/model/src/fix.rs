//! What covey suggests. A fix is made of actions, which the command line prints as quoted commands and the page offers as buttons.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use serde_with::{As, DefaultOnError};

use crate::{ids::JobKey, util::text::shell_word};

/// The keys whose strings need no quotes in `covey set`.
const PLAIN_KEYS: [&str; 8] = ["band", "cpu", "deadline", "disk", "grace", "image", "memory", "timeout"];

/// Commands that solve a problem, or that show more about it.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Fix {
    /// The actions as a line for a shell. Empty if no command helps.
    pub command: String,
    /// What the command does, or when to use it.
    pub text: String,
    /// A unitless sort key. Lower is cheaper.
    // Below 10, the fix has no downside. From 10 to 99, this job gets less. From 100, another job loses something.
    pub cost: u32,
    /// The steps of the command, in order. Empty if one of them is of a later version.
    #[serde(deserialize_with = "As::<DefaultOnError>::deserialize")]
    pub actions: Vec<Action>,
}

/// One command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "action", rename_all = "snake_case")]
#[schemars(rename = "FixAction")]
pub enum Action {
    /// Applies to a job or a stack, or with `index` to a task. `options` are further words, which may be placeholders.
    Job {
        verb: JobVerb,
        job: JobKey,
        index: Option<u32>,
        options: Vec<String>,
    },
    Scale {
        job: JobKey,
        count: u32,
    },
    /// With `again`, a job that has ended runs again.
    Set {
        job: JobKey,
        values: Vec<Setting>,
        again: bool,
    },
    /// Returns a job to a version, or a stack to a release.
    RollBack {
        job: JobKey,
        is_stack: bool,
        to: Option<u64>,
    },
    SetSecret {
        secret: JobKey,
    },
    Node {
        verb: NodeVerb,
        node: String,
    },
    Drain {
        node: String,
        deadline_minutes: u32,
    },
    /// Each label is `KEY=VALUE`.
    Label {
        node: String,
        labels: Vec<String>,
    },
    Cell {
        verb: CellVerb,
    },
    /// A program and its arguments, which only a shell can run.
    Shell {
        words: Vec<String>,
    },
}

/// A new value for a dotted key of a job. Null means that the user chooses it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "JobSetting")]
pub struct Setting {
    pub key: String,
    pub value: Value,
}

/// What is done with a job, a task or a stack.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum JobVerb {
    Why,
    Show,
    Logs,
    PreviousLogs,
    Events,
    History,
    Start,
    Stop,
    Restart,
    RestartFailed,
    Resume,
    Promote,
    Abort,
    ShowStack,
    StackHistory,
    BackUp,
    Restore,
    MoveVolumes,
    PromoteVolumes,
    VerifyVolumes,
    StartEmpty,
    RenameVolumes,
    RemoveVolumes,
}

/// What is done with a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum NodeVerb {
    Events,
    Undrain,
    Prune,
    Remove,
}

/// A command without arguments.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum CellVerb {
    Doctor,
    Thaw,
    PruneImages,
    Advise,
    ListTasks,
    ListVolumes,
    ListQuotas,
}

impl Fix {
    /// A fix with one command.
    pub fn new(action: impl Into<Action>, text: impl Into<String>) -> Fix {
        Fix::steps(vec![action.into()], text)
    }

    /// A fix whose commands run one after another.
    pub fn steps(actions: Vec<Action>, text: impl Into<String>) -> Fix {
        Fix { actions, text: text.into(), ..Fix::default() }.for_user("")
    }

    /// A fix without a command.
    pub fn advice(text: impl Into<String>) -> Fix {
        Fix::steps(Vec::new(), text)
    }

    #[must_use]
    pub fn with_cost(self, cost: u32) -> Fix {
        Fix { cost, ..self }
    }

    /// Writes the command as `user` would, who leaves out the owner of their own jobs.
    #[must_use]
    pub fn for_user(self, user: &str) -> Fix {
        let commands: Vec<String> = self.actions.iter().map(|action| action.command(user)).collect();
        Fix { command: commands.join(" && "), ..self }
    }

    /// Whether the fix only restarts tasks.
    pub fn is_restart(&self) -> bool {
        matches!(self.actions[..], [Action::Job { verb: JobVerb::Restart, .. }])
    }

    /// Describes the fix in running text.
    pub fn sentence(&self) -> String {
        match self.actions.is_empty() {
            true => self.text.clone(),
            false => format!("with `{}`, {}", self.command, self.text),
        }
    }
}

impl Action {
    /// A command of covey that has no action of its own.
    pub fn covey<'a>(arguments: impl IntoIterator<Item = &'a str>) -> Action {
        Action::Shell { words: ["covey"].into_iter().chain(arguments).map(String::from).collect() }
    }

    /// Changes one key of a job.
    pub fn set(job: &JobKey, key: impl Into<String>, value: impl Into<Value>, again: bool) -> Action {
        Action::Set {
            job: job.clone(),
            values: vec![Setting { key: key.into(), value: value.into() }],
            again,
        }
    }

    /// Quotes each word, because values come from one user's files, and another user pastes the line.
    fn command(&self, user: &str) -> String {
        let name = |job: &JobKey| if job.owner == user { job.name.clone() } else { job.to_string() };
        let (verb, arguments): (&str, Vec<String>) = match self {
            Action::Job { verb, job, index, options } => {
                let target = index.map_or_else(|| name(job), |index| format!("{}/{index}", name(job)));
                let failed = (*verb == JobVerb::RestartFailed).then(|| "--failed".to_owned());
                (verb.words(), [target].into_iter().chain(failed).chain(options.iter().cloned()).collect())
            }
            Action::Scale { job, count } => ("scale", vec![name(job), count.to_string()]),
            Action::Set { job, values, again } => {
                let values = values.iter().map(|setting| format!("{}={}", setting.key, setting.text()));
                let again = again.then(|| "--again".to_owned());
                ("set", [name(job)].into_iter().chain(values).chain(again).collect())
            }
            Action::RollBack { job, to, .. } => {
                ("rollback", [name(job)].into_iter().chain(to.map(|to| to.to_string())).collect())
            }
            Action::SetSecret { secret } => {
                return format!("covey secret set {} < FILE", shell_word(&name(secret)));
            }
            Action::Node { verb, node } => (verb.words(), vec![node.clone()]),
            Action::Drain { node, deadline_minutes } => {
                ("node drain", vec![node.clone(), "--deadline".to_owned(), format!("{deadline_minutes}m")])
            }
            Action::Label { node, labels } => {
                ("node label", [node].into_iter().chain(labels).cloned().collect())
            }
            Action::Cell { verb } => return format!("covey {}", verb.words()),
            Action::Shell { words } => return quoted(words),
        };
        format!("covey {verb} {}", quoted(&arguments))
    }
}

fn quoted(words: &[String]) -> String {
    words.iter().map(|word| shell_word(word)).collect::<Vec<_>>().join(" ")
}

impl Setting {
    /// The value as `covey set` reads it.
    pub fn text(&self) -> String {
        match &self.value {
            Value::Null => self.key.rsplit('.').next().unwrap_or_default().to_uppercase(),
            Value::String(text) if self.key.split('.').any(|step| PLAIN_KEYS.contains(&step)) => text.clone(),
            value => inline_toml(value),
        }
    }
}

fn inline_toml(value: &Value) -> String {
    let pair = |(key, value): (&String, &Value)| {
        let is_bare = key.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
        let key = if is_bare { key.clone() } else { json!(key).to_string() };
        format!("{key}={}", inline_toml(value))
    };
    match value {
        Value::Array(items) => format!("[{}]", items.iter().map(inline_toml).collect::<Vec<_>>().join(",")),
        Value::Object(table) => format!("{{{}}}", table.iter().map(pair).collect::<Vec<_>>().join(",")),
        _ => value.to_string(),
    }
}

impl JobVerb {
    /// Applies the verb to a job or a stack.
    pub fn on(self, job: &JobKey) -> Action {
        Action::Job { verb: self, job: job.clone(), index: None, options: Vec::new() }
    }

    /// Applies the verb to a task.
    pub fn on_task(self, job: &JobKey, index: u32) -> Action {
        self.with_options(job, index, &[])
    }

    /// Applies the verb to a task, with further words.
    pub fn with_options(self, job: &JobKey, index: u32, options: &[&str]) -> Action {
        let options = options.iter().map(|&word| word.to_owned()).collect();
        Action::Job { verb: self, job: job.clone(), index: Some(index), options }
    }

    fn words(self) -> &'static str {
        match self {
            JobVerb::Why => "why",
            JobVerb::Show => "show",
            JobVerb::Logs => "logs",
            JobVerb::PreviousLogs => "logs --previous",
            JobVerb::Events => "report events",
            JobVerb::History => "job history",
            JobVerb::Start => "start",
            JobVerb::Stop => "stop",
            JobVerb::Restart | JobVerb::RestartFailed => "restart",
            JobVerb::Resume => "job resume",
            JobVerb::Promote => "job promote",
            JobVerb::Abort => "job abort",
            JobVerb::ShowStack => "stack show",
            JobVerb::StackHistory => "stack history",
            JobVerb::BackUp => "volume backup",
            JobVerb::Restore => "volume restore",
            JobVerb::MoveVolumes => "volume move",
            JobVerb::PromoteVolumes => "volume promote",
            JobVerb::VerifyVolumes => "volume verify",
            JobVerb::StartEmpty => "volume start-empty",
            JobVerb::RenameVolumes => "volume rename",
            JobVerb::RemoveVolumes => "volume rm",
        }
    }
}

impl NodeVerb {
    /// Applies the verb to the node with this name.
    pub fn on(self, node: &str) -> Action {
        Action::Node { verb: self, node: node.to_owned() }
    }

    fn words(self) -> &'static str {
        match self {
            NodeVerb::Events => "report events --about",
            NodeVerb::Undrain => "node undrain",
            NodeVerb::Prune => "node prune",
            NodeVerb::Remove => "node rm",
        }
    }
}

impl CellVerb {
    fn words(self) -> &'static str {
        match self {
            CellVerb::Doctor => "cell doctor",
            CellVerb::Thaw => "cell thaw",
            CellVerb::PruneImages => "image prune",
            CellVerb::Advise => "report advise",
            CellVerb::ListTasks => "task ls",
            CellVerb::ListVolumes => "volume ls",
            CellVerb::ListQuotas => "user quota ls",
        }
    }
}

impl From<CellVerb> for Action {
    fn from(verb: CellVerb) -> Action {
        Action::Cell { verb }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn web() -> JobKey {
        JobKey { owner: "ann".into(), name: "web".into() }
    }

    #[test]
    fn a_value_from_a_file_stays_one_word_of_the_command() {
        let labels = vec!["disk=$(reboot)'".to_owned()];
        let set = Action::set(&web(), "task.args", json!(["a b"]), false);
        let fix = Fix::steps(vec![Action::Label { node: "n1".into(), labels }, set], "");
        assert_eq!(
            fix.command,
            r#"covey node label n1 'disk=$(reboot)'\''' && covey set ann/web 'task.args=["a b"]'"#
        );
    }

    #[test]
    fn only_the_owner_gets_the_short_name() {
        let fix = Fix::new(JobVerb::Restart.on_task(&web(), 2), "");
        assert_eq!(fix.clone().for_user("bob").command, "covey restart ann/web/2");
        assert_eq!(fix.for_user("ann").command, "covey restart web/2");
    }

    #[test]
    fn a_fix_of_a_later_version_keeps_its_command_and_offers_no_part_of_it() {
        let actions = json!([{"action": "cell", "verb": "thaw"}, {"action": "new"}]);
        let fix: Fix = serde_json::from_value(json!({"command": "covey new", "actions": actions})).unwrap();
        assert_eq!((fix.command.as_str(), fix.actions.len()), ("covey new", 0));
    }
}
