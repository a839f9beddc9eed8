//! Files in a container's `/etc` that depend on its network: `hostname`, `hosts` and `resolv.conf`.

use std::fs;
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};

/// The network of a container.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NetworkMode {
    /// The host's network.
    Host,
    /// A private network, with this address.
    Private(Ipv4Addr),
    /// Only a loopback interface.
    None,
}

/// The DNS servers that systemd-resolved uses. Its own address is on the host's loopback, which a container cannot
/// reach.
const RESOLVED_CONF: &str = "/run/systemd/resolve/resolv.conf";

/// The files of one container.
#[derive(Debug)]
pub struct EtcFiles {
    dir: PathBuf,
    files: Vec<(&'static str, String)>,
    /// Where each file is on the host, and where in the container. A file of the host itself has the same path in
    /// both.
    pub mounts: Vec<(PathBuf, PathBuf)>,
}

impl EtcFiles {
    /// Prepares the files without writing to `dir` yet. If `resolv_conf` is `None`, the host's is used, minus
    /// the servers that the container cannot reach.
    pub fn new(dir: PathBuf, hostname: &str, whose: NetworkMode, resolv_conf: Option<String>) -> EtcFiles {
        let read = |path: &str| fs::read_to_string(path).unwrap_or_default();
        let hosts = hosts(&read("/etc/hosts"), hostname, whose);
        let mut files = vec![("hostname", format!("{hostname}\n")), ("hosts", hosts)];
        let mut mounts = Vec::new();
        match (resolv_conf, whose) {
            (Some(text), _) => files.push(("resolv.conf", text)),
            (None, NetworkMode::Host) if Path::new("/etc/resolv.conf").is_file() => {
                mounts.push(("/etc/resolv.conf".into(), "/etc/resolv.conf".into()));
            }
            (None, NetworkMode::Host) => {}
            (None, _) => files.push(("resolv.conf", host_resolv_conf(whose))),
        }
        mounts.extend(files.iter().map(|(name, _)| (dir.join(name), Path::new("/etc").join(name))));
        EtcFiles { dir, files, mounts }
    }

    /// Add a line to `hosts`.
    pub fn add_host(&mut self, address: &str, name: &str) {
        if let Some((_, text)) = self.files.iter_mut().find(|(file, _)| *file == "hosts") {
            text.push_str(&format!("{address} {name}\n"));
        }
    }

