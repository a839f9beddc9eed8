//! The settings of a route work in a real Caddy, and bad routes are refused with their lines.

use std::{
    io::{self, BufReader},
    net::{SocketAddr, TcpStream},
    time::Duration,
};

use test_vms::{
    https::{Response, request},
    programs::domains::{address, load_caddy},
    steady_load::enter_network,
};

use crate::scenarios::fixture::Cell;

const NAME: &str = "example.org";
/// bob's password is `builder`.
const USERS: &str = "ann:{env.HOME}\nbob:$2y$05$EGMjQJmwCN3WwkDapEGyWOS9ch5VQ2HmqvFiLXKPasJFR8wcC73B2\n";
const ANN: &str = "Authorization: Basic YW5uOntlbnYuSE9NRX0=\r\n";
const BOB: &str = "Authorization: Basic Ym9iOmJ1aWxkZXI=\r\n";
/// `bob:x`.
const BOB_WITH_X: &str = "Authorization: Basic Ym9iOng=\r\n";

/// Responds with the path and the query that it has received.
const TASK: &str = r#"[task]
image = "caddy:2.11.4-alpine"
command = ["caddy", "respond", "--listen", ":8080", "--body", "{http.request.uri}"]
grace = "1s"
ports = ["http=8080"]
"#;

/// Writes a job file whose routes begin on line 3.
fn job(cell: &Cell, name: &str, routes: &[&str]) -> String {
    let lines: Vec<String> = routes.iter().map(|keys| format!("{{ {keys}, tls = 'off' }},\n")).collect();
    cell.file(&format!("{name}.toml"), &format!("name = '{name}'\ndomain = [\n{}]\n{TASK}", lines.concat()))
}

fn set_secret(cell: &Cell, name: &str, value: &str) {
    cell.run_script("h1", &format!("covey secret set {name} < {}", cell.file("value", value)));
}

/// A cell with one public node.
struct Site {
    cell: Cell,
    proxy: SocketAddr,
}

impl Site {
    fn start(story: &str) -> Site {
        let cell = Cell::with_namespaces(story, 1);
        load_caddy(&cell).unwrap();
        cell.covey("h1", &["label", "h1", "public=true"]).unwrap();
        enter_network(cell.agent_pid("h1").unwrap().unwrap()).unwrap();
        set_secret(&cell, "staff", USERS);
        let proxy = address(&cell, "h1", 80).unwrap();
        Site { cell, proxy }
    }

    fn send(&self, what: &str, host: &str, headers: &str) -> io::Result<Response> {
        let stream = TcpStream::connect(self.proxy)?;
        stream.set_read_timeout(Some(Duration::from_secs(30)))?;
        request(&mut BufReader::new(stream), what, host, headers)
    }

    /// Returns the first response. A reload of the proxy can close a new connection.
    fn response(&self, what: &str, host: &str, headers: &str) -> Response {
        self.cell.wait(what, || self.send(what, host, headers).map_err(|error| error.to_string()))
    }

    fn get(&self, path: &str, headers: &str) -> Response {
        self.response(&format!("GET {path}"), NAME, headers)
    }

    fn wait_for(&self, path: &str, headers: &str, status: u16) -> Response {
        self.cell.wait(&format!("{path} has the status {status}"), || {
            match self.send(&format!("GET {path}"), NAME, headers) {
                Ok(response) if response.status == status => Ok(response),
                other => Err(format!("{other:?}")),
            }
        })
    }
}

