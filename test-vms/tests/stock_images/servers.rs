//! Images of servers.

use serde_json::json;
use test_vms::programs::servers::{postgres_image, redis_image, write};

use crate::stock_images::{
    image::{ImageBuilder, ImageLayout},
    packages::{add_user, base, layer, owned_dir},
    running_image::RunningImage,
};

const GET: &[u8] = b"GET / HTTP/1.0\r\n\r\n";

/// Port 80 without any option, workers with another user, and SIGQUIT as stop signal.
#[testing::needs(root, tools)]
#[test]
fn nginx() {
    let app = layer("nginx-light", |root| {
        write(root, "var/www/html/index.html", "<p>from nginx</p>\n");
        write(
            root,
            "etc/nginx/sites-enabled/default",
            "server { listen 80; root /var/www/html; access_log /dev/stdout; }\n",
        );
        owned_dir(root, "/var/lib/nginx", 33);
        owned_dir(root, "/var/log/nginx", 33);
    });
    let config = json!({"Cmd": ["nginx", "-g", "daemon off; error_log /dev/stderr info;"], "StopSignal": "SIGQUIT",
        "Env": ["PATH=/usr/sbin:/usr/bin:/sbin:/bin"], "ExposedPorts": {"80/tcp": {}}});
    let image = ImageBuilder::new("nginx:1", config).dir(&base()).dir(&app).finish();
    let nginx = RunningImage::run(&image, "nginx", "ports = [\"http\"]");
    nginx.wait_response("http", GET, "from nginx");
    nginx.wait_log("\"GET / HTTP/1.0\" 200");
    let ended = nginx.stop();
    assert!(ended.contains("code 0"), "{ended}");
}

#[testing::needs(root, tools)]
#[test]
#[ignore = "slow: run by make long"]
fn redis() {
    let image = redis_image();
    let redis = RunningImage::run(&image, "redis", "ports = [\"redis=6379\"]\nhealth = { tcp = \"redis\" }");
    redis.wait_response("redis", b"SET key kept\r\n", "+OK");
    redis.wait_response("redis", b"GET key\r\n", "kept");
    redis.wait_response("redis", b"SAVE\r\n", "+OK");
    assert!(redis.exec(&["stat", "-c", "%U", "dump.rdb"]).starts_with("redis"));
    let ended = redis.stop();
    assert!(ended.contains("code 0"), "{ended}");
}

#[testing::needs(root, tools)]
#[test]
#[ignore = "slow: run by make long"]
fn postgres() {
    let image = postgres_image();
    let ready = "ready = { command = [\"pg_isready\", \"-q\"] }";
    let task = format!("memory = \"256MiB\"\nports = [\"sql=5432\"]\n{ready}");
    let postgres = RunningImage::run(&image, "postgres", &task);
    let sql = "create table t(x int); insert into t values (41), (1); select sum(x) from t";
    assert!(postgres.exec(&["psql", "-U", "postgres", "-tA", "-c", sql]).contains("42"));
    let ended = postgres.stop();
    assert!(ended.contains("code 0"), "{ended}");
}

/// Runs a program in Python.
pub(crate) fn python_image(name: &str, program: &str) -> ImageLayout {
    let python = layer("python3", |_| {});
    let app = tempfile::tempdir().unwrap();
    write(app.path(), "srv/app.py", program);
    let config = json!({"Cmd": ["python3", "app.py"], "WorkingDir": "/srv", "Env": ["GREETING=hello", "PYTHONUNBUFFERED=1"]});
    ImageBuilder::new(name, config).dir(&base()).dir(&python).dir(app.path()).finish()
}

#[testing::needs(root, tools)]
#[ignore = "slow: run by make long"]
#[test]
fn python() {
    let server = "import http.server, os\nclass H(http.server.BaseHTTPRequestHandler):\n  def do_GET(self):\n    \
                  self.send_response(200); self.end_headers(); self.wfile.write(os.environ['GREETING'].encode())\n\
                  http.server.HTTPServer(('', int(os.environ['PORT_http'])), H).serve_forever()\n";
    let image = python_image("python:3", server);
    // The program reads its port from the environment.
    let task = "ports = [\"http\"]\nenv = { GREETING = \"from python\" }\nhealth = { http = \"/\", port = \"http\" }";
    let python = RunningImage::run(&image, "python", task);
    python.wait_response("http", GET, "from python");
    python.wait_log("GET / HTTP/1.0");
}

#[testing::needs(root, tools)]
#[ignore = "slow: run by make long"]
#[test]
fn node() {
    let app = layer("nodejs", |_| {});
    let with = tempfile::tempdir().unwrap();
    write(
        with.path(),
        "app/server.js",
        "const s = require('http').createServer((q, a) => a.end('from node ' + process.version));\n\
         s.listen(3000); process.on('SIGTERM', () => s.close(() => { console.log('bye'); process.exit(0); }));\n",
    );
    let config =
        json!({"Entrypoint": ["node"], "Cmd": ["server.js"], "WorkingDir": "/app", "User": "65534:65534"});
    let image = ImageBuilder::new("node:1", config).dir(&base()).dir(&app).dir(with.path()).finish();
    let node = RunningImage::run(&image, "node", "ports = [\"http=3000\"]\nready = { tcp = \"http\" }");
    node.wait_response("http", GET, "from node v");
    let ended = node.stop();
    assert!(ended.contains("code 0"), "{ended}");
}

#[testing::needs(root, tools)]
#[ignore = "slow: run by make long"]
#[test]
fn haproxy() {
    let app = layer("haproxy", |root| {
        add_user(root, "haproxy", 100, "/var/lib/haproxy");
        write(
            root,
            "usr/local/etc/haproxy/haproxy.cfg",
            "defaults\n mode http\n timeout client 5s\n timeout server 5s\n timeout connect 5s\nfrontend f\n bind :8080\n \
             http-request return status 200 content-type text/plain string from-haproxy\n",
        );
    });
    let config = json!({"Cmd": ["haproxy", "-W", "-db", "-f", "/usr/local/etc/haproxy/haproxy.cfg"], "User": "haproxy",
        "StopSignal": "SIGUSR1"});
    let image = ImageBuilder::new("haproxy:2", config).dir(&base()).dir(&app).finish();
    let task = "ports = [\"http=8080\"]\nhealth = { http = \"/\", port = \"http\" }";
    let haproxy = RunningImage::run(&image, "haproxy", task);
    haproxy.wait_response("http", GET, "from-haproxy");
    let ended = haproxy.stop();
    assert!(ended.contains("after a stop request"), "{ended}");
}

#[testing::needs(root, tools)]
#[ignore = "slow: run by make long"]
#[test]
fn memcached() {
    let app = layer("memcached", |root| add_user(root, "memcache", 11211, "/"));
    let config = json!({"Cmd": ["memcached", "-m", "16"], "User": "memcache"});
    let image = ImageBuilder::new("memcached:1", config).dir(&base()).dir(&app).finish();
    let task = "ports = [\"mc=11211\"]\nready = { tcp = \"mc\" }";
    let memcached = RunningImage::run(&image, "memcached", task);
    memcached.wait_response("mc", b"set k 0 0 4\r\nkept\r\n", "STORED");
    memcached.wait_response("mc", b"get k\r\n", "kept");
}
