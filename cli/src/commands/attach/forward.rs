//! `covey port-forward`.

use std::{
    future::poll_fn,
    io::ErrorKind,
    net::{Ipv4Addr, SocketAddr},
    pin::pin,
    task::Poll,
};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use gossip::client::StreamHalves;
use gossip::parts::{INPUT_WINDOW_BYTES, Part, Parts};
use serde_json::json;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    signal::ctrl_c,
    sync::Semaphore,
};
use wire::{AttachCall, Call, ReadCall, documents::task::Task};

use super::{CHUNK_SIZE, next_part, part_sender};
use crate::{
    args::attach::{PortForward, PortMapping},
    failure::Failure,
    names::TaskName,
    output::joined,
    session::Session,
};

pub(in crate::commands) async fn port_forward(args: PortForward, session: &Session) -> Result<(), Failure> {
    let name = super::running_task(args.target, session).await?;
    let TaskName { job, index } = name.clone();
    // Checks the names of task and ports now, instead of at the first connection.
    let task: Task = session.read(ReadCall::Task { job, index }).await?;
    let mut listeners = Vec::new();
    for mapping in args.ports {
        if mapping.port.parse::<u16>().is_err() && !task.ports.contains_key(&mapping.port) {
            let ports = if task.ports.is_empty() { "none".into() } else { joined(task.ports.keys(), ", ") };
            let message = format!("{name} has no port `{}`; its ports are: {ports}", mapping.port);
            return Err(Failure::Arguments(message));
        }
        // Otherwise the first connection would find out that the user may not.
        session.open_stream(call(&name, &mapping, true)).await?;
        let (listener, address) = listen(mapping.local).await?;
        let document =
            json!({"address": address.to_string(), "task": name.to_string(), "port": mapping.port});
        let text = format!("forwarding {address} to port {} of {name}", mapping.port);
        session.out.print_either(&document, &text)?;
        listeners.push((listener, mapping));
    }
    let mut connections = FuturesUnordered::new();
    // Not in the loop: a new listener would miss a signal that came together with another event.
    let mut interrupted = pin!(ctrl_c());
    loop {
        tokio::select! {
            (stream, mapping) = accept(&listeners) => {
                connections.push(forward_connection(session, &name, mapping, stream));
            }
            Some(()) = connections.next() => {}
            _ = &mut interrupted => return Ok(()),
        }
    }
}

/// Listens on a port of the loopback address; 0 selects a free one.
pub(in crate::commands) async fn listen(port: u16) -> Result<(TcpListener, SocketAddr), Failure> {
    let bound = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await;
    bound.and_then(|listener| listener.local_addr().map(|address| (listener, address))).map_err(|why| {
        let message = match why.kind() {
            ErrorKind::AddrInUse => format!("port {port} is already in use on this machine"),
            ErrorKind::PermissionDenied => format!("only root may listen on port {port}"),
            _ => format!("cannot listen on port {port}: {why}"),
        };
        Failure::new("io", message, Some("0 as the local port selects a free one"))
    })
}

/// Accepts the next connection to any of the listeners.
async fn accept(listeners: &[(TcpListener, PortMapping)]) -> (TcpStream, &PortMapping) {
    poll_fn(|cx| {
        for (listener, mapping) in listeners {
            // A connection that failed before it was accepted is skipped.
            while let Poll::Ready(accepted) = listener.poll_accept(cx) {
                if let Ok((stream, _)) = accepted {
                    return Poll::Ready((stream, mapping));
                }
            }
        }
        Poll::Pending
    })
    .await
}

fn call(task: &TaskName, mapping: &PortMapping, check: bool) -> Call {
    let TaskName { job, index } = task.clone();
    Call::Attach(AttachCall::Forward { job, index, port: mapping.port.clone(), check })
}

async fn forward_connection(session: &Session, task: &TaskName, mapping: &PortMapping, stream: TcpStream) {
    let done = match session.open_stream(call(task, mapping, false)).await {
        Ok((_, ways)) => copy_both_directions(ways, stream).await,
        Err(failure) => Err(failure),
    };
    if let Err(failure) = done {
        // Other connections are not affected.
        say!("{}", failure.explain(&format!("forward a connection to {task}")));
    }
}

async fn copy_both_directions((from, to): StreamHalves, stream: TcpStream) -> Result<(), Failure> {
    let (mut read, mut write) = stream.into_split();
    let (sender, _sending) = part_sender(to);
    let window = Semaphore::new(INPUT_WINDOW_BYTES);
    let up = async {
        let mut buffer = vec![0; CHUNK_SIZE];
        loop {
            match read.read(&mut buffer).await {
                Ok(0) => break,
                Ok(length) => {
                    if let Ok(taken) = window.acquire_many(length as u32).await {
                        taken.forget();
                    }
                    if sender.send(Part::In(buffer[..length].to_vec())).await.is_err() {
                        return std::future::pending().await;
                    }
                }
                // The local client closed its connection.
                Err(_) => return Ok(()),
            }
        }
        let _ = sender.send(Part::InEnd).await;
        std::future::pending().await
    };
    let down = async {
        let mut parts = Parts::new(from);
        loop {
            match next_part(&mut parts).await? {
                Part::Out(bytes) => {
                    let Ok(()) = write.write_all(&bytes).await else { return Ok(()) };
                }
                Part::OutEnd => drop(write.shutdown().await),
                Part::Taken(bytes) => window.add_permits(bytes as usize),
                Part::End(_) => return Ok(()),
                _ => {}
            }
        }
    };
    tokio::select! { done = up => done, done = down => done }
}