#[testing::needs(root, tools)]
#[test]
#[ignore = "slow: run by make long"]
fn routes_redirect_strip_and_limit_requests_and_bad_routes_leave_them_untouched() {
    let site = Site::start("routes");
    let cell = &site.cell;
    let routes = [
        "name = 'example.org', max_body = '1KiB'",
        "name = 'www.example.org', redirect = 'example.org'",
        "name = 'example.org/old', redirect = 'https://new.example.org'",
        "name = 'example.org/api', strip_prefix = true",
    ];
    cell.submit("h1", &job(cell, "web", &routes));
    site.wait_for("/", "", 200);

    set_secret(cell, "broken", "hunter2");
    for (route, why) in [
        ("name = 'new.example.org', redirect = 'www.example.org/old'", "leads into a loop"),
        ("name = 'example.org/API/'", "is already routed to the job root/web"),
        ("name = 'good.org'", "repeats `good.org`"),
        ("name = 'bad.org', allow = ['10.0.0/8']", "must be a network"),
        ("name = 'bad.org', basic_auth = 'absent'", "it does not exist"),
        ("name = 'bad.org', basic_auth = 'broken'", "line 1 is not of the form"),
    ] {
        let bad = job(cell, "bad", &["name = 'good.org'", route]);
        for command in ["run --dry-run", "run"] {
            let output =
                cell.exec("h1", "covey").unwrap().args(command.split(' ')).arg(&bad).output().unwrap();
            let error =
                String::from_utf8_lossy(&output.stderr).split_whitespace().collect::<Vec<_>>().join(" ");
            assert!(
                !output.status.success() && error.contains("bad.toml:4") && error.contains(why),
                "{error}"
            );
            assert!(!error.contains("hunter2"), "{error}");
        }
    }

    for (host, path, location) in [
        ("www.example.org", "/a?b", "http://example.org/a?b"),
        (NAME, "/old/a?b", "https://new.example.org/a?b"),
        (NAME, "/old%2f@evil.org", "https://new.example.org/%2f@evil.org"),
    ] {
        let moved = site.response(&format!("GET {path}"), host, "");
        assert!(moved.status == 308 && moved.head.contains(&format!("location: {location}\r")), "{moved:?}");
    }
    for (path, received) in [("/api", "/"), ("/API/a%2fb?c", "/a%2fb?c"), ("/apiary", "/apiary")] {
        assert_eq!(site.wait_for(path, "", 200).body, received);
    }
    assert_eq!(site.response("POST /", NAME, "Content-Length: 1025\r\nExpect: 100-continue\r\n").status, 413);
}

#[testing::needs(root, tools)]
#[test]
#[ignore = "slow: run by make long"]
fn neither_a_path_trick_nor_a_stopped_job_opens_a_protected_path() {
    let site = Site::start("guards");
    let cell = &site.cell;
    let near = format!("name = 'example.org/near', allow = ['{}']", site.proxy.ip());
    let protected = [
        "name = 'example.org/admin', basic_auth = 'staff'",
        "name = 'example.org/far', allow = ['203.0.113.0/24']",
        near.as_str(),
    ];
    cell.submit("h1", &job(cell, "admin", &protected));
    cell.submit("h1", &job(cell, "web", &["name = 'example.org'"]));
    for (path, headers) in [("/", ""), ("/near", ""), ("/admin", ANN), ("/admin", BOB)] {
        site.wait_for(path, headers, 200);
    }
    for headers in ["", BOB_WITH_X, [BOB_WITH_X, ANN].concat().as_str()] {
        let denied = site.get("/admin", headers);
        assert!(denied.status == 401 && denied.head.contains("www-authenticate: basic"), "{denied:?}");
    }
    assert_eq!(site.get("/far", "X-Forwarded-For: 203.0.113.1\r\n").status, 403);
    for (name, status) in [("admin", 401), ("far", 403)] {
        for trick in ["/@", "/@//x", "/@%2fx"] {
            assert_eq!(site.get(&trick.replace('@', &name.to_uppercase()), "").status, status, "{trick}");
        }
        for trick in ["//@", "/%2f@", "/x/../@", "/@/../x", "/@/%2e%2e/x", "/@;x", "/@%5cx", "/@%252fx"] {
            assert_eq!(site.get(&trick.replace('@', name), "").status, 400, "{trick}");
        }
    }

    assert!(cell.refused("h1", &["secret", "rm", "staff"]).contains("needs the secret"));
    assert!(cell.run_script("h1", "! echo bob | covey secret set staff 2>&1").contains("basic_auth"));
    set_secret(cell, "staff", "bob:x");
    site.wait_for("/admin", BOB_WITH_X, 200);
    assert_eq!(site.get("/admin", BOB).status, 401);

    cell.covey("h1", &["stop", "admin"]).unwrap();
    site.wait_for("/admin", "", 503);
    assert_eq!(site.get("/far", "").status, 503);
    site.wait_for("/", "", 200);
}
