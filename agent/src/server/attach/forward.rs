//! `covey port-forward`: connects to a port of a task, from within the task's network.

use gossip::parts::Part;
use oci::{container::LiveRun, dial::dial};
use oci_spec::runtime::LinuxNamespaceType;
use placement::{
    ids::Principal,
    ledger::{Refusal, grants::HOST_NETWORK},
};
use serde_json::json;
use tokio::{net::TcpStream, task::spawn_blocking};
use wire::documents::attach::PortForwarded;

use super::{
    About, Here, Incoming,
    carry::{self, As, drain, feed},
    exec::broke_off,
};
use crate::server::{Out, Services, Stopped};

/// Answers as if the connection was opened. The program may not listen yet.
pub(super) async fn check(
    services: &Services,
    here: &Here,
    who: &Principal,
    port: &str,
    out: &mut Out,
) -> Result<(), Stopped> {
    let port = number(services, here, who, port).await?;
    out.item(json!(PortForwarded { node: here.node.clone(), port })).await?;
    let _ = out.part(&Part::End(json!({}))).await;
    Ok(())
}

pub(super) async fn forward(
    services: &Services,
    here: &Here,
    who: &Principal,
    port: &str,
    read: Incoming<'_>,
    out: &mut Out,
) -> Result<(), Stopped> {
    let About { job, index } = &here.about;
    let number = number(services, here, who, port).await?;
    let bundle = here.bundle.clone();
    let dialled = spawn_blocking(move || {
        let live = LiveRun::find(&bundle).ok().flatten().and_then(|live| live.state);
        let init = live.ok_or(std::io::ErrorKind::NotFound)?.init;
        let stream = dial(&init, number)?;
        stream.set_nonblocking(true)?;
        stream.set_nodelay(true)?;
        Ok::<_, std::io::Error>(stream)
    });
    let dialled = dialled.await.map_err(|_| broke_off())?.and_then(TcpStream::from_std);
    let stream = dialled.map_err(|error| Refusal {
        code: "failed".into(),
        message: match error.kind() {
            std::io::ErrorKind::NotFound => format!("{job}/{index} does not run any more"),
            std::io::ErrorKind::ConnectionRefused => {
                format!("nothing listens on port {number} of {job}/{index}")
            }
            _ => format!("cannot connect to port {number} of {job}/{index}: {error}"),
        },
        hint: Some(format!(
            "covey task {job}/{index} shows its ports, covey logs {job}/{index} whether it is up"
        )),
    })?;
    let by = who.name();
    here.note(services, "port_forward", by, format!("{by} connects to port {number}"));
    out.item(json!(PortForwarded { node: here.node.clone(), port: number })).await?;

    let (say, said) = carry::saying();
    let (inlet, input) = carry::input();
    let (from, to) = stream.into_split();
    let carrying = async {
        let all_out = async {
            drain(from, Part::Out, say.clone()).await;
            let _ = say.send(Part::OutEnd).await;
        };
        tokio::join!(all_out, feed(input, to, As::Bytes, say.clone()));
        let _ = say.send(Part::End(json!({}))).await;
    };
    tokio::select! {
        _ = async { tokio::join!(carrying, carry::speak(said, out)) } => {}
        () = inlet.hear(read, |_| {}) => {}
    }
    Ok(())
}

fn has_own_network(here: &Here) -> bool {
    let namespaces = here.bundle.spec().ok().and_then(|spec| spec.linux().as_ref()?.namespaces().clone());
    namespaces.iter().flatten().any(|namespace| namespace.typ() == LinuxNamespaceType::Network)
}

/// The port number in the task's network. `port` is a port name or a number.
async fn number(services: &Services, here: &Here, who: &Principal, port: &str) -> Result<u16, Refusal> {
    let About { job, index } = &here.about;
    let copy = here.run.copy();
    let known = services.node.read(move |core| core.container_ports(copy)).await.unwrap_or_default();
    if let Ok(number @ 1..) = port.parse::<u16>() {
        // In the node's network, other ports belong to the node's own services, or to other tasks.
        if known.values().any(|own| *own == number)
            || services.cell.state().has_right(who, HOST_NETWORK)
            || has_own_network(here)
        {
            return Ok(number);
        }
        let message =
            format!("port {number} is not one of {job}/{index}, which uses the network of its node");
        let by = who.owner();
        let hint = format!("name one of its `ports`, or ask an admin: covey grant {by} {HOST_NETWORK}");
        return Err(Refusal::new("denied", message, Some(&hint)));
    }
    known.get(port).copied().ok_or_else(|| {
        let names: Vec<&str> = known.keys().map(String::as_str).collect();
        Refusal {
            code: "not_found".into(),
            message: match names.is_empty() {
                true => format!("{job}/{index} has no port called `{port}`: it has none with a name"),
                false => format!("{job}/{index} has no port called `{port}`: it has {}", names.join(", ")),
            },
            hint: Some("a port's number does as well".into()),
        }
    })
}
