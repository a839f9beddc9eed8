use test_vms::Result;
use test_vms::lab::{Lab, Router, Uplink};

use crate::args::Add;

pub(crate) fn add(lab: &Lab, add: &Add) -> Result<()> {
    let host = &add.host;
    let uplink = match (add.nat, add.subnet) {
        (Some(nat), Some(subnet)) => Some(Uplink::Nat(Router { nat, subnet })),
        (Some(nat), None) => Some(Uplink::Nat(Router::of(host, nat)?)),
        (None, _) => add.ipv6_only.then_some(Uplink::Ipv6Only),
    };
    if add.bare {
        lab.create_host_with(host, false, uplink.unwrap_or(lab.state()?.uplink))?;
        return lab.give_own_files(host);
    }
    match uplink {
        Some(uplink) => lab.add_with(host, uplink)?,
        None if add.vm => lab.add_vm(host)?,
        None => lab.add(host)?,
    }
    say!("{host} has joined the cell of lab {}", lab.name());
    Ok(())
}
