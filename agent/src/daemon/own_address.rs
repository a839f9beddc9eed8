//! Detects changes of the machine's address if the agent chose its address automatically.
//!
//! Without this, the agent would be unreachable after an address change, or after starting before the network
//! is up. If it were the leader, it could still reach the voters, so they would not elect another one.

use std::{
    future::pending,
    net::{IpAddr, SocketAddr, UdpSocket},
    time::Duration,
};

use host::ticks::tick;

use super::open::reachable;
use crate::config::Config;

const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Waits until `own` is unusable and a restart would choose another address, then returns that address.
/// `seeds` are the other nodes' addresses from startup.
///
/// A new route, such as a VPN's, changes nothing, and a machine that has lost its network keeps its address.
pub(super) async fn changed(config: &Config, own: IpAddr, seeds: Vec<SocketAddr>) -> IpAddr {
    if config.advertise.is_some() || !config.listen.ip().is_unspecified() {
        return pending().await;
    }
    loop {
        tick(CHECK_INTERVAL).await;
        let is_usable = !own.to_canonical().is_loopback() && UdpSocket::bind((own, 0)).is_ok();
        if is_usable && own.is_ipv4() {
            continue;
        }
        let now = reachable(config.listen, &seeds).ip();
        // A booting machine may get its IPv6 address before its IPv4 address, which is the preferred one.
        if is_usable && now.is_ipv6() {
            continue;
        }
        if now != own && !now.to_canonical().is_loopback() {
            return now;
        }
    }
}
