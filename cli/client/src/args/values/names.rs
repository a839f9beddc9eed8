//! Names of jobs, tasks, volumes and labels in arguments.

use std::{fmt, path::Path, str::FromStr};

use api::JobName;
use model::{
    ids::base_name,
    job::name::{is_label, is_node_label},
};

/// `JOB/INDEX`.
#[derive(Debug, Clone, PartialEq, Eq, derive_more::Display)]
#[display("{job}/{index}")]
pub(crate) struct TaskName {
    pub(crate) job: JobName,
    pub(crate) index: u32,
}

/// `JOB` or `JOB/INDEX`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Target {
    pub(crate) job: JobName,
    pub(crate) index: Option<u32>,
}

/// `JOB/INDEX` or `JOB/INDEX/NAME`: all volumes of an index, or one of them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct VolumeName {
    pub(crate) task: TaskName,
    pub(crate) name: Option<String>,
}

/// A stack, a service, a job, a task, `JOB/INDEX/NAME`, or the name of a volume.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct DataName {
    pub(crate) target: Target,
    /// The last part of `JOB/INDEX/NAME`.
    pub(crate) volume: Option<String>,
}

impl FromStr for DataName {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if let Ok(VolumeName { task, name }) = text.parse::<VolumeName>() {
            return Ok(DataName { target: Target { job: task.job, index: Some(task.index) }, volume: name });
        }
        // Compose allows more characters in the names of services and volumes.
        let is_word =
            !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || "_.-".contains(c));
        let target = match is_word {
            true => Target { job: JobName { owner: None, name: text.into() }, index: None },
            false => text.parse()?,
        };
        Ok(DataName { target, volume: None })
    }
}

impl fmt::Display for DataName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.volume {
            Some(volume) => write!(f, "{}/{volume}", self.target),
            None => write!(f, "{}", self.target),
        }
    }
}

/// Parses `NAME` or `OWNER/NAME`.
pub(crate) fn parse_job(text: &str) -> Result<JobName, String> {
    let target: Target = text.parse()?;
    match target.index {
        None => Ok(target.job),
        Some(index) => {
            Err(format!("this is a task; a job has the form NAME or OWNER/NAME, so leave out /{index}"))
        }
    }
}

impl FromStr for Target {
    type Err = String;

    /// Names begin with a letter, so a number at the end is an index.
    fn from_str(text: &str) -> Result<Self, String> {
        let (job, index) = match text.rsplit_once('/') {
            Some((job, index)) if index.starts_with(|c: char| c.is_ascii_digit()) => {
                let index = index
                    .parse()
                    .map_err(|_| format!("`{index}` is not a task index; the first task has the index 0"))?;
                (job, Some(index))
            }
            _ => (text, None),
        };
        let JobName { owner, name } = JobName::split(job);
        if owner.as_deref() == Some("") || !is_label(base_name(&name)) {
            return Err(format!(
                "`{name}` is not a valid name (a lower-case letter, then lower-case letters, digits and -, at most 63 \
                 characters); a job has the form NAME or OWNER/NAME, a task NAME/INDEX or OWNER/NAME/INDEX"
            ));
        }
        Ok(Target { job: JobName { owner, name }, index })
    }
}

impl FromStr for TaskName {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.parse()? {
            Target { job, index: Some(index) } => Ok(TaskName { job, index }),
            Target { index: None, .. } => {
                Err(format!("this is a job; a task has the form JOB/INDEX, for example {text}/0"))
            }
        }
    }
}

impl FromStr for VolumeName {
    type Err = String;

    /// Names of volumes begin with a letter too, so a number at the end is the task's index.
    fn from_str(text: &str) -> Result<Self, String> {
        let (task, name) = match text.rsplit_once('/') {
            Some((task, name)) if !name.starts_with(|c: char| c.is_ascii_digit()) => (task, Some(name)),
            _ => (text, None),
        };
        const FORM: &str = "volumes have the form JOB/INDEX or JOB/INDEX/NAME";
        let task: TaskName = task.parse().map_err(|_| match task.parse::<Target>() {
            Ok(Target { index: None, .. }) if name.is_none() => {
                format!("this is a job; {FORM}, for example {text}/0")
            }
            _ => format!("`{text}` is not a volume; {FORM}"),
        })?;
        match name {
            Some(name) if !is_label(name) => Err(format!(
                "`{name}` is not a valid volume name: a lower-case letter, then lower-case letters, digits and -, at \
                 most 63 characters"
            )),
            name => Ok(VolumeName { task, name: name.map(str::to_owned) }),
        }
    }
}

