//! A real registry (Debian's docker-registry) on loopback, with TLS of its own certificate authority, and with
//! credentials.

use std::{
    fs,
    path::Path,
    process::{Child, Command, Stdio},
    time::Duration,
};

use agent_images::registry::Settings;
use api::Secret;
use model::error::ErrorCode;
use oci_image::{content::Store, digest::Digest};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use serde_json::Value;
use tempfile::TempDir;
use tokio::{net::TcpStream, sync::mpsc, time::sleep};
use wire::images::Login;

use super::{
    image::load,
    node::{TIMEOUT, cell, cell_with},
};

/// The bcrypt hash of `secret`, cost 5.
const ANN: &str = "ann:$2y$05$HEb.tDpd8mofEwKJS7G13.SeRFpTqBawXsqOwPAeGI5HBRaKP8qWa\n";

struct Registry {
    host: String,
    dir: TempDir,
    process: Child,
    /// Whether the registry requires TLS and credentials.
    is_guarded: bool,
}

impl Drop for Registry {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

impl Registry {
    /// Starts a registry, which requires TLS and credentials if `guarded` is set.
    async fn start(guarded: bool) -> Registry {
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name).to_str().unwrap().to_string();
        // The kernel has just assigned this port, so no other process uses it.
        let port = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
        let mut config = format!(
            "version: 0.1\nlog: {{ level: error }}\nstorage: {{ filesystem: {{ rootdirectory: {} }} }}\nhttp:\n  addr: 127.0.0.1:{port}\n",
            path("content")
        );
        let mut host = format!("127.0.0.1:{port}");
        if guarded {
            // This address is on this machine, but not a loopback address, for which TLS would be disabled.
            host = format!("0.0.0.0:{port}");
            let authority_key = KeyPair::generate().unwrap();
            let key = KeyPair::generate().unwrap();
            let mut params = CertificateParams::default();
            params.distinguished_name.push(DnType::CommonName, "the authority of the test");
            params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
            let authority = params.self_signed(&authority_key).unwrap();
            let issuer = Issuer::new(params, authority_key);
            let own =
                CertificateParams::new(vec!["0.0.0.0".into()]).unwrap().signed_by(&key, &issuer).unwrap();
            fs::write(path("ca.pem"), authority.pem()).unwrap();
            fs::write(path("cert.pem"), own.pem()).unwrap();
            fs::write(path("key.pem"), key.serialize_pem()).unwrap();
            fs::write(path("htpasswd"), ANN).unwrap();
            config += &format!(
                "  tls: {{ certificate: {}, key: {} }}\nauth: {{ htpasswd: {{ realm: test, path: {} }} }}\n",
                path("cert.pem"),
                path("key.pem"),
                path("htpasswd")
            );
        }
        fs::write(path("config.yml"), config).unwrap();
        let process = Command::new("docker-registry")
            .args(["serve", &path("config.yml")])
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .expect("docker-registry is missing: apt-get install docker-registry");
        let up = async {
            while TcpStream::connect(("127.0.0.1", port)).await.is_err() {
                sleep(Duration::from_millis(20)).await;
            }
        };
        tokio::time::timeout(TIMEOUT, up).await.expect("the registry did not start");
        Registry { host, dir, process, is_guarded: guarded }
    }

    /// Pushes an image of a store as `team/web:1`, with the requests of the OCI distribution specification.
    /// Returns its reference.
    fn push(&self, store: &Store, image: &Digest) -> String {
        let scheme = if self.is_guarded { "https" } else { "http" };
        let repository = format!("{scheme}://{}/v2/team/web", self.host);
        let file = |digest: &str| store.root().join("blobs").join(digest.replace(':', "/"));
        let manifest = file(&image.to_string());
        let document: Value = serde_json::from_slice(&fs::read(&manifest).unwrap()).unwrap();
        let layers = document["layers"].as_array().unwrap();
        for blob in layers.iter().chain([&document["config"]]) {
            let digest = blob["digest"].as_str().unwrap();
            let uploads = format!("{repository}/blobs/uploads/");
            let location = self.curl(&["--request", "POST", "--write-out", "%header{location}", &uploads]);
            self.put(&format!("{location}&digest={digest}"), "application/octet-stream", &file(digest));
        }
        self.put(
            &format!("{repository}/manifests/1"),
            "application/vnd.oci.image.manifest.v1+json",
            &manifest,
        );
        format!("{}/team/web:1", self.host)
    }

