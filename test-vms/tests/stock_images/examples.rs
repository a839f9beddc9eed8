//! The web application and the Compose file of `examples/`, with images of real servers.

use std::{
    io::{Read as _, Write as _},
    net::{SocketAddr, TcpListener, TcpStream},
    path::Path,
    time::{Duration, Instant},
};

use test_vms::{
    image::ImageLayout,
    jobs::local_address,
    node::Node,
    programs::servers::{postgres_image, redis_image},
};

use crate::stock_images::servers::python_image;

/// An application that logs in to the database and increments a counter in the cache on each request.
const APP: &str = r#"
import http.server, os, socket, struct
def ask(host, port, data):
    with socket.create_connection((host, port), 5) as s:
        s.sendall(data)
        return s.recv(100)
class H(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        body = b''
        if self.path != '/healthz':
            login = b'user\0postgres\0database\0postgres\0\0'
            body += b'database: ' + ask('db', 5432, struct.pack('!ii', len(login) + 8, 196608) + login)[:1]
            body += b' cache: ' + ask('cache', 6379, b'INCR hits\r\n')
        self.send_response(200); self.end_headers(); self.wfile.write(body)
http.server.HTTPServer(('', 8000), H).serve_forever()
"#;

#[testing::needs(root, tools)]
#[ignore = "slow: run by make long"]
#[test]
fn the_web_application_runs() {
    let node = Node::start().unwrap();
    let covey = |args: &[&str]| {
        let output = node.covey(args).output().unwrap();
        assert!(output.status.success(), "covey {args:?}: {}", String::from_utf8_lossy(&output.stderr));
    };
    for image in [postgres_image(), redis_image(), python_image("app:1", APP)] {
        covey(&["image", "load", &image.path().display().to_string(), "--name", &image.name]);
    }
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("../examples/web-app/app.star");
    covey(&["run", &file.display().to_string(), "--set", "count=1", "--wait", "--timeout", "2m"]);
    let address = local_address(&node.json(&["task", "web/0"]).unwrap()).unwrap();
    let mut stream = TcpStream::connect(address).unwrap();
    stream.write_all(b"GET / HTTP/1.0\r\n\r\n").unwrap();
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer).unwrap();
    let answer = String::from_utf8_lossy(&answer);
    // `R`: the server asks for authentication, or says that none is needed.
    assert!(answer.contains("database: R cache: :1"), "{answer}");
}

/// Runs the Compose file of an example, with its port published on the loopback interface. Returns the
/// published address.
fn run_stack(node: &Node, example: &str, images: &[ImageLayout]) -> SocketAddr {
    for image in images {
        node.json(&["image", "load", &image.path().display().to_string(), "--name", &image.name]).unwrap();
    }
    let free = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let file = format!("{}/../examples/{example}/compose.yaml", env!("CARGO_MANIFEST_DIR"));
    let mut run = node.covey(&["run", &file, "--set", "task.cpu=200m", "--wait", "--timeout", "2m"]);
    let output = run.env("LISTEN", free.to_string()).env("DB_PASSWORD", "s3cret").output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    free
}

/// Retries a request until the response contains `wanted`.
fn wait_for(at: SocketAddr, path: &str, wanted: &str) {
    let until = Instant::now() + Duration::from_secs(60);
    loop {
        let mut answer = String::new();
        let asked = TcpStream::connect(at).and_then(|mut stream| {
            stream.write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes())?;
            stream.read_to_string(&mut answer)
        });
        if answer.contains(wanted) {
            return;
        }
        assert!(Instant::now() < until, "{asked:?}: {answer}");
        std::thread::sleep(Duration::from_millis(100));
    }
}

#[testing::needs(root, tools)]
#[test]
#[ignore = "slow: run by make long"]
fn the_compose_file_runs() {
    let node = Node::start().unwrap();
    let at = run_stack(&node, "compose", &[postgres_image(), redis_image(), python_image("app:1", APP)]);
    wait_for(at, "/", "database: R cache: :");
    let secret =
        node.covey(&["exec", "shop-db/0", "--", "cat", "/run/secrets/db_password"]).output().unwrap();
    assert_eq!(secret.stdout, b"s3cret");
}
