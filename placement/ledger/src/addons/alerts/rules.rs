//! Alert rules, which are built in, set with `covey cell alert set`, or defined in job files.

use std::collections::BTreeMap;

use model::{
    error::Refusal,
    ids::JobKey,
    job::{
        document::{has_metrics, rules_in},
        monitoring::{Condition, MAX_JOB_RULES, Rule},
        name::is_label,
    },
    util::text::nearest,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::AlertSettings;
use crate::{
    Ledger, ROOT,
    level::{self, LEVEL_2_1},
    wording::excerpt,
};

const MAX_OWNER_RULES: usize = 100;
/// Maximum number of rules across all owners. Root is exempt.
const MAX_RULES: usize = 2_000;

/// Root's built-in rules: name, problem kinds, and `for` in seconds.
const DEFAULTS: [(&str, &[&str], u64); 11] = [
    ("no-placer", &["no_majority", "no_placer"], 10),
    ("node-gone", &["nodes_gone"], 10),
    ("volume-unavailable", &["volume_unavailable"], 10),
    ("volume-degraded", &["volume_degraded"], 60),
    ("volume-diverged", &["volume_diverged"], 0),
    ("volume-full", &["volume_full"], 60),
    ("node-problem", &["finding"], 120),
    ("job-failing", &["failing", "failed", "restarting"], 20),
    ("job-unhealthy", &["unhealthy"], 300),
    ("job-pending", &["pending", "schedule_blocked"], 600),
    ("update-failed", &["update_failed"], 0),
];

/// A rule that is currently in effect.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ActiveRule {
    pub owner: String,
    pub rule: Rule,
    pub source: RuleSource,
}

/// Where a rule comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum RuleSource {
    /// Built into covey.
    Default,
    /// Set with `covey cell alert set`.
    Set,
    /// Defined in a job file.
    Job,
}

impl ActiveRule {
    /// Returns the job that the rule names, if any.
    pub fn job(&self) -> Option<JobKey> {
        Some(JobKey { owner: self.owner.clone(), name: self.rule.job.clone()? })
    }
}

/// The lowest level at which a ledger accepts the rules in a job's document. covey 2.0.0 knows fewer problems.
pub(crate) fn level_of_rules(document: &Value) -> u32 {
    let is_new = |rule: &Rule| match &rule.condition {
        Condition::Problem(kinds) => kinds.iter().any(|kind| kind == "volume_diverged"),
        _ => false,
    };
    if rules_in(document).iter().any(is_new) { LEVEL_2_1 } else { level::first() }
}

fn is_default(owner: &str, name: &str) -> bool {
    owner == ROOT && DEFAULTS.iter().any(|(default, ..)| *default == name)
}

impl Ledger {
    /// Whether alerts need evaluating: someone has set a rule or a receiver, or an alert is still stored.
    pub fn uses_alerts(&self) -> bool {
        let AlertSettings { rules, receivers } = &*self.settings.alerts;
        !receivers.is_empty()
            || rules.values().flat_map(BTreeMap::values).any(Option::is_some)
            || !self.index().with_alerts.is_empty()
            || !model::is_default(&*self.alerts)
    }

    /// Returns all rules except those defined in stopped jobs.
    pub fn alert_rules(&self) -> Vec<ActiveRule> {
        let set = &self.settings.alerts.rules;
        let active = |owner: &str, rule, source| ActiveRule { owner: owner.into(), rule, source };
        let mut all = Vec::new();
        for (name, kinds, seconds) in DEFAULTS {
            let condition = Condition::Problem(kinds.iter().map(ToString::to_string).collect());
            let rule =
                Rule { name: name.into(), job: None, condition, for_ms: seconds * 1000, severity: None };
            if set.get(ROOT).is_none_or(|own| !own.contains_key(name)) {
                all.push(active(ROOT, rule, RuleSource::Default));
            }
        }
        for (owner, rules) in set {
            all.extend(rules.values().flatten().map(|rule| active(owner, rule.clone(), RuleSource::Set)));
        }
        for key in self.index().with_alerts.keys() {
            let rules = self.jobs.get(key).map(|record| rules_in(&record.document)).unwrap_or_default();
            let is_replaced = |rule: &Rule| {
                let other = set.get(&key.owner).and_then(|own| own.get(&rule.name)?.as_ref());
                other.is_some_and(|other| other.job == rule.job)
            };
            let own = rules.into_iter().filter(|rule| !is_replaced(rule));
            all.extend(own.map(|rule| active(&key.owner, rule, RuleSource::Job)));
        }
        all
    }