/// A label change. `KEY=VALUE` sets a label, and `KEY-` removes it, which is represented by `None`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct LabelChange(pub(crate) String, pub(crate) Option<String>);

impl FromStr for LabelChange {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (key, value) = match text.split_once('=') {
            Some((key, value)) => (key, Some(value)),
            None => {
                let key = text.strip_suffix('-');
                (key.ok_or("use KEY=VALUE to set a label, KEY- to remove it")?, None)
            }
        };
        match [Some(key), value].into_iter().flatten().find(|part| !is_node_label(part)) {
            None => Ok(LabelChange(key.to_owned(), value.map(str::to_owned))),
            Some(part) => {
                Err(format!("`{part}` is not valid in a label; use letters, digits and . _ - / : +"))
            }
        }
    }
}

impl fmt::Display for VolumeName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.name {
            Some(name) => write!(f, "volume {name} of {}", self.task),
            None => write!(f, "the volumes of {}", self.task),
        }
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.index {
            Some(index) => write!(f, "{}/{index}", self.job),
            None => write!(f, "{}", self.job),
        }
    }
}

pub(crate) fn is_configuration(path: &str) -> bool {
    Path::new(path).extension().is_some_and(|end| end.eq_ignore_ascii_case("star"))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn target(text: &str) -> String {
        match text.parse::<Target>() {
            Ok(t) => format!("{:?} {} {:?}", t.job.owner, t.job.name, t.index),
            Err(why) => why,
        }
    }

    #[test]
    fn a_target_has_an_owner_a_name_and_an_index() {
        assert_eq!(target("web"), "None web None");
        assert_eq!(target("web/0"), "None web Some(0)");
        assert_eq!(target("alice/web"), "Some(\"alice\") web None");
        assert_eq!(target("alice/web/12"), "Some(\"alice\") web Some(12)");
        assert_eq!("alice/web/12".parse::<TaskName>().unwrap().to_string(), "alice/web/12");
    }

    #[test]
    fn volumes_belong_to_an_index() {
        let shown = |text: &str| text.parse::<VolumeName>().map_or_else(|why| why, |v| v.to_string());
        assert_eq!(shown("db/0"), "the volumes of db/0");
        assert_eq!(shown("ann/db/0/data"), "volume data of ann/db/0");
        assert_eq!(shown("db/0/data-2"), "volume data-2 of db/0");
        assert!(shown("db").contains("the form JOB/INDEX or JOB/INDEX/NAME"), "{}", shown("db"));
        for text in ["db/data", "db/0/", "db/0/../x", "db/0/Data", "db/0/.used"] {
            assert!(text.parse::<VolumeName>().is_err(), "{text}: {}", shown(text));
        }
    }

    #[test]
    fn labels_are_set_or_removed() {
        let read = |text: &str| text.parse::<LabelChange>();
        assert_eq!(read("rack=r1"), Ok(LabelChange("rack".into(), Some("r1".into()))));
        assert_eq!(read("rack-"), Ok(LabelChange("rack".into(), None)));
        assert_eq!(read("a=b-"), Ok(LabelChange("a".into(), Some("b-".into()))));
        assert!(read("rack").unwrap_err().contains("KEY- to remove it"));
        for (text, bad) in
            [("=r1", "``"), ("rack=", "``"), ("-", "``"), ("a b=c", "`a b`"), ("a=b=c", "`b=c`")]
        {
            let why = read(text).unwrap_err();
            assert!(why.contains(&format!("{bad} is not valid in a label")), "{text}: {why}");
        }
    }

    #[test]
    fn invalid_names_are_refused_with_the_valid_form() {
        for text in ["", "/", "9web", "web/", "a/b/c/0", "we b", "/web", "web//0", "wéb", "Web"] {
            assert!(target(text).contains("the form NAME or OWNER/NAME"), "{text}: {}", target(text));
        }
        assert!(target("web/99999999999").contains("not a task index"));
        assert!(target("web/1x").contains("not a task index"));
        assert!("web".parse::<TaskName>().unwrap_err().contains("for example web/0"));
        assert!(parse_job("web/3").unwrap_err().contains("this is a task"));
        assert!(parse_job(&"a".repeat(63)).is_ok() && parse_job(&"a".repeat(64)).is_err());
    }
}
