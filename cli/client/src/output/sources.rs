//! The variables of a stack (`covey env`), and the changes of its source (`covey diff`).

use std::collections::BTreeSet;

use api::documents::sources::{SourceFile, StackVariables, VariableOrigin, Variables};

use crate::output::{optional, printable, table::Table, text};

/// How many changed lines a patch looks ahead for a line that both files have.
const MAX_LOOKAHEAD: usize = 200;

pub(crate) fn variables(list: &StackVariables) -> String {
    let has_values = list.items.iter().any(|item| item.value.is_some());
    Table::fitting(&list.items, has_values)
        .column("NAME", |item| text(&item.name))
        .column("FROM", |item| text(origin(item.origin)))
        .column("BY", |item| optional(item.by.as_ref()))
        .column_if(has_values, "VALUE", |item| match (&item.value, item.origin) {
            // The lines of an `env_file` have their own rows.
            (None, _) | (_, VariableOrigin::EnvFile | VariableOrigin::SecretFile) => "-".to_owned(),
            (Some(value), _) => printable(&value.0).into_owned(),
        })
        .render("no variables; `covey env set NAME=VALUE` sets one")
}

pub(crate) fn origin(origin: VariableOrigin) -> &'static str {
    match origin {
        VariableOrigin::Environment => "environment",
        VariableOrigin::EnvFileOption => "--env-file",
        VariableOrigin::DotEnv => ".env",
        VariableOrigin::Set => "covey env set",
        VariableOrigin::EnvFileLine | VariableOrigin::EnvFile => "env_file",
        VariableOrigin::SecretFile => "secrets",
    }
}

/// Names the variables that differ, without their values.
pub(crate) fn variable_changes(old: &Variables, new: &Variables) -> Vec<String> {
    let names: BTreeSet<&String> = old.keys().chain(new.keys()).collect();
    let describe = |name: &String| match (old.get(name), new.get(name)) {
        (Some(old), Some(new)) if old.value == new.value => None,
        (Some(_), Some(_)) => Some(format!("variable {name} has a new value")),
        (None, _) => Some(format!("variable {name} is new")),
        (_, None) => Some(format!("variable {name} is no longer used")),
    };
    names.into_iter().filter_map(describe).collect()
}

/// Returns the lines that were removed from and added to each file.
pub(crate) fn file_changes(old: &[SourceFile], new: &[SourceFile]) -> Vec<String> {
    fn lines<'a>(files: &'a [SourceFile], path: &str) -> Vec<&'a str> {
        files
            .iter()
            .find(|file| file.path == path)
            .map(|file| file.text.lines().collect())
            .unwrap_or_default()
    }
    let paths: BTreeSet<&String> = old.iter().chain(new).map(|file| &file.path).collect();
    paths.into_iter().flat_map(|path| line_changes(path, &lines(old, path), &lines(new, path))).collect()
}

fn line_changes(path: &str, mut old: &[&str], mut new: &[&str]) -> Vec<String> {
    let total = new.len();
    let mut patch = Vec::new();
    loop {
        let same = old.iter().zip(new).take_while(|(a, b)| a == b).count();
        old = &old[same..];
        new = &new[same..];
        if old.is_empty() && new.is_empty() {
            return patch;
        }
        // The files are in step again at the nearest line that both have.
        let mut skips =
            (1..MAX_LOOKAHEAD).flat_map(|sum| (0..=sum).map(move |removed| (removed, sum - removed)));
        let next = skips
            .find(|(removed, added)| old.get(*removed).is_some_and(|line| new.get(*added) == Some(line)));
        let (removed, added) = next.unwrap_or((old.len(), new.len()));
        patch.push(format!("@@ {path}:{}", total - new.len() + 1));
        patch.extend(old[..removed].iter().map(|line| format!("-{line}")));
        patch.extend(new[..added].iter().map(|line| format!("+{line}")));
        old = &old[removed..];
        new = &new[added..];
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_patch_has_only_the_changed_lines() {
        let patch = line_changes("f", &["a", "b", "c", "d"], &["a", "x", "c", "d", "e"]);
        assert_eq!(patch, ["@@ f:2", "-b", "+x", "@@ f:5", "+e"]);
    }
}
