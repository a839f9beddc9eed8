//! Remedies are the individual changes that make up a fix for waiting tasks. This module has their costs and
//! commands.

use ledger::Command;
use model::{
    fix::{Action, JobVerb, NodeVerb},
    ids::{JobKey, NodeId},
    job::{Band, Job},
    util::text::counted,
};
use serde_json::{Value, json};

use super::{Fix, cuts::Cut, fixes::Question};

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Remedy {
    Undrain(NodeId),
    /// Satisfies the constraint at this position of `require` on a node.
    Label(NodeId, usize),
    /// Removes the constraint at this position.
    Drop(usize),
    /// Accepts this taint.
    Tolerate(String),
    Cut(Cut),
    /// Raises the priority, changing the band if necessary.
    Priority(u32),
    /// Stops another job, which has this priority.
    Stop(JobKey, u32),
}

impl Remedy {
    pub(super) fn cost(&self, job: &Job) -> u32 {
        match self {
            Remedy::Undrain(_) | Remedy::Label(..) => 5,
            Remedy::Drop(_) => 20,
            Remedy::Tolerate(_) => 30,
            Remedy::Cut(cut) => cut.cost(),
            Remedy::Priority(new) => {
                let other_band = if band_of(*new) == job.band { 0 } else { 50 };
                100 + new.saturating_sub(job.priority).div_ceil(10) + other_band
            }
            Remedy::Stop(_, priority) => 200 + priority,
        }
    }

    /// Whether two remedies amount to the same advice, differing only in their nodes or amounts.
    pub(super) fn is_like(&self, other: &Remedy) -> bool {
        match (self, other) {
            (Remedy::Stop(..), Remedy::Stop(..)) => self == other,
            _ => std::mem::discriminant(self) == std::mem::discriminant(other),
        }
    }
}

pub(super) fn band_of(priority: u32) -> Band {
    Band::ALL.into_iter().rfind(|band| band.min_priority() <= priority).unwrap_or(Band::Free)
}

impl Question<'_> {
    /// Converts remedies to ledger commands, each with the action that a user would take.
    pub(super) fn commands(&self, job: &Job, remedies: &[Remedy]) -> Vec<(Command, Action)> {
        let mut commands = Vec::new();
        let mut values: Vec<(String, Value)> = Vec::new();
        for (at, remedy) in remedies.iter().enumerate() {
            match remedy {
                Remedy::Undrain(node) => {
                    let command = Command::drain(*node, false);
                    commands.push((command, NodeVerb::Undrain.on(self.node_name(*node))));
                }
                Remedy::Label(node, _) if labels(job, &remedies[..at], *node).is_empty() => {
                    let labels = labels(job, remedies, *node);
                    let name = self.node_name(*node).to_owned();
                    let pairs = labels.iter().map(|(label, value)| format!("{label}={value}")).collect();
                    let action = Action::Label { node: name, labels: pairs };
                    let labels = labels.into_iter().map(|(label, value)| (label, Some(value))).collect();
                    commands.push((Command::Label { node: *node, labels }, action));
                }
                Remedy::Drop(_) if !remedies[..at].iter().any(|other| other.is_like(remedy)) => {
                    let kept = (0..job.require.len()).filter(|at| !remedies.contains(&Remedy::Drop(*at)));
                    values.push(("require".into(), kept.map(|at| job.require[at].to_string()).collect()));
                }
                Remedy::Tolerate(taint) => match values.iter_mut().find(|(key, _)| key == "tolerate") {
                    Some((_, Value::Array(taints))) => taints.push(json!(taint)),
                    _ => values
                        .push(("tolerate".into(), job.tolerate.iter().chain([taint]).cloned().collect())),
                },
                Remedy::Label(..) | Remedy::Drop(_) => {}
                Remedy::Cut(cut) => {
                    let key = self.key_of(&cut.key());
                    values.extend(
                        cut.key_suffixes().iter().map(|suffix| (format!("{key}{suffix}"), cut.value())),
                    );
                }
                Remedy::Priority(new) => {
                    values.extend((band_of(*new) != job.band).then(|| ("band".into(), json!(band_of(*new)))));
                    values.push(("priority".into(), json!(new)));
                }
                Remedy::Stop(other, _) => {
                    commands
                        .push((Command::Stop { job: other.clone(), index: None }, JobVerb::Stop.on(other)));
                }
            }
        }
        // Change the job first, so that its tasks start with the new values.
        (!values.is_empty()).then(|| self.set(&values)).into_iter().chain(commands).collect()
    }

    /// Describes the remedies as a fix. `evicted` is the number of other tasks that would be preempted.
    pub(super) fn describe(&self, job: &Job, remedies: &[Remedy], evicted: usize) -> Fix {
        let words = |remedy: &Remedy| match remedy {
            Remedy::Undrain(node) => ("ends the drain of", self.node_name(*node).to_string()),
            Remedy::Label(node, _) => ("if this is true for", self.node_name(*node).to_string()),
            Remedy::Drop(at) => ("it no longer requires", job.require[*at].to_string()),
            Remedy::Tolerate(taint) => ("it may run on nodes that are dedicated to", taint.clone()),
            Remedy::Cut(cut) => (cut.effect(), cut.text()),
            Remedy::Priority(new) => ("it has priority", format!("{new} instead of {}", job.priority)),
            Remedy::Stop(other, priority) => ("stops", format!("{other} (priority {priority})")),
        };
        let mut words: Vec<(&str, String)> = remedies.iter().map(words).collect();
        words.dedup();
        let sentence = |same: &[(&str, String)]| {
            let objects: Vec<&str> = same.iter().map(|(_, object)| object.as_str()).collect();
            format!("{} {}", same[0].0, objects.join(" and "))
        };
        let mut texts: Vec<String> = words.chunk_by(|a, b| a.0 == b.0).map(sentence).collect();
        if evicted > 0 {
            texts.push(format!("evicts {}", counted(evicted, "task")));
        }
        let (commands, actions): (Vec<Command>, Vec<Action>) =
            self.commands(job, remedies).into_iter().unzip();
        if !commands.iter().all(|command| self.is_allowed(command)) {
            texts.push("you lack the right, but an admin can do it".into());
        }
        let cost = remedies.iter().map(|remedy| remedy.cost(job)).sum();
        Fix::steps(actions, texts.join("; ")).with_cost(cost)
    }

    fn node_name(&self, id: NodeId) -> &str {
        self.cell.view.nodes.get(&id).map_or("", |node| &node.name)
    }
}

/// The labels that a node gets.
fn labels(job: &Job, remedies: &[Remedy], node: NodeId) -> Vec<(String, String)> {
    let set = job.require.iter().enumerate().filter(|(at, _)| remedies.contains(&Remedy::Label(node, *at)));
    set.filter_map(|(_, wanted)| Some((wanted.label.clone(), wanted.values.first()?.clone()))).collect()
}
