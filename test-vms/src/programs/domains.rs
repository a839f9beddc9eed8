//! Lab support for testing domains: Debian's `pebble` as the ACME server, and an image with Debian's Caddy.

use std::fmt::Display;
use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use serde_json::json;

use crate::debian::{PackageSet, with_dependencies};
use crate::error::output_of;
use crate::https::Client;
use crate::image::{ImageBuilder, ImageLayout};
use crate::lab::{self, Lab};
use crate::process::KillOnDrop;
use crate::threads::in_network;
use crate::{Error, Result};

/// The image of `examples/site`.
const CADDY: &str = "caddy:2.11.4-alpine";
/// The file capability `cap_net_bind_service=+ep`, which Caddy has in the official image. It overrides the
/// task's ambient capabilities.
const FILE_CAPABILITY: &str = "0x0100000200040000000000000000000000000000";
/// The host on which the ACME server runs.
pub const ACME_HOST: &str = "h1";
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// The path of Caddy from trixie-backports. Debian 12's Caddy is too old.
///
/// # Errors
/// Fails if the package is not available.
pub fn caddy_program() -> Result<PathBuf> {
    let set = PackageSet::of_suite("caddy-1", &[("caddy", "version")], "trixie-backports", &["caddy"])?;
    Ok(set.root.join("usr/bin/caddy"))
}

/// Builds an image with [`caddy_program`], named like the official image.
///
/// # Errors
/// Fails if the package is not available.
pub fn caddy_image() -> Result<ImageLayout> {
    let root = tempfile::tempdir().map_err(failed)?;
    let copy = r#"cd "$1"; chmod 755 .; install -D "$0" usr/bin/caddy; cp -L --parents $(ldd "$0" | grep -o '/[^ ]*') ."#;
    output_of(Command::new("sh").args(["-ec", copy]).arg(caddy_program()?).arg(root.path()))?;
    let mut setfattr = Command::new("setfattr");
    output_of(
        setfattr
            .args(["-n", "security.capability", "-v", FILE_CAPABILITY])
            .arg(root.path().join("usr/bin/caddy")),
    )?;
    Ok(ImageBuilder::new(CADDY, json!({})).dir(root.path()).finish())
}

/// Loads the Caddy image into the cell and sets it as the proxy image.
///
/// # Errors
/// Fails if the package is not available, or the cell rejects the image.
pub fn load_caddy(lab: &Lab) -> Result<()> {
    let image = caddy_image()?;
    lab.covey(ACME_HOST, &["image", "load", &image.path().display().to_string(), "--name", CADDY])?;
    lab.covey(ACME_HOST, &["cell", "set", &format!("proxy-image={CADDY}")]).map(drop)
}

/// The address of a port on a host.
///
/// # Errors
/// Fails if the lab has no such host.
pub fn address(lab: &Lab, host: &str, port: u16) -> Result<SocketAddr> {
    let addr = lab.state()?.hosts.get(host).map(|host| host.addr);
    Ok((addr.ok_or_else(|| failed(format!("there is no host {host}")))?, port).into())
}

/// A running ACME server; it ends when dropped.
#[derive(Debug)]
pub struct Pebble {
    _process: KillOnDrop,
}

impl Pebble {
    /// Starts the server and configures the cell to use it. `names` maps each domain to the host that it
    /// resolves to. Also returns a client that trusts the issued certificates.
    ///
    /// # Errors
    /// Fails if the package is not available, or the server does not start.
    pub fn start(lab: &Lab, names: &[(&str, &str)]) -> Result<(Self, Client)> {
        let (running, client, [server, authority]) = Self::serve(lab, names)?;
        lab.covey(ACME_HOST, &["cell", "set", &server, &authority])?;
        Ok((running, client))
    }

    /// Starts the server without configuring a cell. Also returns a client and the settings that a cell needs
    /// to use the server.
    ///
    /// # Errors
    /// Fails if the package is not available, or the server does not start.
    pub fn serve(lab: &Lab, names: &[(&str, &str)]) -> Result<(Self, Client, [String; 2])> {
        let set = PackageSet::get("pebble-1", &[], &|| with_dependencies("pebble"))?;
        let dir = lab::directory(lab.name());
        let at = address(lab, ACME_HOST, 14000)?;
        let write = |name: &str, text: &str| {
            let path = dir.join(name);
            fs::write(&path, text).map_err(Error::file("write", &path)).map(|()| path)
        };
        let own = rcgen::generate_simple_self_signed([at.ip().to_string()]).map_err(failed)?;
        let certificate = write("pebble.pem", &own.cert.pem())?;
        let management = SocketAddr::new(at.ip(), 15000);
        let config = json!({"pebble": {
            "listenAddress": at, "managementListenAddress": management, "httpPort": 80, "tlsPort": 443,
            "certificate": certificate, "privateKey": write("pebble.key", &own.signing_key.serialize_pem())?,
        }});
        let hosts = write_names(lab, names)?;
        let mut pebble = lab.exec(ACME_HOST, "unshare")?;
        pebble.args(["--mount", "sh", "-ec", r#"mount --bind "$0" /etc/hosts; exec "$1" -config "$2""#]);
        pebble.args([hosts, set.root.join("usr/bin/pebble"), write("pebble.json", &config.to_string())?]);
        // By default, pebble adds random delays and rejects requests at random.
        pebble.env("PEBBLE_VA_NOSLEEP", "1").env("PEBBLE_WFE_NONCEREJECT", "0");
        let process = pebble.stdin(Stdio::null()).stdout(Stdio::null()).spawn().map_err(failed)?;
        let running = Self { _process: KillOnDrop(process) };
        let client = wait_for_root_certificate(lab, management, &own.cert.pem())?;
        Ok((
            running,
            client,
            [format!("acme=https://{at}/dir"), format!("acme-ca={}", certificate.display())],
        ))
    }

    /// Points the domains to other hosts. The server notices within five seconds.
    ///
    /// # Errors
    /// Fails if the lab has no such host.
    pub fn lead(&self, lab: &Lab, names: &[(&str, &str)]) -> Result<()> {
        write_names(lab, names).map(drop)
    }
}

/// Writes the server's `/etc/hosts`.
fn write_names(lab: &Lab, names: &[(&str, &str)]) -> Result<PathBuf> {
    let line = |(name, host): &(&str, &str)| Ok(format!("{} {name}\n", address(lab, host, 0)?.ip()));
    let path = lab::directory(lab.name()).join("pebble.hosts");
    let text = names.iter().map(line).collect::<Result<String>>()?;
    fs::write(&path, text).map_err(Error::file("write", &path))?;
    Ok(path)
}

/// Waits until the server responds, and returns a client that trusts its root certificate.
fn wait_for_root_certificate(lab: &Lab, at: SocketAddr, own: &str) -> Result<Client> {
    let inside = lab.holder_pid(ACME_HOST)?;
    let client = Client::trusting(own).map_err(failed)?;
    in_network(inside, || {
        let until = Instant::now() + START_TIMEOUT;
        loop {
            match client.get(at, &at.ip().to_string(), "/roots/0") {
                Err(_) if Instant::now() < until => sleep(Duration::from_millis(50)),
                answer => return answer.and_then(|answer| Client::trusting(&answer.body)).map_err(failed),
            }
        }
    })
}

fn failed(why: impl Display) -> Error {
    Error::Missing(format!("cannot prepare the lab for domains: {why}"))
}
