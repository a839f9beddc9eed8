//! Forms one cell of all hosts: starts the agents, joins them, and waits until the cell is complete.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use serde_json::Value;

use super::{Error, Lab, Result, Uplink, no_json};
use crate::wait;

/// The UDP port of all agents.
const PORT: u16 = 7411;
/// Poll interval for requests to an agent. One request takes about a fifth of it, so polling hardly affects the cell.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long a cell may take to form.
const TIMEOUT: Duration = Duration::from_secs(60);
/// How long a cell of virtual machines may take to form; they are at least ten times slower.
const VM_TIMEOUT: Duration = Duration::from_secs(240);

/// How long a cell took to form.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FormationTimes {
    /// Time from the start of the first agent until every node saw all others alive, and a placer.
    pub alive: Duration,
    /// Time from the start of the first agent until the cell could lose as many nodes as its size allows.
    pub settled: Duration,
}

/// The number of voters in a cell of `nodes` nodes.
pub fn voters_of(nodes: usize) -> usize {
    match nodes {
        0..=2 => 1,
        3..=4 => 3,
        _ => 5,
    }
}

impl Lab {
    /// Starts an agent on every host and forms one cell.
    ///
    /// # Errors
    /// Fails if an agent ends, or the cell does not form in time.
    pub fn form_cell(&self) -> Result<FormationTimes> {
        let hosts = self.hosts()?;
        let begun = Instant::now();
        if let [first, others @ ..] = &hosts[..] {
            self.start_agent(first)?;
            if !others.is_empty() {
                let token = self.create_token(first, others.len())?;
                others.iter().try_for_each(|host| self.start_and_join(host, first, &token))?;
            }
        }
        self.wait_all_alive(&hosts)?;
        let alive = begun.elapsed();
        if let Some(first) = hosts.first() {
            self.wait_tolerance(first)?;
        }
        Ok(FormationTimes { alive, settled: begun.elapsed() })
    }

    /// Adds a host of the lab's kind as a node of the cell; returns when the new node is alive and the cell
    /// has settled.
    ///
    /// # Errors
    /// Fails if the host cannot be created or does not join.
    pub fn add(&self, host: &str) -> Result<()> {
        let state = self.state()?;
        self.add_node(host, state.vms, state.uplink)
    }

    /// Adds a virtual machine as a node of the cell, whatever the kind of the other hosts.
    ///
    /// # Errors
    /// Fails for the same reasons as [`Lab::add`].
    pub fn add_vm(&self, host: &str) -> Result<()> {
        self.add_node(host, true, Uplink::Ipv4)
    }

    /// Adds a node that is connected in the given way, such as behind a router.
    ///
    /// # Errors
    /// Fails for the same reasons as [`Lab::add`], and if the host could not reach any agent.
    pub fn add_with(&self, host: &str, uplink: Uplink) -> Result<()> {
        self.add_node(host, false, uplink)
    }

    /// The first host with a running agent that a new host with this uplink can connect to.
    fn host_to_join(&self, uplink: Uplink) -> Result<String> {
        self.host_with_agent()?;
        let state = self.state()?;
        for host in self.hosts()? {
            let is_reachable = self.host_state(&state, &host)?.address_for(uplink).is_some();
            if is_reachable && matches!(self.agent_pid(&host), Ok(Some(_))) {
                return Ok(host);
            }
        }
        let hint = match uplink {
            Uplink::Ipv6Only => "create the lab with `up --ipv6`",
            _ => "start the agent of a host that has IPv4 and no router",
        };
        Err(Error::Missing(format!("the new host could not reach any agent: {hint}")))
    }

    fn add_node(&self, host: &str, is_vm: bool, uplink: Uplink) -> Result<()> {
        let through = self.host_to_join(uplink)?;
        self.create_host_with(host, is_vm, uplink)?;
        let token = self.create_token(&through, 1)?;
        self.start_and_join(host, &through, &token)?;
        self.wait_for_nodes(host, format!("host `{host}` joins"), |nodes| {
            nodes.iter().any(|node| node["name"] == host && node["state"] == "alive")
        })?;
        self.wait_tolerance(host).map(drop)
    }

    /// Starts the agent and waits until it accepts connections. If the host's disk has no cell, the agent
    /// forms a new one.
    ///
    /// # Errors
    /// Fails if an agent already runs, or does not respond in time.
    pub fn start_agent(&self, host: &str) -> Result<()> {
        let state = self.state()?;
        let machine = self.running_host(&state, host)?;
        // Like a systemd unit, this passes addresses of other nodes: with them a node finds its cell again even if all
        // addresses have changed.
        let others = state.hosts.iter().filter(|(name, _)| *name != host);
        let uplink = self.host_state(&state, host)?.uplink;
        let addresses = others.filter_map(|(_, other)| other.address_for(uplink));
        let others: Vec<String> =
            addresses.map(|address| SocketAddr::new(address, PORT).to_string()).collect();
        if machine.has_cell() && !others.is_empty() {
            self.start_agent_with(host, &["--join", &others.join(",")])?;
        } else {
            self.start_agent_with(host, &[])?;
        }
        machine.stop_if_ended(machine.wait_agent_ready())
    }

