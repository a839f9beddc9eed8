//! The port, the certificate and the keys of the HTTP API on the node's address (`covey node agent --http`).

use std::{
    error::Error,
    fs,
    net::{IpAddr, SocketAddr},
    path::Path,
    sync::Arc,
};

use agent_member::{
    dir::{self, DataDir},
    settings::Http,
};
use host::private_files::{self, Flush};
use model::error::Refusal;
use tokio::net::TcpListener;
use web::{Keys, Tls};

type Cause = Box<dyn Error + Send + Sync>;

/// The HTTP API cannot be served as configured.
#[derive(Debug, thiserror::Error)]
#[error("cannot serve HTTPS on {listen}: {why}. Check the options --http, --http-cert and --http-key")]
pub struct HttpsError {
    listen: SocketAddr,
    why: Cause,
}

impl HttpsError {
    /// Whether a file is the cause, and not the port.
    pub fn is_about_files(&self) -> bool {
        self.why.is::<UnusableFiles>()
    }
}

#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct UnusableFiles(String);

/// What the agent needs to issue keys for the HTTP API.
pub struct Site {
    /// The API's address as `HOST:PORT`.
    pub address: String,
    pub(crate) keys: Arc<Keys>,
}

/// The bound HTTPS port and its TLS settings.
pub struct Port {
    pub(crate) listener: TcpListener,
    pub(crate) tls: Tls,
}

/// Opens the HTTPS port, if one is configured. `node` holds the node's name and its address in the cell.
pub fn open(
    config: &Http,
    dir: &DataDir,
    node: &str,
    ip: IpAddr,
) -> Result<Option<(Site, Port)>, HttpsError> {
    let open = |listen| open_at(listen, config, dir, node, ip).map_err(|why| HttpsError { listen, why });
    config.listen.map(open).transpose()
}

fn open_at(
    listen: SocketAddr,
    config: &Http,
    dir: &DataDir,
    node: &str,
    ip: IpAddr,
) -> Result<(Site, Port), Cause> {
    let ip = if listen.ip().is_unspecified() { ip } else { listen.ip() }.to_string();
    let name = config.name.as_ref().unwrap_or(&ip);
    let read = |path: &Path| {
        fs::read(path).map_err(|why| UnusableFiles(format!("cannot read {}: {why}", path.display())))
    };
    let load = |certificate: &Path, key: &Path| {
        Tls::new(&read(certificate)?, &read(key)?, name.clone())
            .map_err(|why| UnusableFiles(format!("{} and {}: {why}", certificate.display(), key.display())))
    };
    let tls = match (&config.certificate, &config.key) {
        (Some(certificate), Some(key)) => load(certificate, key)?,
        (None, None) => {
            let certificate = dir.join("http-cert.pem");
            let key = dir.join("http-key.pem");
            if let Some(Err(why)) = certificate.exists().then(|| load(&certificate, &key)) {
                dir::quarantine::put(dir.path(), &certificate, &why.0)?;
            }
            if !certificate.exists() {
                self_sign(&[name, &ip, node, "localhost", "127.0.0.1"], &certificate, &key)?;
            }
            load(&certificate, &key)?
        }
        _ => return Err("a certificate and its key must be given together".into()),
    };
    let listener = std::net::TcpListener::bind(listen)?;
    listener.set_nonblocking(true)?;
    let host = if name.contains(':') { format!("[{name}]") } else { name.clone() };
    let address = format!("{host}:{}", listener.local_addr()?.port());
    let path = dir.join(dir::HTTP_KEYS);
    let stored =
        dir::quarantine::read_json(dir.path(), &path, "the keys of the HTTP API")?.unwrap_or_default();
    let failed = |why| Refusal::failed(why).with_hint("free some space on the node's disk, and try again");
    let keys = Keys::new(stored, Box::new(move |keys| dir::write_json(&path, keys).map_err(failed)))
        .with_clock(|| host::clock::now().wall_ms);
    Ok((Site { address, keys: Arc::new(keys) }, Port { listener: TcpListener::from_std(listener)?, tls }))
}

fn self_sign(names: &[&str], certificate: &Path, key: &Path) -> Result<(), Cause> {
    let made = rcgen::generate_simple_self_signed(names.iter().map(ToString::to_string).collect::<Vec<_>>())?;
    // Write the certificate last, so that its presence implies that both files are complete.
    for (path, pem) in [(key, made.signing_key.serialize_pem()), (certificate, made.cert.pem())] {
        private_files::replace(path, pem.as_bytes(), Flush::Yes)?;
    }
    Ok(())
}
