//! Writes requests to the audit log, and implements `covey audit`.

use std::{collections::BTreeSet, net::SocketAddr, time::Duration};

use agent_core::explain::documents;
use agent_member::audit::{Audit, Report, keepers, newest};
use api::{
    access::{Action, Audited},
    documents::{Coverage, List},
    observe::audit::{AuditEntry, AuditFilter, MAX_ENTRIES, Outcome},
};
use gossip::{tls::Verify, token::Token};
use host::clock;
use model::{
    error::{ErrorCode, Refusal},
    ids::NodeId,
};
use tokio::{task::JoinSet, time::sleep};
use wire::{
    audit::Positions,
    join::{CertificateRequest, JoinCredentials, JoinResponse},
    peer_request::{PeerRequest, PeerResponse},
};

use super::{Answered, Caller, Services, Stopped, quota::short_hash, sink::Sink};

/// How often `covey audit -f` polls the keepers.
const FOLLOW_INTERVAL: Duration = Duration::from_millis(500);

/// The audit entry of a request in progress. It is written on drop, so it is recorded even if the client
/// disconnects.
pub(super) struct PendingEntry<'a> {
    audit: &'a Audit,
    audited: Audited,
    report: Report,
}

impl<'a> PendingEntry<'a> {
    pub(super) fn new(audit: &'a Audit, client: &Caller, action: &Action) -> Self {
        let report = Report {
            user: client.user.name().into(),
            login: client
                .login
                .as_deref()
                .map(|key| if client.user.is_task() { key.into() } else { short_hash(key) }),
            verb: action.verb.name(),
            arguments: action.arguments.clone(),
            outcome: Outcome::Unknown,
            detail: String::new(),
        };
        PendingEntry { audit, audited: action.verb.audited(), report }
    }

    /// Called once the request is authorized. Refuses the request if it cannot be recorded.
    pub(super) fn begin(&mut self) -> Result<(), Refusal> {
        if self.audited != Audited::IfDenied {
            self.audit.admits(&self.report.user)?;
        }
        if self.audited == Audited::AtStart {
            self.audit.record(Report { outcome: Outcome::Allowed, ..self.report.clone() });
            self.audited = Audited::IfDenied;
        }
        Ok(())
    }

    pub(super) fn end(mut self, result: &Answered) {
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

fn outcome(refusal: &Refusal) -> Outcome {
    match refusal.code {
        ErrorCode::Denied => Outcome::Denied,
        ErrorCode::NoQuorum => Outcome::Unknown,
        _ => Outcome::Refused,
    }
}

/// Records the use of a token.
pub(crate) fn record_join(
    audit: &Audit,
    from: SocketAddr,
    wanted: &CertificateRequest,
    answer: &JoinResponse,
) {
    let node = wanted.public_key.node().to_string();
    let (verb, secret, name) = match &wanted.credentials {
        JoinCredentials::Node { secret, name, .. } => (Report::JOIN, secret, name.as_str()),
        JoinCredentials::Rejoining { secret } => (Report::JOIN, secret, node.as_str()),
        JoinCredentials::Principal { secret } => (Report::LOGIN, secret, ""),
        JoinCredentials::Returning => return,
    };
    let (user, login, outcome, detail) = match answer {
        JoinResponse::Principal(new) => {
            (new.principal.0.as_str(), Some(short_hash(&wanted.public_key.hash())), Outcome::Done, "")
        }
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

/// Implements `covey audit`. The first query goes to all full nodes, because the newest entries may not have
/// been replicated yet.
pub(super) async fn show(
    services: &Services,
    filter: AuditFilter,
    follow: bool,
    out: &mut Sink<'_, List<AuditEntry>, AuditEntry>,
) -> Answered {
    let mut nodes: BTreeSet<NodeId> = services.cell.state().full_nodes().map(|(node, _)| *node).collect();
    let mut after = Positions::new();
    let (mut entries, missing) = gather(services, nodes, &filter, &mut after).await;
    if !follow {
        return out.respond(documents::list(clock::now().wall_ms, Coverage::without(missing), entries)).await;
    }
    let filter = AuditFilter { limit: MAX_ENTRIES, ..filter };
    loop {
        for entry in entries {
            out.item(entry).await?;
        }
        sleep(FOLLOW_INTERVAL).await;
        nodes = keepers(&services.cell).into_iter().collect();
        (entries, _) = gather(services, nodes, &filter, &mut after).await;
    }
}

/// Collects the entries of `nodes` and of this node, and advances `after`. Also returns the names of the
/// nodes that did not respond.
async fn gather(
    services: &Services,
    mut nodes: BTreeSet<NodeId>,
    filter: &AuditFilter,
    after: &mut Positions,
) -> (Vec<AuditEntry>, Vec<String>) {
    nodes.insert(services.cell.me());
    let mut asked = JoinSet::new();
    for node in nodes.iter().copied().filter(|node| services.cell.peers.is_alive(*node)) {
        let peers = services.cell.peers.clone();
        let audit = services.audit.clone();
        let filter = filter.clone();
        let after = after.clone();
        asked.spawn(async move {
            if node == peers.me() {
                return Some((node, audit.read(filter, after).await.ok()?));
            }
            match peers.ask(node, &PeerRequest::Audit { filter, after }).await {
                Ok(PeerResponse::Audit { entries, positions }) => Some((node, (entries, positions))),
                _ => None,
            }
        });
    }
    let mut all = Vec::new();
    while let Some(answer) = asked.join_next().await {
        let Ok(Some((node, (entries, positions)))) = answer else { continue };
        nodes.remove(&node);
        all.extend(entries);
        newest(&mut all, filter.limit);
        for (writer, seq) in positions {
            after.entry(writer).and_modify(|known| *known = seq.max(*known)).or_insert(seq);
        }
    }
    (all, nodes.into_iter().map(|node| services.cell.name(node)).collect())
}