    /// Starts the agent without the addresses of other nodes, as the package does.
    ///
    /// # Errors
    /// Fails if the agent does not start.
    pub fn start_agent_without_seeds(&self, host: &str) -> Result<()> {
        self.start_agent_with(host, &[])?;
        self.wait_agent_answers(host)
    }

    /// Waits until the agent answers a request. It accepts connections earlier, and may still fail after
    /// that.
    ///
    /// # Errors
    /// Fails if the agent ends, or does not respond in time.
    pub fn wait_agent_answers(&self, host: &str) -> Result<()> {
        let what = format!("the agent on `{host}` answers requests");
        let waited = wait::until(what, self.formation_timeout()?, POLL_INTERVAL, || {
            // The agent can serve this request without any other node.
            Ok(match self.covey(host, &["endpoints"]) {
                Ok(_) => Ok(()),
                // A removed node refuses it as soon as it has heard from the cell.
                Err(why) if why.to_string().contains("was removed from the cell") => Ok(()),
                Err(why) => Err(self.retry_reason(host, why)?),
            })
        });
        self.running_host(&self.state()?, host)?.stop_if_ended(waited)
    }

    /// Powers a host on and starts its agent.
    ///
    /// # Errors
    /// Fails for the same reasons as [`Lab::power_on`] and [`Lab::start_agent`].
    pub fn boot(&self, host: &str, addr: Option<std::net::Ipv4Addr>) -> Result<()> {
        self.power_on(host, addr)?;
        self.start_agent(host)
    }

    fn formation_timeout(&self) -> Result<Duration> {
        let emulated = self.state()?.hosts.values().any(|host| host.vm);
        Ok(if emulated { VM_TIMEOUT } else { TIMEOUT })
    }

    /// Changes which binary the `covey` command runs on a host. Running processes are not affected.
    ///
    /// # Errors
    /// Fails if there is no such host, or it is powered off.
    pub fn install_covey(&self, host: &str, binary: &std::path::Path) -> Result<()> {
        self.running_host(&self.state()?, host)?.install_covey(binary)
    }

    /// Starts the agent of a host with a token, to join the cell through the host `through`. Does not wait.
    ///
    /// # Errors
    /// Fails if the agent cannot be started.
    pub fn start_and_join(&self, host: &str, through: &str, token: &str) -> Result<()> {
        let state = self.state()?;
        let member = self.host_state(&state, through)?;
        let address = member.address_for(self.host_state(&state, host)?.uplink);
        let peer = SocketAddr::new(address.unwrap_or(member.addr.into()), PORT).to_string();
        self.start_agent_with(host, &["--join", &peer, "--token", token])
    }

    /// Creates a token with which `uses` nodes can join.
    ///
    /// # Errors
    /// Fails if the cell refuses the request.
    pub fn create_token(&self, host: &str, uses: usize) -> Result<String> {
        let document = self.json(host, &["token", "--ttl", "24h", "--uses", &uses.to_string()]);
        let document = document.or_else(|why| self.check_agent_runs(host).and(Err(why)))?;
        let token = document["token"].as_str().map(str::to_owned);
        token.ok_or_else(|| no_json(host, "token", "no field `token`", &document.to_string()))
    }

    /// The nodes that `covey nodes` lists on a host.
    ///
    /// # Errors
    /// Fails if the host's agent does not respond.
    pub fn nodes(&self, host: &str) -> Result<Vec<Value>> {
        match self.json(host, &["nodes"])?["items"].take() {
            Value::Array(nodes) => Ok(nodes),
            other => Err(no_json(host, "nodes", "no list `items`", &other.to_string())),
        }
    }

    /// Waits until each of `hosts` lists exactly these hosts, all alive, and a placer.
    ///
    /// # Errors
    /// Fails if an agent ends, or after a timeout of one minute (four with virtual machines).
    pub fn wait_all_alive(&self, hosts: &[String]) -> Result<()> {
        // One host after another: a complete list stays complete, and concurrent requests would keep a machine with two
        // cores busy.
        hosts.iter().try_for_each(|host| {
            let what = format!("`{host}` sees {} nodes alive and a placer", hosts.len());
            wait::until(what, self.formation_timeout()?, POLL_INTERVAL, || {
                let nodes = match self.nodes(host) {
                    Ok(nodes) => nodes,
                    Err(why) => return self.retry_reason(host, why).map(Err),
                };
                let alive = nodes.iter().filter(|node| node["state"] == "alive").count();
                let placers = nodes.iter().filter(|node| node["placer"] == true).count();
                if nodes.len() == hosts.len() && alive == hosts.len() && placers == 1 {
                    return Ok(Ok(()));
                }
                // If any agent has ended, waiting is pointless, and its log has the reason.
                hosts.iter().try_for_each(|host| self.check_agent_runs(host))?;
                Ok(Err(summary(&nodes)))
            })
        })
    }

