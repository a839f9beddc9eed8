//! `covey snapshot save`, and `covey whatif` on a saved snapshot. Any node can take a snapshot, even without
//! a placer.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use agent_control::domains::is_own_secret;
use agent_core::{explain::documents::Seen, place::PlacerCore};
use api::{
    JobDocument, MoreOf, WhatIfCall,
    documents::{Coverage, Single, backup::SnapshotPart},
};
use host::clock;
use ledger::{ROOT, RequestStamp};
use model::{
    error::{ErrorCode, Refusal},
    ids::{NodeId, Principal, RequestId},
    time::Now,
};
use placement::{
    forecast::Forecast,
    view::NodeStatus,
    whatif::{self, More, Scenario, WhatIf},
};
use ring::digest::{SHA256, digest};
use tokio::task::spawn_blocking;
use wire::snapshot::{CellSnapshot, FORMAT, SavedSecrets, SnapshotHeader};

use super::{
    Answered, Context, Services, compute::Question, gather, invalid, request_limits::Turn, sink::Sink,
};

/// The timeout for fetching the nodes' reports and the newest ledger. It is longer than for listings, because
/// a snapshot should be complete.
const NODE_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_PART_BYTES: usize = 1 << 20;

/// What a snapshot contains in addition to jobs, settings and rights.
pub(super) enum Extra {
    Nothing,
    Secrets(SavedSecrets),
    /// Descriptions of the nodes, which `covey whatif` needs (PROTOCOL 267).
    Machines,
}

pub(super) async fn save(cx: &Context<'_>, extra: Extra, out: &mut Sink<'_, SnapshotPart>) -> Answered {
    let (text, _turn) = take(cx.services, &cx.stamp.principal, extra).await?;
    send(&text, out).await
}

/// Takes a snapshot. Returns its text and a permit that limits how many snapshots are in memory.
pub(super) async fn take(
    services: &Services,
    by: &Principal,
    extra: Extra,
) -> Result<(String, Turn), Refusal> {
    let turn = services.computations.take(by).await?;
    let mut reports = gather::parts(services, NODE_TIMEOUT).await?;
    let ledger = gather::newest(services, services.cell.state(), &reports, NODE_TIMEOUT).await;
    let has_machines = matches!(extra, Extra::Machines);
    let secrets = match extra {
        Extra::Secrets(secrets) => Some(secrets),
        Extra::Nothing | Extra::Machines => None,
    };
    let written = spawn_blocking(move || {
        let mut ledger = Arc::unwrap_or_clone(ledger);
        let omitted_secrets =
            ledger.secrets.iter().filter(|(key, _)| secrets.is_none() && !is_own_secret(key)).count();
        ledger.settings.backups.store = None;
        ledger.principals.values_mut().for_each(|user| user.logins.clear());
        for receiver in Arc::make_mut(&mut ledger.settings.alerts).receivers.values_mut() {
            receiver.url.text.clear();
        }
        let ids = ledger.roster.keys().filter(|_| has_machines);
        let numbers: BTreeMap<NodeId, NodeId> = ids.copied().zip((1..).map(NodeId)).collect();
        let ledger = ledger.without_members(&numbers);
        reports.retain_mut(|report| {
            let Some(number) = numbers.get(&report.node.id) else { return false };
            report.node.id = *number;
            report.voter = false;
            (report.node.addr, report.node.findings) = Default::default();
            true
        });
        let covey_snapshot = SnapshotHeader { format: FORMAT, version: env!("CARGO_PKG_VERSION").into() };
        let taken_ms = clock::now().wall_ms;
        let snapshot = CellSnapshot { covey_snapshot, taken_ms, ledger, reports, secrets, omitted_secrets };
        let mut text = serde_json::to_string(&snapshot).map_err(invalid)?;
        text.pop();
        text += &checksum_field(text.as_bytes());
        Ok((text, turn))
    });
    written.await.map_err(invalid)?
}

