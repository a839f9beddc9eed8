//! Why a node refused an offer or an update in place, for users.

use model::obstacle::shortage_text;
use wire::{OfferRefusal, UpdateRefusal};

pub(crate) fn offer_refusal(refused: &OfferRefusal) -> String {
    match refused {
        OfferRefusal::Short { resource, wanted, free } => shortage_text(resource, *wanted, *free),
        OfferRefusal::NoPort { free: 0 } => "the ports of the node that it needs are in use".to_string(),
        OfferRefusal::NoPort { free } => format!("it needs more ports than the {free} that are free"),
        OfferRefusal::Stale { seen } => format!("the node has already seen generation {seen}"),
        OfferRefusal::Busy { generation } => format!("generation {generation} is still on the node"),
        OfferRefusal::NoAlloc => "its alloc is not on the node any more".to_string(),
        OfferRefusal::ShuttingDown => "the node is shutting down".to_string(),
        OfferRefusal::Succeeded { .. } => "it has already succeeded on the node".to_string(),
        OfferRefusal::Store { why } => format!("cannot write the task's record: {why}"),
    }
}

pub(crate) fn update_refusal(refused: &UpdateRefusal) -> String {
    match refused {
        UpdateRefusal::Short { resource, wanted, free } => shortage_text(resource, *wanted, *free),
        UpdateRefusal::Store { why } => format!("cannot write the update: {why}"),
        UpdateRefusal::NeedsRestart { why } | UpdateRefusal::Impossible { why } => why.clone(),
    }
}
