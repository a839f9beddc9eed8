//! The format in which a node reports its problems to the placer. The reader knows which node has sent them.

use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{Fix, Problem, ProblemKind, SeverityWord};
use crate::ids::NodeId;

#[serde_with::skip_serializing_none]
#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct ReportedProblem {
    #[serde(default, skip_serializing_if = "crate::is_default")]
    severity: SeverityWord,
    #[schemars(with = "String")]
    kind: ProblemKind,
    text: String,
    hint: String,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    fixes: Vec<Fix>,
    peer: Option<NodeId>,
    tenant: Option<String>,
    topic: Option<String>,
    since_ms: u64,
}

pub(crate) fn serialize<S: Serializer>(problems: &[Problem], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(problems.iter().map(|problem| ReportedProblem {
        severity: problem.severity.into(),
        kind: problem.kind,
        text: problem.cause.clone(),
        hint: problem.hint.clone(),
        fixes: problem.fixes.clone(),
        peer: problem.peer,
        tenant: problem.owner.clone(),
        topic: problem.topic.clone(),
        since_ms: problem.since_ms.unwrap_or_default(),
    }))
}

pub(crate) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<Problem>, D::Error> {
    let read = |ReportedProblem { severity, kind, text, hint, fixes, peer, tenant, topic, since_ms }| {
        // covey 2.0.0 sends no topics, and unknown kinds all look alike. Such problems must not be merged by kind alone.
        let needs_topic = matches!(
            kind,
            ProblemKind::Warning | ProblemKind::OomKills | ProblemKind::TenantLimit | ProblemKind::Finding
        );
        let topic = topic.or_else(|| needs_topic.then(|| text.clone()));
        let problem = Problem::new(severity.into(), kind, text);
        Problem { hint, fixes, peer, owner: tenant, topic, since_ms: Some(since_ms), ..problem }
    };
    Ok(Vec::<ReportedProblem>::deserialize(deserializer)?.into_iter().map(read).collect())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::json;

    use super::*;
    use crate::problem::Severity;

    #[test]
    fn a_kind_and_a_severity_of_another_version_are_readable() {
        let report = json!([{"severity": "odd", "kind": "new", "text": "t", "hint": "h", "since_ms": 5}]);
        let problem = deserialize(report).unwrap().remove(0);
        assert_eq!((problem.severity, problem.kind), (Severity::Hint, ProblemKind::Finding));
        assert_eq!(problem.topic.as_deref(), Some("t"));
    }

    #[test]
    fn a_report_of_2_0_is_written_as_it_was_read() {
        let report = json!([{"kind": "slow_node", "text": "t", "hint": "h", "since_ms": 5}]);
        let problems = deserialize(report.clone()).unwrap();
        assert_eq!((problems[0].severity, problems[0].kind), (Severity::Broken, ProblemKind::SlowNode));
        assert_eq!(serialize(&problems, serde_json::value::Serializer).unwrap(), report);
    }
}
