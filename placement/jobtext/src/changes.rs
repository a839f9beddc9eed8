//! Finds the changes that `covey up` would undo, although its user may not have seen them (PROTOCOL seen-changes).

use api::documents::sources::{StackVariable, VariableOrigin, Variables};
use ledger::stacks::Edit;
use serde_json::Value;

/// Returns the names of the stored values that `offered` must not replace without asking `user`.
pub fn contested_variables<'a>(stored: &'a Variables, offered: &Variables, user: &str) -> Vec<&'a String> {
    let is_contested = |(name, old): &(&String, &StackVariable)| {
        offered.get(*name).is_some_and(|new| new.value != old.value && needs_consent(old, new, user))
    };
    stored.iter().filter(is_contested).map(|(name, _)| name).collect()
}

fn needs_consent(old: &StackVariable, new: &StackVariable, user: &str) -> bool {
    use VariableOrigin::{EnvFileLine, EnvFileOption, Environment, Set};
    match (old.origin, new.origin) {
        (Set, _) => true,
        // The file is compared as a whole.
        (EnvFileLine, _) | (_, EnvFileLine) => false,
        (Environment | EnvFileOption, Environment | EnvFileOption) => false,
        (_, Environment | EnvFileOption) => true,
        _ => old.by.as_deref() != Some(user),
    }
}

/// Gives each value that has not changed its stored origin and author. Otherwise a colleague's `covey up` would make a
/// release, and would make the value theirs.
pub fn keep_authors(stored: &Variables, offered: &mut Variables) {
    let is_line = |variable: &StackVariable| variable.origin == VariableOrigin::EnvFileLine;
    for (name, new) in offered {
        if let Some(old) =
            stored.get(name).filter(|old| old.value == new.value && is_line(old) == is_line(new))
        {
            new.clone_from(old);
        }
    }
}

/// What submitting the converted documents does to an edit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EditFate {
    /// The files have the same value by now, or no longer have the job.
    Obsolete,
    /// The edit has scaled a service for which the files give no count.
    Kept,
    /// The files have another value.
    Contested,
}

/// Compares an edit with the documents that the files were converted to.
pub fn fate_of(edit: &Edit, documents: &[Value]) -> EditFate {
    match documents.iter().find(|document| document["name"] == edit.job.as_str()) {
        None => EditFate::Obsolete,
        Some(document) if edit.is_in(document) => EditFate::Obsolete,
        Some(document)
            if edit.path.first().is_some_and(|key| key == "count") && document["count"].is_null() =>
        {
            EditFate::Kept
        }
        Some(_) => EditFate::Contested,
    }
}

/// Applies the edits that stay, and returns them. The contested ones stay only with `keep_contested`.
pub fn keep_edits(edits: &[Edit], documents: &mut [Value], keep_contested: bool) -> Vec<Edit> {
    let stays = |edit: &&Edit| match fate_of(edit, documents) {
        EditFate::Obsolete => false,
        EditFate::Kept => true,
        EditFate::Contested => keep_contested,
    };
    let kept: Vec<Edit> = edits.iter().filter(stays).cloned().collect();
    for edit in &kept {
        let of_job = documents.iter_mut().filter(|document| document["name"] == edit.job.as_str());
        of_job.for_each(|document| edit.apply(document));
    }
    kept
}

/// Describes an edit without its value, which may be a password.
pub fn describe_edit(edit: &Edit) -> String {
    if edit.is_kept_image() {
        return format!("the new image of {}, which may have converted its data", edit.job);
    }
    let by = edit.by.as_deref().unwrap_or("covey");
    format!("{} of {}, which {by} changed in release {}", edit.path.join("."), edit.job, edit.release)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_ones_own_values_and_those_from_an_environment_are_replaced_without_asking() {
        use VariableOrigin::{DotEnv, EnvFileLine, EnvFileOption, Environment, Set};
        let asks = |old, new, user: &str| {
            let old = StackVariable { by: Some("ann".into()), ..StackVariable::new("1".into(), old) };
            let stored = Variables::from([("TAG".to_owned(), old)]);
            let offered = Variables::from([("TAG".to_owned(), StackVariable::new("2".into(), new))]);
            !contested_variables(&stored, &offered, user).is_empty()
        };
        assert!(!asks(DotEnv, DotEnv, "ann"));
        assert!(asks(DotEnv, DotEnv, "bob"));
        assert!(asks(DotEnv, Environment, "ann"));
        assert!(!asks(EnvFileOption, Environment, "ci"));
        assert!(asks(Set, DotEnv, "ann"));
        assert!(asks(Set, EnvFileLine, "ann"));
    }

    #[test]
    fn a_scale_is_kept_if_the_file_gives_no_count() {
        let scale = |job: &str| Edit {
            job: job.into(),
            path: vec!["count".into()],
            value: json!(3),
            ..Edit::default()
        };
        let mut documents = [json!({"name": "web"}), json!({"name": "db", "count": 1})];
        assert_eq!(fate_of(&scale("db"), &documents), EditFate::Contested);
        assert_eq!(keep_edits(&[scale("web"), scale("db")], &mut documents, false), [scale("web")]);
        assert_eq!(documents, [json!({"name": "web", "count": 3}), json!({"name": "db", "count": 1})]);
    }
}
