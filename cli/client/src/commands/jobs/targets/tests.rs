#![allow(clippy::unwrap_used)]

use model::job::stack::STACK_LABEL;

use super::*;

fn job(owner: &str, name: &str, stack: &str) -> JobSummary {
    let labels = [(STACK_LABEL.to_owned(), stack.to_owned())].into();
    JobSummary { owner: owner.into(), name: name.into(), count: 2, labels, ..JobSummary::default() }
}

/// Returns the targets that ann's arguments resolve to, or the error.
fn resolved(names: &str, selector: Option<&str>) -> String {
    let jobs = [
        job("ann", "web", "shop"),
        job("ann", "tick", "shop"),
        job("ann", "tick.1", "shop"),
        job("ann", "blog", "blog"),
        job("ann", "db", "blog"),
        job("ann", "solo", "solo"),
        job("eve", "spy", "shop"),
    ];
    let targets = Targets {
        names: names.split_whitespace().map(|name| name.parse().unwrap()).collect(),
        selector: selector.map(|text| text.parse().unwrap()),
    };
    let listing = Listing { jobs: &jobs, user: "ann" };
    match listing.resolve(&targets, &FileNames::default()) {
        Ok(resolved) => resolved.targets().map(Target::to_string).collect::<Vec<_>>().join(" "),
        Err(why) => why.to_string(),
    }
}

#[test]
fn stacks_and_selectors_leave_out_runs_and_other_owners() {
    assert_eq!(resolved("shop", None), "web tick");
    assert_eq!(resolved("", Some("stack=shop")), "web tick");
    assert_eq!(resolved("eve/shop", None), "eve/spy");
    assert_eq!(resolved("", Some("owner=eve")), "eve/spy");
}

#[test]
fn a_name_of_both_a_job_and_a_stack_needs_a_prefix() {
    assert_eq!(resolved("blog", None), "blog is both a job and a stack");
    assert_eq!(resolved("job:blog", None), "blog");
    assert_eq!(resolved("stack:blog", None), "blog db");
    assert_eq!(resolved("solo", None), "solo");
}

#[test]
fn each_target_appears_once() {
    assert_eq!(resolved("web/0 shop ann/web db/1 db/1", None), "web tick db/1");
}

#[test]
fn one_unknown_target_fails_the_whole_command() {
    assert_eq!(resolved("web nope", None), "there is no job or stack nope");
    assert_eq!(resolved("web db/2", None), "there is no task db/2");
    assert!(resolved("web", Some("stack=none")).starts_with("no job matches"));
}