    /// Create the directory and write the files.
    pub fn write(&self) -> io::Result<()> {
        fs::create_dir(&self.dir)?;
        self.files.iter().try_for_each(|(name, text)| fs::write(self.dir.join(name), text))
    }
}

/// Returns the host's `resolv.conf`, minus the servers that a container in this network cannot reach.
pub fn host_resolv_conf(whose: NetworkMode) -> String {
    let read = |path: &str| fs::read_to_string(path).unwrap_or_default();
    match whose {
        NetworkMode::Host => read("/etc/resolv.conf"),
        _ => reachable_resolv_conf(&read("/etc/resolv.conf"), &read(RESOLVED_CONF), whose),
    }
}

/// Replaces the servers, search domains and options of a `resolv.conf`. An empty list replaces nothing, and
/// the domain `.` only removes the existing domains.
pub fn override_resolv_conf(text: &str, servers: &[String], search: &[String], options: &[String]) -> String {
    let is_kept = |line: &&str| match line.split_whitespace().next() {
        Some("nameserver") => servers.is_empty(),
        Some("search" | "domain") => search.is_empty(),
        Some("options") => options.is_empty(),
        _ => true,
    };
    let mut lines: Vec<String> = text.lines().filter(is_kept).map(String::from).collect();
    lines.extend(servers.iter().map(|server| format!("nameserver {server}")));
    let domains: Vec<&str> = search.iter().map(String::as_str).filter(|domain| *domain != ".").collect();
    if !domains.is_empty() {
        lines.push(format!("search {}", domains.join(" ")));
    }
    if !options.is_empty() {
        lines.push(format!("options {}", options.join(" ")));
    }
    lines.join("\n") + "\n"
}

/// Builds `/etc/hosts`. On the host network, it includes the host's own entries.
fn hosts(of_host: &str, hostname: &str, whose: NetworkMode) -> String {
    let mut text = match whose {
        NetworkMode::Host => of_host.to_string(),
        _ => "127.0.0.1 localhost\n::1 localhost ip6-localhost ip6-loopback\n".to_string(),
    };
    if !text.is_empty() && !text.ends_with('\n') {
        text.push('\n');
    }
    let entries = text.lines().filter_map(|line| line.split('#').next());
    if !entries.flat_map(|entry| entry.split_whitespace().skip(1)).any(|name| name == hostname) {
        let address = match whose {
            // Debian uses this address for a host without a fixed one.
            NetworkMode::Host => Ipv4Addr::new(127, 0, 1, 1),
            NetworkMode::Private(address) => address,
            NetworkMode::None => Ipv4Addr::LOCALHOST,
        };
        text.push_str(&format!("{address} {hostname}\n"));
    }
    text
}

/// Removes DNS servers on the host's loopback, which a container cannot reach. If none is left, uses those of
/// systemd-resolved.
fn reachable_resolv_conf(of_host: &str, upstream: &str, whose: NetworkMode) -> String {
    let reached = |line: &&str| match line.split_whitespace().collect::<Vec<_>>()[..] {
        // Private networks have only IPv4.
        ["nameserver", server, ..] => server
            .parse::<IpAddr>()
            .is_ok_and(|ip| ip.is_ipv4() && !ip.is_loopback() && whose != NetworkMode::None),
        _ => true,
    };
    let servers =
        |text: &str| text.lines().filter(reached).any(|line| line.trim_start().starts_with("nameserver"));
    let source = if servers(of_host) { of_host } else { upstream };
    source.lines().filter(reached).map(|line| format!("{line}\n")).collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    const OWN: NetworkMode = NetworkMode::Private(Ipv4Addr::new(10, 1, 2, 3));

    #[test]
    fn a_container_knows_its_own_name() {
        let host = "127.0.0.1 localhost\n192.0.2.7 db # not web-0";
        assert_eq!(hosts(host, "web-0", NetworkMode::Host), format!("{host}\n127.0.1.1 web-0\n"));
        assert_eq!(hosts(host, "db", NetworkMode::Host), format!("{host}\n"));
        let own = "127.0.0.1 localhost\n::1 localhost ip6-localhost ip6-loopback\n";
        assert_eq!(hosts(host, "web-0", OWN), format!("{own}10.1.2.3 web-0\n"));
        assert_eq!(hosts(host, "web-0", NetworkMode::None), format!("{own}127.0.0.1 web-0\n"));
    }

    #[test]
    fn only_reachable_dns_servers_are_listed() {
        let resolved = "# stub\nnameserver 127.0.0.53\noptions edns0\nsearch lan\n";
        let upstream = "nameserver fd00::1\nnameserver 192.0.2.53\nsearch lan\n";
        assert_eq!(reachable_resolv_conf(resolved, upstream, OWN), "nameserver 192.0.2.53\nsearch lan\n");
        assert_eq!(reachable_resolv_conf("nameserver 192.0.2.1\n", upstream, OWN), "nameserver 192.0.2.1\n");
        assert_eq!(reachable_resolv_conf("nameserver 192.0.2.1\n", "", NetworkMode::None), "");
    }

    #[test]
    fn the_files_are_there() {
        let dir = tempfile::tempdir().unwrap();
        let etc = EtcFiles::new(dir.path().join("etc"), "web-0", OWN, None);
        etc.write().unwrap();
        let targets: Vec<_> = etc.mounts.iter().map(|(_, to)| to.to_str().unwrap()).collect();
        assert_eq!(targets, ["/etc/hostname", "/etc/hosts", "/etc/resolv.conf"]);
        assert_eq!(fs::read_to_string(&etc.mounts[0].0).unwrap(), "web-0\n");
        let host = EtcFiles::new(dir.path().join("other"), "web-0", NetworkMode::Host, None);
        assert!(host.mounts.iter().all(|(from, to)| to != Path::new("/etc/resolv.conf") || from == to));
    }
}
