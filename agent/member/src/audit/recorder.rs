//! Turns requests into audit entries, and limits how many one user can add: repeated refusals share an entry,
//! and changes beyond a daily quota are rejected. This module does no I/O.

use std::collections::BTreeMap;

use api::{
    calls,
    observe::audit::{AuditEntry, Outcome},
};
use host::clock::rfc3339;
use ledger::ROOT;
use model::{
    error::{ErrorCode, Refusal},
    ids::{NodeId, Principal},
    time::Now,
    util::text::truncate,
};

/// The period during which repeated requests are counted in a single entry.
const REPEAT_INTERVAL_MS: u64 = 3_600_000;
/// The maximum number of distinct refusals per user in one `REPEAT_INTERVAL_MS`. Any further refusals are
/// counted together.
pub(super) const MAX_DIFFERENT_REFUSALS: usize = 100;
/// The maximum number of changes that a user can make through one node per day.
pub(super) const MAX_DAILY_CHANGES: u32 = 20_000;
const DAY_MS: u64 = 24 * 3_600_000;
/// The maximum number of entries waiting to be written. Once half of it is reached, only root may make
/// changes.
pub(super) const MAX_UNWRITTEN: usize = 10_000;
const MAX_ARGUMENT_BYTES: usize = 500;
const MAX_DETAIL_BYTES: usize = 200;

/// A request, and how it ended. The fields are those of [`AuditEntry`].
#[derive(Debug, Clone)]
pub struct Report {
    pub user: String,
    pub login: Option<String>,
    pub verb: &'static str,
    pub arguments: String,
    pub outcome: Outcome,
    pub detail: String,
}

/// Identifies repetitions of a request by outcome, login, verb and arguments.
type RepeatKey = (Outcome, Option<String>, &'static str, String);

#[derive(Default)]
pub(super) struct Recorder {
    node: (NodeId, String),
    last_id: u64,
    /// The monotonic time of the first call, from which `elapsed_ms` is measured.
    first_ms: Option<u64>,
    elapsed_ms: u64,
    /// Each user's entries that count repetitions, with the count that was last reported.
    repeated: BTreeMap<String, BTreeMap<RepeatKey, (AuditEntry, u64)>>,
    changes_today: BTreeMap<String, u32>,
    /// The entries waiting to be written, oldest first. They have no `seq` yet.
    pub(super) unwritten: Vec<AuditEntry>,
}

impl Recorder {
    pub(super) fn new(node: NodeId, name: &str) -> Recorder {
        Recorder { node: (node, name.into()), ..Recorder::default() }
    }

    /// Checks that a change by this user can be recorded. Root is never refused, because root must be able to
    /// repair the node and could delete the file anyway.
    pub(super) fn admits(&mut self, user: &str, now: Now) -> Result<(), Refusal> {
        self.advance(now);
        let user = &account(user);
        let hint = Some("try again later, or ask another node: --node HOST:PORT");
        if user == ROOT {
            Ok(())
        } else if self.changes_today.get(user).is_some_and(|changes| *changes >= MAX_DAILY_CHANGES) {
            let message = format!(
                "`{user}` has made {MAX_DAILY_CHANGES} changes through this node in a day, the maximum"
            );
            Err(Refusal::new(ErrorCode::OverQuota, message, hint))
        } else if self.unwritten.len() >= MAX_UNWRITTEN / 2 {
            Err(Refusal::new(
                ErrorCode::Failed,
                "this node cannot write its audit log: `covey cell doctor` says why",
                hint,
            ))
        } else {
            Ok(())
        }
    }

    pub(super) fn record(&mut self, report: Report, now: Now) {
        self.advance(now);
        let Report { mut user, login, verb, arguments, outcome, mut detail } = report;
        let account = account(&user);
        let is_refusal = matches!(outcome, Outcome::Denied | Outcome::Refused);
        let mut key = (outcome, login, verb, clean(arguments, MAX_ARGUMENT_BYTES));
        let repeated = self.repeated.entry(account.clone()).or_default();
        if is_refusal && repeated.len() >= MAX_DIFFERENT_REFUSALS && !repeated.contains_key(&key) {
            key = (outcome, None, "other", "requests".into());
            detail = String::new();
            user.clone_from(&account);
        }
        let entry = if let Some((entry, reported)) = repeated.get_mut(&key) {
            entry.count += 1;
            entry.time = rfc3339(now.wall_ms);
            if entry.count < 10 * *reported {
                return;
            }
            *reported = entry.count;
            entry.clone()
        } else {
            // IDs are derived from the clock, so that they are not reused if the file is lost.
            self.last_id = (self.last_id + 1).max(now.wall_ms.saturating_mul(1000));
            let entry = AuditEntry {
                time: rfc3339(now.wall_ms),
                user,
                login: key.1.clone(),
                node: self.node.1.clone(),
                node_id: self.node.0,
                verb: key.2.into(),
                arguments: key.3.clone(),
                outcome: outcome.into(),
                detail: clean(detail, MAX_DETAIL_BYTES),
                count: 1,
                id: self.last_id,
                seq: 0,
            };
            // `port-forward` makes a request for each connection, and a login can be repeated.
            if is_refusal
                || verb == calls::PortForward::VERB.name()
                || [Report::LOGIN, Report::JOIN].contains(&verb)
            {
                repeated.insert(key, (entry.clone(), 1));
            }
            *self.changes_today.entry(account).or_default() += u32::from(!is_refusal);
            entry
        };
        self.unwritten.push(entry);
        self.unwritten.truncate(MAX_UNWRITTEN);
    }

    /// Reports the entries whose count has grown.
    pub(super) fn report_counts(&mut self) {
        for (entry, reported) in self.repeated.values_mut().flat_map(BTreeMap::values_mut) {
            if entry.count > *reported && self.unwritten.len() < MAX_UNWRITTEN {
                *reported = entry.count;
                self.unwritten.push(entry.clone());
            }
        }
    }

    fn advance(&mut self, now: Now) {
        let elapsed = now.mono_ms.saturating_sub(*self.first_ms.get_or_insert(now.mono_ms));
        if elapsed / REPEAT_INTERVAL_MS > self.elapsed_ms / REPEAT_INTERVAL_MS {
            self.report_counts();
            self.repeated.clear();
        }
        if elapsed / DAY_MS > self.elapsed_ms / DAY_MS {
            self.changes_today.clear();
        }
        self.elapsed_ms = elapsed;
    }
}

impl Report {
    /// The verbs of clients that have a token instead of a certificate.
    pub const LOGIN: &str = "login";
    pub const JOIN: &str = "join";
}

/// Returns the account that the limits apply to: a user, or all tasks of one owner together.
fn account(user: &str) -> String {
    Principal(user.into()).account().0
}

/// Sanitizes a user-supplied text. Control characters could forge log lines, and take six bytes each in JSON.
fn clean(text: String, most: usize) -> String {
    truncate(text, most).replace(char::is_control, " ")
}