    /// Returns a job's metric rules. A rule from `covey cell alert set` overrides the job file's rule of the same
    /// name.
    pub fn metric_rules(&self, job: &JobKey) -> Vec<Rule> {
        let own = self.jobs.get(job).map(|record| rules_in(&record.document)).unwrap_or_default();
        let set = self.settings.alerts.rules.get(&job.owner).into_iter().flat_map(BTreeMap::values).flatten();
        let all = own.into_iter().chain(set.filter(|rule| rule.job.as_ref() == Some(&job.name)).cloned());
        let by_name: BTreeMap<String, Rule> = all.map(|rule| (rule.name.clone(), rule)).collect();
        by_name.into_values().filter(Rule::is_about_metric).collect()
    }

    /// Checks that a rule of this owner can fire.
    ///
    /// # Errors
    /// Fails if the rule's job does not exist, or lacks the metrics or the domain that the rule needs.
    pub fn check_rule(&self, owner: &str, rule: &Rule) -> Result<(), Refusal> {
        let Some(name) = &rule.job else { return Ok(()) };
        let job = JobKey { owner: owner.into(), name: name.clone() };
        match self.jobs.get(&job) {
            None => {
                let names: Vec<&str> = self.jobs_of(owner).map(|(key, _)| key.name.as_str()).collect();
                let hint = nearest(name, &names).map(|near| format!("did you mean `{near}`?"));
                let hint = hint.as_deref().unwrap_or("run the job first, or put the rule into its file");
                Err(Refusal::not_found(about_job(&rule.name, &job, "does not exist"), hint))
            }
            Some(record)
                if rule.is_about_metric() && !record.is_ended() && !has_metrics(&record.document) =>
            {
                let hint = "add this below its [task]: metrics = { http = \"/metrics\", port = \"http\" }";
                Err(Refusal::invalid(about_job(&rule.name, &job, "has no metrics")).with_hint(hint))
            }
            Some(record) if rule.is_about_proxy() && !record.is_ended() && !record.stored().has_domain() => {
                let hint = "`errors` and `latency` count only requests through the proxy";
                Err(Refusal::invalid(about_job(&rule.name, &job, "has no domain")).with_hint(hint))
            }
            Some(_) => Ok(()),
        }
    }

    pub(super) fn add_rules(
        &self,
        to: &mut AlertSettings,
        owner: &str,
        rules: &[Rule],
    ) -> Result<(), Refusal> {
        if rules.is_empty() {
            return Ok(());
        }
        if !is_label(owner) {
            return Err(Refusal::invalid(format_args!(
                "`{}` cannot own a rule",
                excerpt(owner).escape_debug()
            )));
        }
        let before: usize = to.rules.values().map(BTreeMap::len).sum();
        let own = to.rules.entry(owner.into()).or_default();
        let others = before - own.len();
        for rule in rules {
            self.check_rule(owner, rule)?;
            own.insert(rule.name.clone(), Some(rule.clone()));
        }
        let about = |job: &Option<String>| {
            own.values().flatten().filter(|rule| rule.is_about_metric() && rule.job == *job).count()
        };
        let reason = if own.len() > MAX_OWNER_RULES {
            let owner = excerpt(owner);
            Refusal::over_quota(format!("`{owner}` may have at most {MAX_OWNER_RULES} rules"), REMOVE_HINT)
        } else if owner != ROOT && others + own.len() > MAX_RULES.max(before) {
            Refusal::over_quota(
                format!("a cell can have at most {MAX_RULES} rules beside those in jobs"),
                REMOVE_HINT,
            )
        } else if rules.iter().any(|rule| about(&rule.job) > MAX_JOB_RULES) {
            Refusal::over_quota(
                format!("at most {MAX_JOB_RULES} rules may be set about the metrics of one job"),
                REMOVE_HINT,
            )
        } else {
            return Ok(());
        };
        Err(reason)
    }
}

pub(super) fn remove(from: &mut AlertSettings, owner: &str, name: &str) -> Result<(), Refusal> {
    let own = from.rules.entry(owner.into()).or_default();
    if is_default(owner, name) {
        own.insert(name.into(), None);
    } else if own.remove(name).is_none() {
        let owner = excerpt(owner);
        let name = excerpt(name);
        let hint = "`covey cell alert ls` lists the rules; to remove a job's own rule, edit the job file";
        return Err(Refusal::not_found(format_args!("`{owner}` has set no rule `{name}`"), hint));
    }
    from.rules.retain(|_, own| !own.is_empty());
    Ok(())
}

const REMOVE_HINT: &str = "`covey cell alert rm NAME` deletes one";

fn about_job(rule: &str, job: &JobKey, why: &str) -> String {
    format!("the rule `{}` is about the job {job}, which {why}", rule)
}
