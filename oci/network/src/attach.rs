//! Connects the network namespaces of containers to the node.
//!
//! A link is not removed when its container ends. A server that has written its last response and exited may leave
//! most of it in the kernel, and the closed socket keeps the namespace alive until it has been sent. The kernel then
//! removes the namespace together with its link, which is also much cheaper than removing links one by one.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::Ipv4Addr,
    thread,
    time::{Duration, Instant},
};

use serde::{Deserialize, Serialize};

use crate::{
    Networks, conntrack,
    error::Error,
    forwarding, host_socket,
    links::{
        self, Link,
        namespace::{Namespace, within},
    },
    netlink::Socket,
    nftables::table::loopback_dns,
    settings::gateway,
};

/// The longest time for which a link outlives its run. At 1 Mbit/s it is about enough for the 4 MiB of a full
/// send buffer.
const MAX_LINGER: Duration = Duration::from_secs(30);
/// How long unsent data of a run may delay the next run with the same address.
const MAX_HANDOVER_DELAY: Duration = Duration::from_secs(5);
const HANDOVER_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A container's attachment to the cell's network, as stored in its bundle.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attachment {
    /// The container's address.
    pub address: Ipv4Addr,
    /// The number in the name of the node's link to the container.
    pub link: u16,
}

impl Attachment {
    /// The node's address in the container's block.
    pub fn gateway(&self) -> Ipv4Addr {
        gateway(self.address)
    }
}

impl Namespace {
    /// Lets the container with this address reach the node's DNS responder at 127.0.0.11, as in Docker.
    pub fn serve_loopback_dns(&self, address: Ipv4Addr) -> io::Result<()> {
        within(&self.fd, || loopback_dns::write(address))
    }
}

/// The containers that have a link.
#[derive(Default)]
pub(crate) struct Containers {
    /// By the name of the run.
    attached: BTreeMap<String, Attachment>,
    /// The runs that have ended, and whose links may still exist.
    ended: Vec<Ended>,
    last_link: u16,
}

#[derive(Clone)]
struct Ended {
    attachment: Attachment,
    at: Instant,
}

impl Containers {
    /// Records a run, and gives it a link number that is not in use.
    fn add(&mut self, run: &str, address: Ipv4Addr) -> Attachment {
        for _ in 0..u16::MAX {
            self.last_link = self.last_link.wrapping_add(1);
            let mut all = self.attached.values().chain(self.ended.iter().map(|ended| &ended.attachment));
            if all.all(|other| other.link != self.last_link) {
                break;
            }
        }
        let attachment = Attachment { address, link: self.last_link };
        self.attached.insert(run.to_string(), attachment.clone());
        attachment
    }
}

impl Networks {
    /// Takes over the running containers of an earlier agent, given by the names of their runs, and removes all
    /// other links to containers. Call this before the first [`Networks::attach`].
    pub fn adopt(&self, running: impl IntoIterator<Item = (String, Attachment)>) -> Result<(), Error> {
        let mut containers = self.containers.lock();
        *containers = Containers { attached: running.into_iter().collect(), ..Containers::default() };
        let mut needed: Vec<String> = containers.attached.values().map(|it| self.link_name(it)).collect();
        needed.extend([links::parking::name(self.node), links::parking::peer_name(self.node)]);
        let mut host = host_socket()?;
        for name in links::names(&mut host)? {
            if name.starts_with(&links::prefix(self.node)) && !needed.contains(&name) {
                links::remove(&mut host, &name)?;
            }
        }
        Ok(())
    }

    /// Connects a run's namespace, and routes `address` to it. `group` is the number of its policy group
    /// ([`crate::Client::Group`]).
    ///
    /// # Errors
    /// Fails if the network is not enabled, or if the kernel cannot create the link.
    pub fn attach(
        &self,
        run: &str,
        namespace: &mut Namespace,
        address: Ipv4Addr,
        group: u32,
    ) -> Result<Attachment, Error> {
        let node = self.rules.lock().topology.as_ref().ok_or(Error::NotEnabled)?.address;
        let mut host = host_socket()?;
        self.await_unsent_data(&mut host, address);
        let attachment = self.containers.lock().add(run, address);
        let link = Link { name: self.link_name(&attachment), address, node, group };
        let connected = links::create(&mut host, &link, namespace)
            .and_then(|()| forwarding::configure(&link.name))
            .and_then(|()| links::connect(&mut host, &link, namespace));
        connected.inspect_err(|_| self.detach(run)).map(|()| attachment)
    }

    /// Waits briefly while the last run with this address is still sending. The FIN of a closed socket follows
    /// its data, so such a connection still counts as established.
    fn await_unsent_data(&self, host: &mut Socket, address: Ipv4Addr) {
        let earlier =
            self.containers.lock().ended.iter().rfind(|it| it.attachment.address == address).cloned();
        let Some(Ended { attachment, at }) = earlier else { return };
        let is_sending = |flow: &conntrack::Flow| flow.is_established && *flow.endpoint.ip() == address;
        while at.elapsed() < MAX_HANDOVER_DELAY
            && matches!(links::index(host, &self.link_name(&attachment)), Ok(Some(_)))
            && conntrack::find(is_sending).is_ok_and(|flows| !flows.is_empty())
        {
            thread::sleep(HANDOVER_POLL_INTERVAL);
        }
    }

    /// Gives the routes to all containers this mesh address as their source, and restores missing ones. The kernel
    /// removes a route together with its source address.
    pub(crate) fn reroute_containers(&self, host: &mut Socket, node: Ipv4Addr) -> Result<(), Error> {
        let containers = self.containers.lock();
        containers
            .attached
            .values()
            .try_for_each(|it| links::reroute(host, &self.link_name(it), it.address, node))
    }

    /// Returns the addresses of the attached runs that have no link. This is briefly true of each run that starts or
    /// ends. Otherwise somebody has deleted the link, and only a restart creates a new one.
    pub fn unlinked(&self) -> Result<BTreeSet<Ipv4Addr>, Error> {
        let names = links::names(&mut host_socket()?)?;
        let containers = self.containers.lock();
        let unlinked = containers.attached.values().filter(|it| !names.contains(&self.link_name(it)));
        Ok(unlinked.map(|it| it.address).collect())
    }

    /// Returns the address of an attached run.
    pub fn address(&self, run: &str) -> Option<Ipv4Addr> {
        self.containers.lock().attached.get(run).map(|attachment| attachment.address)
    }

    /// Records that the processes of a run have ended. Does nothing if the run is not attached.
    pub fn detach(&self, run: &str) {
        let mut containers = self.containers.lock();
        if let Some(attachment) = containers.attached.remove(run) {
            containers.ended.push(Ended { attachment, at: Instant::now() });
        }
    }

    /// Removes the links that have outlived their runs for too long. Call this every few seconds.
    pub fn remove_lingering(&self) -> Result<(), Error> {
        let is_over = |ended: &mut Ended| ended.at.elapsed() >= MAX_LINGER;
        let over: Vec<Ended> = self.containers.lock().ended.extract_if(.., is_over).collect();
        if over.is_empty() {
            return Ok(());
        }
        let mut host = host_socket()?;
        over.iter().try_for_each(|ended| links::remove(&mut host, &self.link_name(&ended.attachment)))
    }

    fn link_name(&self, attachment: &Attachment) -> String {
        format!("{}{:04x}", links::prefix(self.node), attachment.link)
    }
}
