//! Waits for the servers of a task's NFS shares, and monitors them while the task runs.
//!
//! Any access to a share can block for as long as its server is away. So only the shim mounts a share, and the agent
//! checks the server over a connection of its own.

use std::{collections::BTreeSet, io, net::SocketAddr, time::Duration};

use agent_core::event::{RunEvent, StartRun};
use model::job::container::{NfsShare, Source};
use oci::bundle::{Bind, BindKind, NfsMount};
use sys::os::Context as _;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpStream, lookup_host},
    time::{sleep, timeout},
};

use super::{prepare::Failure, watch::Watched};

const PING_TIMEOUT: Duration = Duration::from_secs(5);
const PING_INTERVAL: Duration = Duration::from_secs(5);
/// The number of failed pings in a row after which a server counts as away.
const MAX_FAILED_PINGS: u32 = 3;
/// A call of the procedure that does nothing (RFC 5531): the record mark, an id, "call", RPC version 2, the program
/// NFS, its version 4, procedure 0, and empty credentials. A server without version 4 replies too, with an error.
const NULL_CALL: [u32; 11] = [0x8000_0028, 1, 0, 2, 100_003, 4, 0, 0, 0, 0, 0];
/// What follows the record mark of a reply: the call's id, and "reply".
const REPLY_START: [u8; 8] = [0, 0, 0, 1, 0, 0, 0, 1];

impl Watched {
    /// Waits until the server of each share responds, and returns the mounts for the shim.
    pub(super) async fn have_shares(&self, start: &StartRun) -> Result<Vec<Bind>, Failure> {
        let mut binds = Vec::new();
        for volume in &start.spec.container.volumes {
            let Source::Nfs(share) = &volume.source else { continue };
            let server = self.await_server(share).await;
            self.tell(RunEvent::Phase(format!("mounting the NFS share {share}")));
            let mount = NfsMount { server, options: share.options.clone(), read_only: volume.read_only };
            binds.push(Bind {
                source: share.to_string().into(),
                target: volume.path.clone().into(),
                kind: BindKind::Nfs(mount),
            });
        }
        Ok(binds)
    }

    async fn await_server(&self, share: &NfsShare) -> SocketAddr {
        loop {
            match find_server(share).await {
                Ok(server) => return server,
                Err(error) => self.tell(RunEvent::Phase(format!(
                    "waiting for the NFS share {share}, whose server does not respond: {error}"
                ))),
            }
            sleep(PING_INTERVAL).await;
        }
    }

    /// Reports each outage of the servers, until `end` completes.
    pub(super) async fn monitor_shares(&self, servers: &BTreeSet<SocketAddr>, end: impl Future<Output = ()>) {
        tokio::select! {
            () = end => {}
            () = self.report_outages(servers) => {}
        }
    }

    async fn report_outages(&self, servers: &BTreeSet<SocketAddr>) {
        loop {
            let why = next_outage(servers).await;
            self.tell(RunEvent::Stalled(Some(why)));
            while ping_all(servers).await.is_err() {
                sleep(PING_INTERVAL).await;
            }
            self.tell(RunEvent::Stalled(None));
        }
    }
}

/// The servers of the shares among `binds`.
pub(super) fn servers(binds: &[Bind]) -> BTreeSet<SocketAddr> {
    let server = |bind: &Bind| match &bind.kind {
        BindKind::Nfs(mount) => Some(mount.server),
        _ => None,
    };
    binds.iter().filter_map(server).collect()
}

/// Waits until a server stops responding, and returns a message that says so.
pub(super) async fn next_outage(servers: &BTreeSet<SocketAddr>) -> String {
    if servers.is_empty() {
        return std::future::pending().await;
    }
    let mut failures = 0;
    loop {
        sleep(PING_INTERVAL).await;
        match ping_all(servers).await {
            Ok(()) => failures = 0,
            Err(why) if failures + 1 >= MAX_FAILED_PINGS => return why.to_string(),
            Err(_) => failures += 1,
        }
    }
}

/// Returns the first address at which the share's server responds.
async fn find_server(share: &NfsShare) -> io::Result<SocketAddr> {
    let addresses: Vec<SocketAddr> =
        lookup_host(format!("{}:{}", share.server, share.port())).await?.collect();
    let mut last_error = io::Error::other("its name has no address");
    for address in addresses {
        match ping(address).await {
            Ok(()) => return Ok(address),
            Err(error) => last_error = error,
        }
    }
    Err(last_error)
}

async fn ping_all(servers: &BTreeSet<SocketAddr>) -> io::Result<()> {
    for server in servers {
        ping(*server).await.context(format_args!("the NFS server {server} does not respond"))?;
    }
    Ok(())
}

async fn ping(server: SocketAddr) -> io::Result<()> {
    timeout(PING_TIMEOUT, call_null(server)).await?
}

async fn call_null(server: SocketAddr) -> io::Result<()> {
    let call = NULL_CALL.map(u32::to_be_bytes).concat();
    let mut stream = TcpStream::connect(server).await?;
    stream.write_all(&call).await?;
    // The buffer takes the whole reply, because closing a connection with unread data would reset it.
    let mut stream = tokio::io::BufReader::new(stream);
    let mut reply = [0u8; 12];
    stream.read_exact(&mut reply).await?;
    match reply.ends_with(&REPLY_START) {
        true => Ok(()),
        false => Err(io::Error::other("another program listens on its port")),
    }
}
