//! Generates a task's `resolv.conf`, and parses the host's.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV6};

/// The maximum number of name servers, matching the C library.
pub(crate) const MAX_SERVERS: usize = 3;
const DNS_PORT: u16 = 53;

/// Generates the `resolv.conf` of a task.
///
/// - `host` is the content of the host's file, whose search list and options also apply to the task.
/// - `server` is the address at which the task reaches the responder. No other server is listed, because some
///   clients query all servers at once, and another server's NXDOMAIN could arrive first.
/// - `owner`, `cell` and `suffix` form the domain of the owner's jobs.
pub fn resolv_conf(host: &str, server: Ipv4Addr, owner: &str, cell: &str, suffix: &str) -> String {
    let options = settings(host).filter(|(keyword, _)| *keyword == "options");
    let options: String = options.map(|(_, value)| format!("options {value}\n")).collect();
    // The owner's domain comes first, so that the owner's names resolve locally with any value of `ndots`.
    let search = format!("search {owner}.{cell}.{suffix} {}", search_list(host));
    format!("{}\nnameserver {server}\n{options}", search.trim_end())
}

/// Returns the search domains, separated by whitespace. The last `search` or `domain` line wins.
pub(crate) fn search_list(text: &str) -> &str {
    let lists = settings(text).filter(|(keyword, _)| matches!(*keyword, "search" | "domain"));
    lists.last().map_or("", |(_, value)| value)
}

/// Returns the keyword and the value of each line.
fn settings(text: &str) -> impl Iterator<Item = (&str, &str)> {
    text.lines().map(str::trim).map(|line| {
        let (keyword, value) = line.split_once(char::is_whitespace).unwrap_or((line, ""));
        (keyword, value.trim())
    })
}

/// The servers that a host's `resolv.conf` names.
pub(crate) fn servers(text: &str) -> Vec<SocketAddr> {
    let lines = settings(text).filter(|(keyword, _)| *keyword == "nameserver");
    let named = lines.filter_map(|(_, value)| server(value.split_whitespace().next()?));
    let mut servers: Vec<_> = named.take(MAX_SERVERS).collect();
    if servers.is_empty() {
        servers.push((Ipv4Addr::LOCALHOST, DNS_PORT).into());
    }
    servers.retain(|server| !is_responder(server.ip()));
    servers
}

/// The servers to query for a client that has its own.
pub(crate) fn own_servers(addresses: &[Ipv4Addr]) -> Vec<SocketAddr> {
    addresses.iter().take(MAX_SERVERS).map(|address| SocketAddr::from((*address, DNS_PORT))).collect()
}

fn server(text: &str) -> Option<SocketAddr> {
    let Some((address, link)) = text.split_once('%') else {
        return Some((text.parse::<IpAddr>().ok()?, DNS_PORT).into());
    };
    let link = link.parse().ok().or_else(|| nix::net::if_::if_nametoindex(link).ok())?;
    Some(SocketAddrV6::new(address.parse().ok()?, DNS_PORT, 0, link).into())
}

/// Returns whether forwarding to this address would loop. Packet rules redirect port 53 in 127.64.0.0/10 to
/// the responder itself.
fn is_responder(address: IpAddr) -> bool {
    matches!(address.to_canonical(), IpAddr::V4(v4) if matches!(v4.octets(), [127, 64..=127, ..]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_task_asks_the_responder_only() {
        let host = "# by NetworkManager\ndomain old.example\nsearch corp.example lan\nnameserver 192.0.2.1\n\
                    nameserver 192.0.2.2\noptions edns0 timeout:2\n";
        let server = Ipv4Addr::new(127, 77, 0, 3);
        assert_eq!(
            resolv_conf(host, server, "ann", "prod", "covey.internal"),
            "search ann.prod.covey.internal corp.example lan\nnameserver 127.77.0.3\noptions edns0 timeout:2\n"
        );
        assert_eq!(
            resolv_conf("", server, "ann", "prod", "covey.internal"),
            "search ann.prod.covey.internal\nnameserver 127.77.0.3\n"
        );
    }

    #[test]
    fn the_hosts_servers_are_those_of_the_c_library_but_never_the_responder() {
        let named = |text: &str| servers(text).iter().map(ToString::to_string).collect::<Vec<_>>();
        assert_eq!(named("search lan"), ["127.0.0.1:53"]);
        assert_eq!(named("nameserver 127.77.0.1\nnameserver 127.0.0.53"), ["127.0.0.53:53"]);
        assert!(named("nameserver 127.77.0.1").is_empty());
        assert!(named("nameserver ::ffff:127.77.0.1").is_empty());
        let many = "nameserver fd00::1 # home\nnameserver fe80::1%1\nnameserver x\nnameserver\n\
                    nameserver 192.0.2.3\nnameserver 192.0.2.4";
        assert_eq!(named(many), ["[fd00::1]:53", "[fe80::1%1]:53", "192.0.2.3:53"]);
    }
}
