//! An agent that has chosen its address itself follows that of its machine. Otherwise nobody could reach it after a change, or
//! after a start before the network. As the leader it would still reach the voters, so that they would not elect another one.

use std::{
    future::pending,
    net::{IpAddr, SocketAddr, UdpSocket},
    time::Duration,
};

use host::ticks::tick;

use super::open::reachable;
use crate::config::Config;

const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Waits until `own` is of no use and a start would choose another address, and returns that. A new route, as that of a VPN, changes
/// nothing, and a machine that has lost its network keeps its address. `seeds`: the other nodes, as at the start.
pub(super) async fn changed(config: &Config, own: IpAddr, seeds: Vec<SocketAddr>) -> IpAddr {
    if config.advertise.is_some() || !config.listen.ip().is_unspecified() {
        return pending().await;
    }
    loop {
        tick(CHECK_INTERVAL).await;
        if !own.to_canonical().is_loopback() && UdpSocket::bind((own, 0)).is_ok() {
            continue;
        }
        let now = reachable(config.listen, &seeds).ip();
        if now != own && !now.to_canonical().is_loopback() {
            return now;
        }
    }
}
