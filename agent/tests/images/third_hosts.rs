//! Token services, and hosts to which a registry redirects: what they may answer, and who gets the password.

use std::{
    io::{BufRead, BufReader, Read, Write},
    net::TcpListener,
    sync::{Arc, Mutex},
    thread,
};

use api::Secret;
use model::error::{ErrorCode, Refusal};
use rustls::{ServerConfig, ServerConnection, StreamOwned, pki_types::PrivatePkcs8KeyDer};
use serde_json::{Value, json};
use tokio::sync::mpsc;
use wire::images::Login;

use super::node::cell;

/// A status, one header, and a body.
type Answer = (u16, String, String);
const NOT_FOUND: Answer = (404, String::new(), String::new());

struct Host {
    address: String,
    /// The path of each request, and whether it had an `Authorization` header.
    asked: Arc<Mutex<Vec<(String, bool)>>>,
}

trait Io: Read + Write {}
impl<T: Read + Write> Io for T {}

impl Host {
    /// `answer` gets the path and the authorization.
    fn start(
        tls: Option<ServerConfig>,
        answer: impl Fn(&str, Option<&str>) -> Answer + Send + 'static,
    ) -> Host {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let host = Host { address: listener.local_addr().unwrap().to_string(), asked: Arc::default() };
        let asked = host.asked.clone();
        let tls = tls.map(Arc::new);
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let mut stream: Box<dyn Io> = match tls.clone() {
                    Some(tls) => Box::new(StreamOwned::new(ServerConnection::new(tls).unwrap(), stream)),
                    None => Box::new(stream),
                };
                let lines = BufReader::new(&mut stream).lines().map_while(Result::ok);
                let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
                let Some(path) = head.first().and_then(|line| line.split([' ', '?']).nth(1)) else {
                    continue;
                };
                let authorization = head.iter().find_map(|line| line.strip_prefix("authorization: "));
                asked.lock().unwrap().push((path.into(), authorization.is_some()));
                let (status, header, body) = answer(path, authorization);
                let head =
                    format!("HTTP/1.1 {status} X\r\nConnection: close\r\nContent-Length: {}", body.len());
                let _ = stream.write_all(format!("{head}\r\n{header}\r\n{body}").as_bytes());
            }
        });
        host
    }

    fn asked(&self) -> Vec<(String, bool)> {
        self.asked.lock().unwrap().clone()
    }
}

fn redirect(to: &str) -> Answer {
    (307, format!("Location: {to}\r\n"), String::new())
}

fn challenge(text: &str) -> Answer {
    (401, format!("WWW-Authenticate: {text}\r\n"), String::new())
}

/// Logs in to a registry that handles manifest requests with `manifest`, and pulls from it.
async fn pull(manifest: impl Fn(Option<&str>) -> Answer + Send + 'static) -> Refusal {
    let registry = Host::start(None, move |path, authorization| match path {
        "/v2/" => (200, String::new(), String::new()),
        _ => manifest(authorization),
    });
    let nodes = cell(&["h1"]).await;
    let login = Login { user: "ann".into(), password: Secret("secret".into()) };
    nodes[0].images.login(&registry.address, login).await.map_err(|why| why.to_string()).unwrap();
    let name = format!("{}/web:1", registry.address);
    nodes[0].images.pull_image(&name, None, mpsc::channel(1).0).await.map(drop).unwrap_err()
}

/// Pulls from a registry that requires the token `good` from this service, and then reports that it has no
/// such image.
async fn pull_with_token_of(service: String) -> Refusal {
    pull(move |authorization| match authorization {
        Some("Bearer good") => NOT_FOUND,
        _ => challenge(&format!("Bearer realm=\"{service}/token\"")),
    })
    .await
}

#[testing::needs(root)]
#[tokio::test(flavor = "multi_thread")]
async fn a_token_may_have_either_name_or_both_but_not_any_length() {
    let answers: [(Value, &str); 5] = [
        (json!({"token": "good"}), "has no"),
        // Docker Hub responds in this format.
        (json!({"token": "good", "access_token": "good", "expires_in": 300}), "has no"),
        (json!({"token": "", "access_token": "good"}), "has no"),
        (json!({}), "its token cannot be decoded"),
        (json!({"token": "a".repeat(40_000)}), "its token has more than 32 KiB"),
    ];
    for (answer, says) in answers {
        let service = Host::start(None, move |_, _| (200, String::new(), answer.to_string()));
        let refusal = pull_with_token_of(format!("http://{}", service.address)).await;
        assert!(refusal.message.contains(says), "{refusal}");
    }
}

#[testing::needs(root)]
#[tokio::test(flavor = "multi_thread")]
async fn a_host_that_redirects_to_itself_does_not_get_the_authorization() {
    let store = Host::start(None, |path, _| if path == "/first" { redirect("/second") } else { NOT_FOUND });
    let to = format!("http://{}/first", store.address);
    let refusal = pull(move |given| given.map_or_else(|| challenge("Basic"), |_| redirect(&to))).await;
    assert_eq!(refusal.code, ErrorCode::NotFound, "{refusal}");
    // A GET follows the HEAD that has failed.
    assert_eq!(store.asked(), ["/first", "/second", "/first", "/second"].map(|path| (path.into(), false)));
}

#[testing::needs(root)]
#[tokio::test(flavor = "multi_thread")]
async fn only_the_registry_can_name_a_token_service() {
    let service = Host::start(None, |_, _| NOT_FOUND);
    let asks = format!("Bearer realm=\"http://{}/token\"", service.address);
    let store = Host::start(None, move |_, _| challenge(&asks));
    let to = format!("http://{}/blob", store.address);
    assert_eq!(pull(move |_| redirect(&to)).await.code, ErrorCode::Denied);
    // A GET follows the HEAD that has failed.
    assert_eq!((store.asked().len(), service.asked().len()), (2, 0));
}

#[testing::needs(root)]
#[tokio::test(flavor = "multi_thread")]
async fn redirects_end() {
    let refusal = pull(|_| redirect("/again")).await;
    assert!(refusal.message.contains("redirects more than 10 times"), "{refusal}");
}

#[testing::needs(root)]
#[tokio::test(flavor = "multi_thread")]
async fn the_token_service_of_a_registry_without_tls_is_verified() {
    let forged = rcgen::generate_simple_self_signed(["127.0.0.1".to_string()]).unwrap();
    let key = PrivatePkcs8KeyDer::from(forged.signing_key.serialize_der());
    let tls = ServerConfig::builder_with_provider(gossip::tls::provider());
    let tls = tls.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
    let tls = tls.with_single_cert(vec![forged.cert.der().clone()], key.into()).unwrap();
    let service = Host::start(Some(tls), |_, _| NOT_FOUND);
    let refusal = pull_with_token_of(format!("https://{}", service.address)).await;
    assert!(refusal.message.contains("certificate") && service.asked().is_empty(), "{refusal}");
}
