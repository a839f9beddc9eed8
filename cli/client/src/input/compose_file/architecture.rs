//! Chooses the architecture of the images that the client builds. A laptop often has another one than the nodes.

use std::env;

use api::calls;
use model::image::{ARCH, Architecture};
use serde_json::Value;

use crate::{failure::Failure, session::Session};

/// Returns the architecture of the node that will receive the images. If that node cannot be identified by its
/// address, returns the most common architecture in the cell.
pub(super) async fn of_cell(session: &Session) -> Result<Architecture, Failure> {
    if session.is_local() {
        return Ok(of_this_machine());
    }
    let nodes = session.read(calls::ListNodes {}).await?.items;
    let receiver = session.endpoint.nodes().into_iter().next();
    let mut all = Vec::new();
    for node in nodes.iter().filter(|node| !node.worker) {
        let Some(architecture) = node.labels.get(ARCH).and_then(|name| Architecture::named(name)) else {
            continue;
        };
        if node.addr == receiver {
            return Ok(architecture);
        }
        all.push(architecture);
    }
    let count = |wanted: &Architecture| all.iter().filter(|other| *other == wanted).count();
    Ok(all.iter().copied().max_by_key(count).unwrap_or(Architecture::Amd64))
}

pub(super) fn of_this_machine() -> Architecture {
    Architecture::named(env::consts::ARCH).unwrap_or(Architecture::Amd64)
}

/// Returns the architecture that a job requires, for example through a service's `platform`.
pub(super) fn required_by(job: &Value) -> Option<Architecture> {
    let constraints = job["require"].as_array()?;
    constraints.iter().find_map(|constraint| Architecture::named(constraint.as_str()?.strip_prefix("arch=")?))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_constraint_selects_the_architecture_of_a_build() {
        assert_eq!(required_by(&json!({"require": ["disk=ssd", "arch=aarch64"]})), Some(Architecture::Arm64));
        assert_eq!(required_by(&json!({})), None);
    }
}