    /// Waits until `covey cell` on `host` reports that the cell has settled, so that it tolerates as many
    /// failures as its live nodes allow. Returns that number.
    ///
    /// # Errors
    /// Fails if the agent exits or the wait times out.
    pub fn wait_tolerance(&self, host: &str) -> Result<u64> {
        let what = format!("`{host}` reports that the cell has settled");
        wait::until(what, self.formation_timeout()?, POLL_INTERVAL, || {
            let tolerance = match self.json(host, &["cell"]) {
                Ok(mut cell) => cell["tolerance"].take(),
                Err(why) => return self.retry_reason(host, why).map(Err),
            };
            let now = tolerance["now"].as_u64().filter(|_| tolerance["settled"] == true);
            Ok(now.ok_or_else(|| tolerance.to_string()))
        })
    }

    /// Waits until the list of nodes on a host satisfies a condition, which `what` describes.
    ///
    /// # Errors
    /// Fails for the same reasons as [`Lab::wait_all_alive`].
    pub fn wait_for_nodes(&self, host: &str, what: String, right: impl Fn(&[Value]) -> bool) -> Result<()> {
        wait::until(what, self.formation_timeout()?, POLL_INTERVAL, || match self.nodes(host) {
            Ok(nodes) if right(&nodes) => Ok(Ok(())),
            Ok(nodes) => Ok(Err(summary(&nodes))),
            Err(why) => self.retry_reason(host, why).map(Err),
        })
    }

    /// Decides whether a failed request can be retried: returns the reason if the host's agent runs, and an error if it
    /// has ended.
    fn retry_reason(&self, host: &str, why: Error) -> Result<String> {
        self.check_agent_runs(host).map(|()| why.to_string())
    }

    fn check_agent_runs(&self, host: &str) -> Result<()> {
        let machine = self.running_host(&self.state()?, host)?;
        machine.agent_pid().map(drop).ok_or_else(|| machine.agent_ended_error())
    }

    /// The first host with a running agent.
    ///
    /// # Errors
    /// Fails if no agent runs.
    pub fn host_with_agent(&self) -> Result<String> {
        let hosts = self.hosts()?;
        let found = hosts.iter().find(|host| matches!(self.agent_pid(host), Ok(Some(_)))).cloned();
        found.ok_or_else(|| Error::NoAgent(hosts.first().cloned().unwrap_or_else(|| "h1".to_owned())))
    }

    fn start_agent_with(&self, host: &str, more: &[&str]) -> Result<()> {
        let state = self.state()?;
        let here = self.host_state(&state, host)?;
        let own = SocketAddr::new(here.own_address(), PORT).to_string();
        let mut args = match here.uplink {
            Uplink::DualStack => {
                vec!["--listen".to_owned(), format!("[::]:{PORT}"), "--advertise".to_owned(), own]
            }
            _ => vec!["--listen".to_owned(), own],
        };
        args.extend(["--cell", self.name(), "--label"].map(str::to_owned));
        args.push(format!("rack={}", here.rack));
        if let Some(config) = state.config.as_ref().filter(|_| !here.vm) {
            args.extend(["--config".to_owned(), config.display().to_string()]);
        }
        args.extend(more.iter().map(|word| (*word).to_owned()));
        let machine = self.running_host(&state, host)?;
        if machine.agent_pid().is_none() {
            machine.stop_supervisor()?;
        }
        machine.start_agent(&args)?;
        machine.start_supervisor(&state.covey_lab, self.name(), &args)
    }
}

/// A summary such as `h1 alive placer voter, h2 gone`.
fn summary(nodes: &[Value]) -> String {
    let one = |node: &Value| {
        let mut text =
            format!("{} {}", node["name"].as_str().unwrap_or("?"), node["state"].as_str().unwrap_or("?"));
        for role in ["placer", "voter"].iter().filter(|role| node[**role] == true) {
            text.push_str(&format!(" {role}"));
        }
        text
    };
    nodes.iter().map(one).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn summary_shows_state_and_roles() {
        let nodes =
            [json!({"name": "h1", "state": "alive", "placer": true, "voter": true}), json!({"name": "h2"})];
        assert_eq!(summary(&nodes), "h1 alive placer voter, h2 ?");
    }
}
