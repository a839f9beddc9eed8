//! `covey port-forward`.

use std::{future::poll_fn, net::Ipv4Addr, pin::pin, task::Poll};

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

use super::{CHUNK_SIZE, connection_lost, part_sender};
use crate::{
    args::attach::{PortForward, PortMapping},
    commands::task,
    failure::Failure,
    names::TaskName,
    output::{Output, printable},
    session::Session,
};

pub(in crate::commands) async fn port_forward(
    args: PortForward,
    session: &Session,
    out: &mut Output,
) -> Result<(), Failure> {
    let name = task::running(args.target, session).await?;
    let TaskName { job, index } = name.clone();
    // Checks the names of task and ports now, instead of at the first connection.
    let task: Task = session.read(ReadCall::Task { job, index }).await?;
    let mut listeners = Vec::new();
    for mapping in args.ports {
        if mapping.port.parse::<u16>().is_err() && !task.ports.contains_key(&mapping.port) {
            let names: Vec<_> = task.ports.keys().map(|name| printable(name)).collect();
            return Err(Failure::Arguments(format!(
                "{} has no port `{}`; its ports are: {}",
                name,
                mapping.port,
                if names.is_empty() { "none".to_owned() } else { names.join(", ") }
            )));
        }
        // Otherwise the first connection would find out that the user may not.
        session.open_stream(call(&name, &mapping, true)).await?;
        let listen = TcpListener::bind((Ipv4Addr::LOCALHOST, mapping.local)).await;
        let listener = listen.map_err(|source| Failure::Listen { port: mapping.local, source })?;
        let address =
            listener.local_addr().map_err(|source| Failure::Listen { port: mapping.local, source })?;
        let document =
            json!({"address": address.to_string(), "task": name.to_string(), "port": mapping.port});
        out.print_either(&document, &format!("forwarding {address} to port {} of {name}", mapping.port))?;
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
            match parts.next().await {
                Ok(Some(Part::Out(bytes))) => {
                    if write.write_all(&bytes).await.is_err() {
                        return Ok(());
                    }
                }
                Ok(Some(Part::OutEnd)) => drop(write.shutdown().await),
                Ok(Some(Part::Taken(bytes))) => window.add_permits(bytes as usize),
                Ok(Some(Part::End(_))) => return Ok(()),
                Ok(Some(Part::Failed(refusal))) => return Err(refusal.into()),
                Ok(Some(_)) => {}
                Ok(None) => return Err(connection_lost("it closed the connection")),
                Err(error) => return Err(connection_lost(&error.to_string())),
            }
        }
    };
    tokio::select! { done = up => done, done = down => done }
}
