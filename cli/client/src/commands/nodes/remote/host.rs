//! A machine on which this client can run covey as root.

use std::net::SocketAddr;

use api::documents::cell::tolerance::Tolerance;
use model::error::{ErrorCode, Refusal};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::Value;

use super::{
    facts::{Access, Facts, PROBE},
    software::{self, Installable},
    ssh::{Ssh, Sudo, quote},
};
use crate::{
    args::{
        nodes::{install::Machine, node_values::Label},
        values::destination::Destination,
    },
    commands::access::secrets::prompt,
    context::token::TOKEN_VARIABLE,
    document,
    failure::Failure,
};

const DEFAULT_PORT: u16 = 7411;

pub(super) struct Host {
    pub(super) ssh: Ssh,
    facts: Facts,
    /// The address at which ssh reaches the machine, if it is known.
    pub(super) dialled: Option<SocketAddr>,
}

/// What `covey init` and `covey join` print on the machine, without the join token.
#[derive(Serialize, Deserialize)]
pub(super) struct NewNode {
    pub(super) cell: String,
    pub(super) node: String,
    pub(super) addr: SocketAddr,
    #[serde(skip_serializing)]
    pub(super) tolerance: Option<Tolerance>,
    network_problem: Option<Value>,
}

impl NewNode {
    pub(super) fn describe(&self, host: &Destination) -> String {
        format!("{host} is the node {} of the cell {}, at {}.", self.node, self.cell, self.addr)
    }
}

impl Host {
    /// Connects to the machine, and installs covey if it is missing.
    pub(super) async fn prepare(to: &Destination, file: Option<&Installable>) -> Result<Host, Failure> {
        let mut ssh = Ssh { to: to.clone(), sudo: Sudo::No };
        ssh.report("connecting");
        let output = ssh.run_script(PROBE).await?.check("the check of the machine")?;
        let facts = Facts::parse(&output)?;
        match facts.access {
            Access::Root => {}
            Access::Sudo => ssh.sudo = Sudo::WithoutPassword,
            Access::SudoWithPassword => {
                ssh.sudo = Sudo::WithPassword(sudo_password(to)?);
                // After a wrong password, sudo would take the lines of a script as further attempts.
                ssh.run("true", tokio::io::empty()).await?.check("sudo")?;
            }
        }
        if facts.is_installed {
            ssh.report("covey is already installed");
        } else {
            software::install(&ssh, facts.arch, file).await?;
        }
        let dialled = ssh.dialled_address(facts.sshd).await;
        Ok(Host { ssh, facts, dialled })
    }

    /// Returns `machine` with the host's public address, if the agent could not detect that address itself.
    pub(super) fn with_public_address(&self, machine: &Machine) -> Machine {
        let mut machine = machine.clone();
        if machine.advertise.is_none()
            && machine.listen.is_none()
            && let Some(ip) = self.dialled.and_then(|dialled| self.facts.hidden_public_address(dialled))
        {
            self.ssh.report(&format!("advertising the public address {ip}; --advertise chooses another one"));
            machine.advertise = Some(SocketAddr::new(ip, DEFAULT_PORT));
        }
        machine
    }

    /// Runs covey as root, and returns its document or its error.
    pub(super) async fn covey<T: DeserializeOwned>(
        &self,
        args: &[String],
        token: Option<&str>,
    ) -> Result<T, Failure> {
        let words: Vec<String> = args.iter().map(|arg| quote(arg)).collect();
        let token = quote(token.unwrap_or_default());
        let script = format!("{TOKEN_VARIABLE}={token} covey {} --json", words.join(" "));
        let finished = self.ssh.run_script(&script).await?;
        let last_line = finished.stdout.lines().last().unwrap_or_default();
        let response: Value = serde_json::from_str(last_line).unwrap_or_default();
        if let Some(error) = response.get("error") {
            let mut refusal: Refusal = document::parse(error)?;
            // The hint's commands are meant for the machine, and could do harm where the user reads them.
            refusal.hint = refusal.hint.map(|hint| format!("on {}: {hint}", self.ssh.to.host));
            return Err(refusal.into());
        }
        finished.check("covey")?;
        document::parse(&response)
    }
}

fn sudo_password(to: &Destination) -> Result<Vec<u8>, Failure> {
    prompt::ask_password(&format!("Password for sudo on {to}: "))?.ok_or_else(|| {
        let hint =
            "run the command in a terminal, or connect as root or as a user whose sudo needs no password";
        Failure::new(ErrorCode::Denied, "sudo needs a password", Some(hint))
    })
}

/// Returns the options that pass `machine` on to `covey init` or `covey join`.
pub(super) fn options(machine: &Machine) -> Vec<String> {
    let Machine { name, listen, advertise, label } = machine;
    let mut options = Vec::new();
    options.extend(name.iter().map(|name| format!("--name={name}")));
    options.extend(listen.iter().map(|address| format!("--listen={address}")));
    options.extend(advertise.iter().map(|address| format!("--advertise={address}")));
    options.extend(label.iter().map(|Label(key, value)| format!("--label={key}={value}")));
    options
}
