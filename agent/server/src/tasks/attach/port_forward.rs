//! `covey task port-forward`: connects to a port of a task, from within the task's network.

use std::io::ErrorKind;

use api::documents::attach::PortForwarded;
use gossip::parts::Part;
use ledger::access::grants::HOST_NETWORK;
use model::error::{ErrorCode, Refusal};
use oci::{attach::dial::dial, container::LiveRun};
use oci_spec::runtime::LinuxNamespaceType;
use serde_json::json;
use tokio::{net::TcpStream, task::spawn_blocking};

use super::{
    TaskName,
    exec::start_interrupted,
    local_task::LocalTask,
    pipes::{self, Framing, drain, feed},
};
use crate::request::{
    connection::{Answered, Incoming},
    sink::Sink,
};

/// Validates the port and responds as if a connection had been opened. It does not connect, because the
/// program may not be listening yet.
pub(super) async fn check(local: &LocalTask<'_>, port: &str, out: &mut Sink<'_, PortForwarded>) -> Answered {
    let port = resolve_port(local, port).await?;
    let out = out.start(PortForwarded { node: local.node.clone(), port }).await?;
    // This fails only if the client has disconnected.
    let _ = out.part(&Part::End(json!({}))).await;
    Ok(())
}

pub(super) async fn forward(
    local: &LocalTask<'_>,
    port: &str,
    read: Incoming<'_>,
    out: &mut Sink<'_, PortForwarded>,
) -> Answered {
    let task = format!("{}/{}", local.about.job, local.about.index);
    let number = resolve_port(local, port).await?;
    let bundle = local.bundle.clone();
    let dialled = spawn_blocking(move || {
        let live = LiveRun::find(&bundle).ok().flatten().and_then(|live| live.state);
        let init = live.ok_or(ErrorKind::NotFound)?.init;
        let stream = dial(&init, number)?;
        stream.set_nonblocking(true)?;
        stream.set_nodelay(true)?;
        Ok::<_, std::io::Error>(stream)
    });
    let dialled = dialled.await.map_err(|_| start_interrupted())?.and_then(TcpStream::from_std);
    let stream = dialled.map_err(|error| {
        let message = match error.kind() {
            ErrorKind::NotFound => format!("{task} is no longer running"),
            ErrorKind::ConnectionRefused => format!("nothing listens on port {number} of {task}"),
            _ => format!("cannot connect to port {number} of {task}: {error}"),
        };
        let hint = format!("covey show {task} shows its ports, covey logs {task} whether it is up");
        Refusal::new(ErrorCode::Failed, message, Some(&hint))
    })?;
    local.note("port_forward", format!("connects to port {number}"));
    let out = out.start(PortForwarded { node: local.node.clone(), port: number }).await?;

    let (output, queued) = pipes::output_channel();
    let (inlet, input) = pipes::input();
    let (from, to) = stream.into_split();
    let carrying = async {
        let all_out = async {
            drain(from, Part::Out, output.clone()).await;
            // This fails only if the client has disconnected.
            let _ = output.send(Part::OutEnd).await;
        };
        tokio::join!(all_out, feed(input, to, Framing::Bytes, output.clone()));
        // This fails only if the client has disconnected.
        let _ = output.send(Part::End(json!({}))).await;
    };
    tokio::select! {
        // Both futures return `()`.
        _ = async { tokio::join!(carrying, pipes::send_output(queued, out)) } => {}
        () = inlet.read_parts(read, |_| {}) => {}
    }
    Ok(())
}

fn has_own_network(local: &LocalTask<'_>) -> bool {
    let namespaces = local.bundle.spec().ok().and_then(|spec| spec.linux().as_ref()?.namespaces().clone());
    namespaces.iter().flatten().any(|namespace| namespace.typ() == LinuxNamespaceType::Network)
}

/// The port number in the task's network. `port` is a port name or a number.
async fn resolve_port(local: &LocalTask<'_>, port: &str) -> Result<u16, Refusal> {
    let TaskName { job, index } = &local.about;
    let tasks = local.tasks;
    let who = &local.cx.stamp.principal;
    let copy = local.run.copy();
    let known = tasks.node.read(move |core| core.container_ports(copy)).await.unwrap_or_default();
    if let Ok(number @ 1..) = port.parse::<u16>() {
        // In the node's network, other ports belong to the node's own services, or to other tasks.
        if known.values().any(|own| *own == number)
            || tasks.cell.state().has_right(who, HOST_NETWORK)
            || has_own_network(local)
        {
            return Ok(number);
        }
        let message =
            format!("port {number} does not belong to {job}/{index}, which uses the network of its node");
        let by = who.owner();
        let hint = format!("name one of its `ports`, or ask an admin: covey user grant {by} {HOST_NETWORK}");
        return Err(Refusal::denied(message, &hint));
    }
    known.get(port).copied().ok_or_else(|| {
        let names: Vec<&str> = known.keys().map(String::as_str).collect();
        let has = if names.is_empty() { "none with a name".into() } else { names.join(", ") };
        let message = format!("{job}/{index} has no port called `{port}`: it has {has}");
        Refusal {
            code: ErrorCode::NotFound,
            message,
            hint: Some("you can also use a port number".into()),
            cause: None,
        }
    })
}
