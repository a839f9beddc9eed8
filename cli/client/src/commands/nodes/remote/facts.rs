//! What a machine reports about itself before it is set up, and the address that follows from it.

use std::net::{IpAddr, SocketAddr};

use model::error::{ErrorCode, Refusal};

/// The script whose output [`Facts::parse`] reads.
pub(super) const PROBE: &str = include_str!("probe.sh");

/// How the ssh user can become root.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Access {
    Root,
    Sudo,
    SudoWithPassword,
}

#[derive(Debug)]
pub(super) struct Facts {
    /// `amd64` or `arm64`.
    pub(super) arch: &'static str,
    pub(super) access: Access,
    pub(super) is_installed: bool,
    /// Whether the agent has a configuration file.
    is_configured: bool,
    /// The machine's own end of the ssh connection.
    pub(super) sshd: Option<SocketAddr>,
}

impl Facts {
    /// Ignores unknown lines, because a shell's startup files may print anything. The error says why the machine
    /// cannot be set up.
    pub(super) fn parse(output: &str) -> Result<Facts, Refusal> {
        let unsupported = |why: String| Refusal::new(ErrorCode::Unsupported, why, None);
        let value =
            |key: &str| output.lines().rev().find_map(|line| line.strip_prefix(key)?.strip_prefix('='));
        let Some(system) = value("system") else {
            return Err(unsupported(format!("this user cannot run commands: {}", output.trim())));
        };
        let arch = match (system, value("processor").unwrap_or_default()) {
            ("Linux", "x86_64") => "amd64",
            ("Linux", "aarch64") => "arm64",
            (_, processor) => {
                return Err(unsupported(format!(
                    "the machine runs {system} on {processor}, but a node needs Linux on amd64 or arm64"
                )));
            }
        };
        let access = match value("access") {
            Some("root") => Access::Root,
            Some("sudo") => Access::Sudo,
            Some("password") => Access::SudoWithPassword,
            _ => return Err(unsupported("the machine has no sudo, so you must connect as root".to_owned())),
        };
        Ok(Facts {
            arch,
            access,
            is_installed: value("installed").is_some(),
            is_configured: value("configured").is_some(),
            sshd: value("connection").and_then(server_address),
        })
    }

    /// Returns the public address that a new node should advertise because it cannot detect it, as in many clouds.
    /// ssh has connected to `dialled`. A different port suggests a router that forwards only ssh.
    pub(super) fn hidden_public_address(&self, dialled: SocketAddr) -> Option<IpAddr> {
        let sshd = self.sshd?;
        let is_translated = is_public(dialled.ip()) && !is_public(sshd.ip()) && dialled.port() == sshd.port();
        (is_translated && !self.is_configured).then_some(dialled.ip())
    }
}

/// Parses `$SSH_CONNECTION`: the client's address and port, and then the server's.
fn server_address(connection: &str) -> Option<SocketAddr> {
    let mut words = connection.split(' ').skip(2);
    Some(SocketAddr::new(words.next()?.parse().ok()?, words.next()?.parse().ok()?))
}

pub(super) fn is_public(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(ip) => {
            // Carriers and VPNs use 100.64.0.0/10.
            let is_shared = matches!(ip.octets(), [100, 64..=127, _, _]);
            !(ip.is_private() || ip.is_loopback() || ip.is_link_local() || is_shared)
        }
        IpAddr::V6(ip) => !(ip.is_loopback() || ip.is_unique_local() || ip.is_unicast_link_local()),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    const CLOUD: &str =
        "Welcome!\nsystem=Linux\nprocessor=aarch64\nconnection=198.51.100.1 4000 10.0.0.5 22\naccess=sudo\n";

    #[test]
    fn a_machine_that_cannot_be_a_node_is_rejected_with_the_reason() {
        assert_eq!(Facts::parse(CLOUD).unwrap().arch, "arm64");
        let reason = |old: &str, new: &str| Facts::parse(&CLOUD.replace(old, new)).unwrap_err().message;
        assert!(reason("Linux", "FreeBSD").contains("runs FreeBSD on aarch64"));
        assert!(reason("aarch64", "armv7l").contains("runs Linux on armv7l"));
        assert!(reason("access=sudo", "").contains("connect as root"));
        assert!(reason(CLOUD, "Please log in as ubuntu").ends_with("as ubuntu"));
    }

    #[test]
    fn only_a_new_machine_behind_a_translated_public_address_advertises_that_address() {
        let hidden = |output: &str, dialled: &str| {
            Facts::parse(output).unwrap().hidden_public_address(dialled.parse().unwrap())
        };
        assert_eq!(hidden(CLOUD, "203.0.113.7:22"), Some(IpAddr::from([203, 0, 113, 7])));
        for dialled in ["10.0.0.5:22", "127.0.0.1:22", "100.64.0.1:22", "203.0.113.7:2222"] {
            assert_eq!(hidden(CLOUD, dialled), None, "{dialled}");
        }
        assert_eq!(hidden(&CLOUD.replace("10.0.0.5", "203.0.113.7"), "203.0.113.7:22"), None);
        assert_eq!(hidden(&format!("{CLOUD}configured=yes"), "203.0.113.7:22"), None);
    }
}
