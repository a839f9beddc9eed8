//! Searches for an order of all requests in which the model gives the observed responses. This is the
//! algorithm of Wing and Gong (1993), extended to skip visited states as proposed by Lowe (2017).

use std::collections::HashSet;
use std::time::Duration;

use super::model::{Answer, Job, Request, apply};

/// A request as its client saw it. The times are those of one clock.
#[derive(Clone, Copy, Debug)]
pub(super) struct Operation {
    pub(super) request: Request,
    pub(super) began: Duration,
    /// The response and its arrival time. A request without a response may take effect at any later time, or
    /// never.
    pub(super) answer: Option<(Duration, Answer)>,
}

/// The operations that have taken effect, and the job after them.
#[derive(Clone, PartialEq, Eq, Hash)]
struct Prefix {
    done: Vec<bool>,
    job: Option<Job>,
}

/// Checks that a history is linearizable. The error shows where the longest valid order ends.
pub(super) fn check(history: &[Operation]) -> Result<(), Box<dyn std::error::Error>> {
    let start = Prefix { done: vec![false; history.len()], job: None };
    let mut open = vec![start.clone()];
    let mut seen = HashSet::new();
    let mut longest = (Duration::ZERO, start);
    while let Some(prefix) = open.pop() {
        let Some(deadline) = first_answer(history, &prefix) else { return Ok(()) };
        let mut unanswered = Vec::new();
        let mut next = Vec::new();
        for (at, operation) in candidates(history, &prefix, deadline) {
            let (job, expected) = apply(prefix.job, operation.request);
            let fits = match operation.answer {
                Some((_, answer)) => answer == expected,
                // Identical requests without a response are interchangeable.
                None if job == prefix.job || unanswered.contains(&operation.request) => false,
                None => {
                    unanswered.push(operation.request);
                    true
                }
            };
            if fits {
                let mut done = prefix.done.clone();
                done[at] = true;
                next.push((operation.answer.is_some(), Prefix { done, job }));
            }
        }
        // Requests with a response are tried first, so they go on top of the stack.
        next.sort_by_key(|(answered, _)| *answered);
        open.extend(next.into_iter().map(|(_, prefix)| prefix).filter(|prefix| seen.insert(prefix.clone())));
        if deadline >= longest.0 {
            longest = (deadline, prefix);
        }
    }
    let (deadline, prefix) = longest;
    let left = candidates(history, &prefix, deadline).map(|(_, operation)| format!("\n  {operation:?}"));
    Err(format!(
        "at {deadline:?} the job is {:?}, and none of these fits:{}",
        prefix.job,
        left.collect::<String>()
    )
    .into())
}

/// Returns the time of the earliest response among the remaining operations, or `None` if all responses are
/// accounted for.
fn first_answer(history: &[Operation], prefix: &Prefix) -> Option<Duration> {
    let left = history.iter().zip(&prefix.done).filter(|(_, done)| !**done);
    left.filter_map(|(operation, _)| Some(operation.answer?.0)).min()
}

/// The remaining operations that can be the next: no other one had ended when they began.
fn candidates<'a>(
    history: &'a [Operation],
    prefix: &'a Prefix,
    deadline: Duration,
) -> impl Iterator<Item = (usize, &'a Operation)> {
    history.iter().enumerate().filter(move |(at, operation)| !prefix.done[*at] && operation.began <= deadline)
}

mod tests {
    use std::ops::Range;

    use super::*;

    const V1: Job = Job { mark: 1, count: 1, version: 1, revision: 1, stopped: false };
    const V2: Job = Job { mark: 2, version: 2, revision: 2, ..V1 };
    const CHANGE: Request = Request::Submit { mark: 2, count: 1, read: Some(V1) };
    const SCALE: Request = Request::Scale { count: 3, read: V1 };

    fn answered(request: Request, times: Range<u64>, answer: Answer) -> Operation {
        Operation {
            answer: Some((Duration::from_secs(times.end), answer)),
            ..unanswered(request, times.start)
        }
    }

    fn unanswered(request: Request, began: u64) -> Operation {
        Operation { request, began: Duration::from_secs(began), answer: None }
    }

    fn done(request: Request, times: Range<u64>, version: u64) -> Operation {
        answered(request, times, Answer::Done { version, changed: true })
    }

    fn read(job: Job, times: Range<u64>) -> Operation {
        answered(Request::Read, times, Answer::Job(job))
    }

    /// Whether the operations are linearizable after the job was created.
    fn fits(later: &[Operation]) -> bool {
        let create = done(Request::Submit { mark: 1, count: 1, read: None }, 0..1, 1);
        check(&[&[create], later].concat()).is_ok()
    }

    #[test]
    fn a_read_beside_a_change_sees_either_state_and_a_later_one_only_the_new() {
        assert!(fits(&[done(CHANGE, 2..9, 2), read(V1, 3..4), read(V2, 5..6)]));
        assert!(!fits(&[done(CHANGE, 2..9, 2), read(V2, 3..4), read(V1, 5..6)]));
        assert!(!fits(&[done(CHANGE, 2..3, 2), read(V1, 4..5)]), "an acknowledged change is lost");
        assert!(!fits(&[read(V2, 2..3), done(CHANGE, 4..5, 2)]), "it is seen before it was sent");
    }

    #[test]
    fn of_two_changes_of_the_same_state_exactly_one_succeeds() {
        let refused = |request| answered(request, 2..5, Answer::Conflict);
        assert!(fits(&[refused(CHANGE), done(SCALE, 3..4, 1)]));
        assert!(!fits(&[done(CHANGE, 2..5, 2), done(SCALE, 3..4, 1)]), "a lost update");
        assert!(!fits(&[refused(CHANGE), refused(SCALE)]));
        assert!(!fits(&[refused(CHANGE), read(V2, 6..7)]), "a refused change has taken effect");
    }

    #[test]
    fn a_request_without_an_answer_takes_effect_late_or_never_but_once() {
        assert!(fits(&[unanswered(CHANGE, 2), read(V1, 8..9)]));
        assert!(fits(&[unanswered(CHANGE, 2), read(V1, 3..4), read(V2, 8..9)]));
        assert!(!fits(&[unanswered(CHANGE, 2), read(V2, 3..4), read(V1, 8..9)]));
        let stopped_twice = [
            unanswered(Request::Stop, 2),
            done(Request::Submit { mark: 3, count: 1, read: None }, 3..4, 2),
            read(Job { mark: 3, version: 2, stopped: true, ..V1 }, 8..9),
        ];
        assert!(!fits(&stopped_twice));
        assert!(fits(&[&stopped_twice[..], &[unanswered(Request::Stop, 2)]].concat()));
    }
}