    fn put(&self, url: &str, media_type: &str, file: &Path) {
        let header = format!("Content-Type: {media_type}");
        self.curl(&["--header", &header, "--upload-file", file.to_str().unwrap(), url]);
    }

    /// Sends one request as the user ann, and returns what curl prints.
    fn curl(&self, args: &[&str]) -> String {
        let mut curl = Command::new("curl");
        curl.args(["--silent", "--show-error", "--fail", "--noproxy", "*"]);
        if self.is_guarded {
            curl.args(["--user", "ann:secret", "--cacert"]).arg(self.dir.path().join("ca.pem"));
        }
        let output = curl.args(args).output().expect("curl is missing: apt-get install curl");
        assert!(output.status.success(), "{args:?}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }
}

#[testing::needs(root, tools)]
#[tokio::test(flavor = "multi_thread")]
async fn an_image_of_a_registry_without_tls() {
    let nodes = cell(&["elsewhere"]).await;
    let image = load(&nodes[0], "web:1", 1, &[2_000_000, 100_000]);
    let registry = Registry::start(false).await;
    let name = registry.push(nodes[0].images.store(), &image);
    let here = cell(&["h1"]).await;
    let (tell, _told) = mpsc::channel(1);
    let pulled = here[0].images.pull_image(&name, None, tell).await.unwrap();
    assert_eq!(pulled.digest, image);
    assert!(here[0].whole(&image));
    // The image is also available by its digest.
    let elsewhere = cell(&["h1"]).await;
    let by_digest = format!("{}/team/web@{image}", registry.host);
    assert_eq!(elsewhere[0].images.resolve(&by_digest).await.unwrap(), image.to_string());
    let unknown = format!("{}/team/web@{}", registry.host, Digest::of(b"unknown"));
    assert_eq!(elsewhere[0].images.resolve(&unknown).await.unwrap_err().code, ErrorCode::NotFound);
}

#[testing::needs(root, tools)]
#[tokio::test(flavor = "multi_thread")]
async fn a_registry_with_tls_and_credentials() {
    let elsewhere = cell(&["elsewhere"]).await;
    let registry = Registry::start(true).await;
    let image = load(&elsewhere[0], "web:1", 1, &[2_000_000, 100_000]);
    let name = registry.push(elsewhere[0].images.store(), &image);
    let strange = elsewhere[0].images.resolve(&name).await.unwrap_err();
    assert!(strange.message.contains("certificate") && strange.code == ErrorCode::NotFound, "{strange}");
    let ca = registry.dir.path().join("ca.pem");
    let settings = Settings { ca: vec![ca], response_timeout: TIMEOUT, ..Settings::named_only() };
    let nodes = cell_with(&["h1", "h2"], settings).await;
    let refused = nodes[0].images.resolve(&name).await.unwrap_err();
    assert_eq!(refused.code, ErrorCode::Denied, "{refused}");
    let login = |password: &str| Login { user: "ann".into(), password: Secret(password.into()) };
    let wrong = nodes[0].images.login(&registry.host, login("wrong")).await.map(|_| ()).unwrap_err();
    assert!(wrong.message.contains("refuses to user ann"), "{wrong}");
    nodes[0].images.login(&registry.host, login("secret")).await.map_err(|e| e.to_string()).unwrap();
    let (tell, _told) = mpsc::channel(1);
    let pulled = nodes[1].images.pull_image(&name, None, tell).await.unwrap();
    assert_eq!((pulled.digest, nodes[1].whole(&image)), (image, true));
}
