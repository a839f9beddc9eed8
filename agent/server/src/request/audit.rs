//! Writes requests to the audit log.

use std::net::SocketAddr;

use agent_member::audit::{Audit, Report};
use api::{
    access::{Action, Audited},
    calls,
    documents::change::ReleaseName,
    observe::audit::Outcome,
};
use gossip::{tls::Verify, token::Token};
use model::{
    error::{ErrorCode, Refusal},
    ids::Principal,
};
use web::Caller;
use wire::join::{CertificateRequest, JoinCredentials, JoinResponse};

use super::connection::{Answered, Stopped};

/// The audit entry of a request in progress. It is written on drop, so it is recorded even if the client
/// disconnects.
pub(crate) struct PendingEntry<'a> {
    audit: &'a Audit,
    audited: Audited,
    report: Report,
}

impl<'a> PendingEntry<'a> {
    pub(crate) fn new(audit: &'a Audit, client: &Caller, action: &Action) -> Self {
        let report = Report {
            user: client.user.name().into(),
            login: client.login.as_deref().map(|key| login_id(&client.user, key)),
            verb: action.verb.name(),
            arguments: action.arguments.clone(),
            outcome: Outcome::Unknown,
            detail: String::new(),
        };
        PendingEntry { audit, audited: action.verb.audited(), report }
    }

    /// Records the request only when its outcome is known, even if its verb is audited at the start.
    pub(crate) fn defer(&mut self) {
        if self.audited == Audited::AtStart {
            self.audited = Audited::AtEnd;
        }
    }

    /// Called once the request is authorized. Refuses the request if it cannot be recorded.
    pub(crate) fn begin(&mut self) -> Result<(), Refusal> {
        if self.audited != Audited::IfDenied {
            self.audit.admits(&self.report.user)?;
        }
        if self.audited == Audited::AtStart {
            self.audit.record(Report { outcome: Outcome::Allowed, ..self.report.clone() });
            self.audited = Audited::IfDenied;
        }
        Ok(())
    }

    pub(crate) fn end(mut self, result: &Answered, release: Option<ReleaseName>) {
        if let Some(ReleaseName { stack, number }) = release {
            // The release comes first, because a long list of jobs is truncated.
            self.report.arguments.insert_str(0, &format!("stack={stack} release={number} "));
        }
        // A follower reports after every check, which would flood the log.
        if result.is_ok() && self.report.verb == calls::ReportFollowing::VERB.name() {
            self.audited = Audited::IfDenied;
        }
        match result {
            Ok(()) => self.report.outcome = Outcome::Done,
            Err(Stopped::Refused(refusal)) => {
                (self.report.outcome, self.report.detail) = (outcome(refusal), refusal.message.clone())
            }
            Err(Stopped::Frame(_) | Stopped::NotPlacer(_)) => {}
        }
    }
}

impl Drop for PendingEntry<'_> {
    fn drop(&mut self) {
        if self.audited != Audited::IfDenied || self.report.outcome == Outcome::Denied {
            self.audit.record(self.report.clone());
        }
    }
}

/// Identifies the credential of a request. An API token has a new key for each command, so its id is used instead.
fn login_id(principal: &Principal, key: &str) -> String {
    match principal.api_token() {
        Some(token) => token.id.into(),
        None if principal.is_task() => key.into(),
        None => short_hash(key),
    }
}

fn outcome(refusal: &Refusal) -> Outcome {
    match refusal.code {
        ErrorCode::Denied => Outcome::Denied,
        ErrorCode::NoQuorum => Outcome::Unknown,
        _ => Outcome::Refused,
    }
}

/// Records the use of a token.
pub fn record_join(audit: &Audit, from: SocketAddr, wanted: &CertificateRequest, answer: &JoinResponse) {
    let node = wanted.public_key.node().to_string();
    let (verb, secret, name) = match &wanted.credentials {
        JoinCredentials::Node { secret, name, .. } => (Report::JOIN, secret, name.as_str()),
        JoinCredentials::Rejoining { secret } => (Report::JOIN, secret, node.as_str()),
        JoinCredentials::Principal { secret } | JoinCredentials::ApiToken { secret } => {
            (Report::LOGIN, secret, "")
        }
        JoinCredentials::Returning => return,
    };
    let (user, login, outcome, detail) = match answer {
        JoinResponse::Principal(new) => (
            new.principal.name(),
            Some(login_id(&new.principal, &wanted.public_key.hash())),
            Outcome::Done,
            "",
        ),
        JoinResponse::Node(_) => (name, None, Outcome::Done, ""),
        // No certificate was issued, so the outcome is never unknown.
        JoinResponse::Refused(refusal) if outcome(refusal) == Outcome::Denied => {
            ("", None, Outcome::Denied, refusal.message.as_str())
        }
        JoinResponse::Refused(refusal) => ("", None, Outcome::Refused, refusal.message.as_str()),
        JoinResponse::Renewed { .. } | JoinResponse::Removed { .. } => return,
    };
    let arguments = format!("from {} with the token {}", from.ip(), short_hash(&Token::hash(secret)));
    audit.record(Report { user: user.into(), login, verb, arguments, outcome, detail: detail.into() });
}

/// Shortens a hash to a prefix that is long enough to identify a token or login.
pub(crate) fn short_hash(hash: &str) -> String {
    hash.chars().take(12).collect()
}
