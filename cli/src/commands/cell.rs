//! `covey cell`.

use placement::ledger::{DomainSettings, NodeLossSettings};
use wire::{Call, ChangeCall, ReadCall};

use crate::{
    args::cell::{Cell, CellVerb, Setting},
    failure::Failure,
    output::{self, Output},
    session::Session,
};

pub(super) async fn cell(verb: Option<CellVerb>, session: &Session, out: &mut Output) -> Result<(), Failure> {
    let call = match verb {
        None => Call::Read(ReadCall::Cell),
        Some(CellVerb::Rotate(args)) => return super::rotate::rotate(args, session, out).await,
        Some(CellVerb::Set { settings }) => {
            let (mut lost_after_ms, mut host_network) = (None, None);
            let (mut node_loss, mut domains) = (NodeLossSettings::default(), DomainSettings::default());
            for setting in settings {
                match setting {
                    Setting::LostAfter(after) => lost_after_ms = Some(after.millis()),
                    Setting::HostNetwork(who) => host_network = Some(who),
                    Setting::BrakeNodes(nodes) => node_loss.brake_nodes = Some(nodes),
                    Setting::BrakeRate(rate) => node_loss.brake_rate = Some(rate),
                    Setting::Acme(url) => domains.acme = Some(url),
                    Setting::AcmeCa(pem) => domains.acme_ca = Some(pem),
                    Setting::ProxyImage(image) => domains.proxy_image = Some(image),
                    // 0 would mean never.
                    Setting::RecoverAfter(after) => {
                        node_loss.recover_after_ms = Some(after.map_or(0, |after| after.millis().max(1)))
                    }
                    Setting::RebalanceAfter(after) => node_loss.rebalance_after_ms = Some(after.millis()),
                }
            }
            Call::Change(ChangeCall::CellSet { lost_after_ms, host_network, node_loss, domains })
        }
    };
    out.print(&session.ask(call).await?, output::cell)
}

/// What the verb does, for errors.
pub(super) fn describe(args: &Cell) -> &'static str {
    match args.verb {
        None => "show the cell",
        Some(CellVerb::Rotate(_)) => "rotate the cell's authority",
        Some(CellVerb::Set { .. }) => "change the cell's settings",
    }
}