/// Returns the closing checksum field for a snapshot that starts with `before`.
fn checksum_field(before: &[u8]) -> String {
    format!(r#","sha256":"{}"}}"#, api::hex(digest(&SHA256, before).as_ref()))
}

/// Returns whether a snapshot file matches its checksum.
pub fn is_unchanged_snapshot(file: &[u8]) -> bool {
    let file = file.trim_ascii_end();
    let (before, last) = file.split_at(file.len().saturating_sub(checksum_field(b"").len()));
    last == checksum_field(before).as_bytes()
}

/// Sends a file in parts.
pub(super) async fn send(text: &str, out: &mut Sink<'_, SnapshotPart>) -> Answered {
    let mut offset = 0;
    while offset < text.len() {
        let end = text.floor_char_boundary(offset + MAX_PART_BYTES);
        out.item(SnapshotPart { offset, text: text[offset..end].into() }).await?;
        offset = end;
    }
    Ok(())
}

/// Evaluates `covey whatif` as the placer would for root, but without an agent or a time limit.
///
/// Nodes without a report count as gone. If `call` is `None`, the result shows what the planner would do with
/// the unmodified state.
///
/// # Errors
/// Fails if the snapshot has no nodes, the call names something that does not exist, or the ledger would
/// reject the change.
pub fn whatif_on_snapshot(
    snapshot: CellSnapshot,
    call: Option<WhatIfCall>,
) -> Result<Single<WhatIf>, Refusal> {
    let documents = match &call {
        Some(WhatIfCall::Run { documents, .. }) => &documents[..],
        _ => &[],
    };
    let Offline { cell, seen, coverage, question } = load(snapshot, documents)?;
    let document = match &call {
        Some(call) => question.whatif(call, cell, &seen, &|| true)?,
        None => whatif::whatif(cell, &Scenario::AsItIs, &|| true)?,
    };
    Ok(Single { coverage, document })
}

/// Like [`whatif_on_snapshot`], for `covey whatif more`.
///
/// # Errors
/// The snapshot has no nodes, the job does not exist, or the ledger would reject it.
pub fn more_on_snapshot(snapshot: CellSnapshot, of: &MoreOf) -> Result<Single<More>, Refusal> {
    let documents = match of {
        MoreOf::New { document, .. } => std::slice::from_ref(document),
        MoreOf::Existing { .. } => &[],
    };
    let Offline { cell, coverage, question, .. } = load(snapshot, documents)?;
    Ok(Single { coverage, document: question.more(of, cell, &|| true)? })
}

/// The state of a snapshot, in the form that a placer would have it.
struct Offline {
    cell: Forecast,
    seen: Seen,
    coverage: Coverage,
    question: Question,
}

/// Prepares a question that submits `documents`.
fn load(snapshot: CellSnapshot, documents: &[JobDocument]) -> Result<Offline, Refusal> {
    if snapshot.reports.is_empty() {
        let hint = Some("`covey snapshot save FILE` saves them, without --password-file and --key");
        return Err(Refusal::new(ErrorCode::Invalid, "the snapshot does not describe the nodes", hint));
    }
    let coverage = Coverage { missing: snapshot.missing(), ..Coverage::default() };
    let CellSnapshot { taken_ms, ledger, reports, .. } = snapshot;
    let ledger = Arc::new(ledger);
    let now = Now { mono_ms: 0, wall_ms: taken_ms };
    let alive = reports.iter().map(|report| report.node.id).collect();
    let cell = PlacerCore::from_node_reports(ledger.clone(), reports, now).forecast();
    let mut cell = cell.ok_or_else(|| invalid("the snapshot has no state"))?;
    cell.view.wall_ms = taken_ms;
    for node in cell.view.nodes.values_mut().filter(|node| node.status != NodeStatus::Live) {
        node.status = NodeStatus::Gone;
    }
    // No registry is contacted. An image keeps its digest from an existing job of the same name, and any
    // other image counts as new.
    let mut images = BTreeMap::new();
    for document in documents {
        let job = document.job()?;
        for image in job.images() {
            let mut same = ledger.jobs.iter().filter(|(key, _)| key.name == job.name);
            let digest = images.entry(image.to_string()).or_insert_with(|| image.to_string());
            same.find_map(|(_, record)| record.images.get(image)).inspect(|known| digest.clone_from(known));
        }
    }
    let stamp = RequestStamp { principal: Principal(ROOT.into()), id: RequestId(String::new()), node: None };
    let question = Question { stamp, images: Some(images) };
    let seen = Seen { ledger, alive, now, ..Seen::default() };
    Ok(Offline { cell, seen, coverage, question })
}
