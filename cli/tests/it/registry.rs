//! A password-protected registry with one image.

use std::{
    collections::BTreeMap,
    fs,
    io::{BufRead as _, BufReader, Write as _},
    net::TcpListener,
    path::Path,
    process::Command,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread,
};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use oci_image::digest::Digest;
use serde_json::json;

use crate::{access::done, cell::Node};

const MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";

pub(crate) struct Registry {
    /// The name of its image, which has /busybox.
    pub(crate) image: String,
    /// The digest of its layer. No other image has it.
    pub(crate) layer: String,
    has_sent_layer: Arc<AtomicBool>,
    has_moved: Arc<AtomicBool>,
}

impl Registry {
    /// Starts a registry, and logs the cell of `node` in to it.
    pub(crate) fn start(dir: &Path, node: &Node<'_>, password: &str) -> Registry {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let host = listener.local_addr().unwrap().to_string();
        fs::write(dir.join("host"), &host).unwrap();
        let tar = Command::new("tar")
            .args(["-ch", "-C"])
            .arg(dir)
            .args(["host", "-C", "/bin", "busybox"])
            .output()
            .unwrap()
            .stdout;
        let digest = |bytes: &[u8]| Digest::of(bytes).to_string();
        let layer = digest(&tar);
        let arch = if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" };
        let config =
            json!({"architecture": arch, "os": "linux", "rootfs": {"type": "layers", "diff_ids": [layer]}})
                .to_string();
        let manifest = json!({
            "schemaVersion": 2, "mediaType": MANIFEST,
            "config": {"mediaType": "application/vnd.oci.image.config.v1+json", "digest": digest(config.as_bytes()), "size": config.len()},
            "layers": [{"mediaType": "application/vnd.oci.image.layer.v1.tar", "digest": layer, "size": tar.len()}],
        });
        let [manifest, newer] = [format!("{manifest}"), format!("{manifest:#}")].map(String::into_bytes);
        let has_moved = Arc::new(AtomicBool::new(false));
        let newer_digest = digest(&newer);
        let mut content = BTreeMap::from([("1".to_owned(), manifest.clone()), (String::new(), Vec::new())]);
        content.extend([manifest, newer, config.into_bytes(), tar].map(|bytes| (digest(&bytes), bytes)));
        let login = STANDARD.encode(format!("ci:{password}"));
        let has_sent_layer = Arc::new(AtomicBool::new(false));
        let sent = has_sent_layer.clone();
        let moved = has_moved.clone();
        let the_layer = layer.clone();
        thread::spawn(move || {
            for mut stream in listener.incoming().flatten() {
                let lines = BufReader::new(&stream).lines().map_while(Result::ok);
                let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
                let name = head
                    .first()
                    .and_then(|line| line.split(' ').nth(1)?.rsplit('/').next())
                    .unwrap_or_default();
                let name = if name == "1" && moved.load(Ordering::Relaxed) { &newer_digest } else { name };
                let (status, body) = match content.get(name) {
                    _ if !head.iter().any(|line| line.ends_with(&login)) => ("401 Unauthorized", &[][..]),
                    Some(body) => ("200 OK", &body[..]),
                    None => ("404 Not Found", &[][..]),
                };
                sent.fetch_or(name == the_layer && !body.is_empty(), Ordering::Relaxed);
                let headers = format!(
                    "WWW-Authenticate: Basic realm=\"test\"\r\nContent-Type: {MANIFEST}\r\nConnection: close"
                );
                let head =
                    format!("HTTP/1.1 {status}\r\n{headers}\r\nContent-Length: {}\r\n\r\n", body.len());
                let _ = stream.write_all(&[head.as_bytes(), body].concat());
            }
        });
        fs::write(dir.join("value"), password).unwrap();
        let mut login = node.command(&["image", "login", &host, "--user", "ci", "--password-stdin"]);
        login.stdin(fs::File::open(dir.join("value")).unwrap());
        done(login);
        Registry { image: format!("{host}/app:1"), layer, has_sent_layer, has_moved }
    }

    /// Points the tag at another digest.
    pub(crate) fn move_tag(&self) {
        self.has_moved.store(true, Ordering::Relaxed);
    }

    pub(crate) fn has_sent_layer(&self) -> bool {
        self.has_sent_layer.load(Ordering::Relaxed)
    }
}
