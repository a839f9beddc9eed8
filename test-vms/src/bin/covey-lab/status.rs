use serde_json::json;
use test_vms::Result;
use test_vms::lab::{Lab, Uplink};

pub(crate) fn status(lab: &Lab, json: bool) -> Result<()> {
    let state = lab.state()?;
    let mut hosts = Vec::new();
    for name in lab.hosts()? {
        let Some(host) = state.hosts.get(&name) else { continue };
        let agent = if host.power { lab.agent_pid(&name)? } else { None };
        hosts.push((name, host, agent));
    }
    if json {
        let hosts: Vec<_> = hosts
            .iter()
            .map(|(name, host, agent)| {
                json!({
                    "name": name, "addr": host.addr, "rack": host.rack, "power": host.power, "agent": agent,
                    "dir": lab.dir(name), "loss": state.loss.get(name), "rate": state.rate.get(name),
                    "delay": state.delay.get(name), "slow_disk": state.slow_disk.get(name),
                    "clock": state.clock.get(name),
                    "uplink": host.uplink, "ipv6": host.ipv6(),
                })
            })
            .collect();
        say!(
            "{}",
            json!({ "name": lab.name(), "binary": state.binary, "limits": state.limits, "cuts": state.cuts, "hosts": hosts })
        );
        return Ok(());
    }
    say!("{:<6} {:<14} {:<5} {:<6} AGENT", "HOST", "ADDRESS", "RACK", "POWER");
    for (name, host, agent) in hosts {
        let power = if host.power { "on" } else { "off" };
        let agent = agent.map_or("-".to_owned(), |pid| format!("pid {pid}"));
        say!("{name:<6} {:<14} {:<5} {power:<6} {agent}", host.own_address().to_string(), host.rack);
    }
    for (name, host) in &state.hosts {
        if matches!(host.uplink, Uplink::Nat(_)) {
            say!("nat: {name} is behind a router with the outer address {}", host.addr);
        }
    }
    for (host, millis) in &state.delay {
        say!("delay: the packets of {host} take {millis} ms longer in each direction");
    }
    for (host, seconds) in &state.clock {
        say!("clock: the wall clock of {host} is off by {seconds} s");
    }
    for (host, millis) in &state.slow_disk {
        say!("slow disk: each flush of the agent on {host} takes {millis} ms longer");
    }
    for cut in &state.cuts {
        say!("cut: all packets from {} to {} are dropped", cut.from.join(","), cut.to.join(","));
    }
    for (host, percent) in &state.loss {
        say!("loss: {percent} % of the packets that {host} sends and receives are dropped");
    }
    for (host, mbit) in &state.rate {
        say!("rate: {host} is limited to {mbit} Mbit/s in each direction");
    }
    Ok(())
}
