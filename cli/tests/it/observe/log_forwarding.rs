//! Forwarding logs to a stub receiver. The scenario `long::log_forwarding` has a real one. Needs root.

use std::{
    fs,
    io::{self, BufRead, BufReader, Read, Write},
    net::{TcpListener, TcpStream},
    sync::mpsc,
    thread,
};

use super::monitoring::until;
use crate::{
    access::done,
    cell::text,
    support::{
        command,
        node::{Node, TIMEOUT},
    },
};

/// Responds to one request. Returns its body if it has the right path and token.
fn receive(stream: TcpStream) -> io::Result<Option<String>> {
    let mut stream = BufReader::new(stream);
    let lines = (&mut stream).lines().map_while(Result::ok);
    let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
    let length = head.iter().find_map(|line| line.strip_prefix("content-length: ")?.parse::<usize>().ok());
    let mut body = vec![0; length.unwrap_or(0)];
    stream.read_exact(&mut body)?;
    let has = |wanted: &str| head.iter().any(|line| line == wanted);
    let is_accepted = has("POST /v1/logs HTTP/1.1") && has("authorization: Bearer s3cret-new");
    let status = if is_accepted { "200 OK" } else { "401 Unauthorized" };
    write!(stream.get_mut(), "HTTP/1.1 {status}\r\ncontent-length: 0\r\nconnection: close\r\n\r\n")?;
    Ok(is_accepted.then(|| String::from_utf8_lossy(&body).into_owned()))
}

fn set_token(node: &Node, token: &str) {
    let path = node.dir.path().join("headers");
    fs::write(&path, format!("Authorization: Bearer {token}\n")).unwrap();
    let mut set = command(node.dir.path(), &["secret", "set", "otlp"]);
    set.stdin(fs::File::open(path).unwrap());
    done(set);
}

#[testing::needs(root, tools)]
#[test]
fn a_receiver_that_rejects_the_token_is_named_and_later_gets_the_log_of_an_ended_task() {
    let node = Node::start("cpu=1,memory=1GiB");
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let (sender, bodies) = mpsc::channel();
    thread::spawn(move || {
        for stream in listener.incoming() {
            if let Ok(Some(body)) = stream.and_then(receive) {
                // The test may be over.
                let _ = sender.send(body);
            }
        }
    });
    let setting = format!("logs={url}");
    let turn_on = ["cell", "set", setting.as_str(), "logs-headers=otlp"];
    assert!(!node.covey(&["cell", "set", "logs=https://ann:s3cret@example.org"]).status.success());
    assert!(!node.covey(&turn_on).status.success(), "the secret does not exist yet");
    set_token(&node, "s3cret-old");
    done(command(node.dir.path(), &turn_on));
    node.run_job(
        "name = 'brief'\nkind = 'batch'\n[task]\nimage = 'hello:1'\ncpu = '500m'\n\
         command = ['/hello', '--exit-after', '1']\n",
    );
    let doctor = until(&node, &["doctor", "--json"], &format!("{url}: it responded with 401"));
    assert!(!doctor.contains("s3cret") && !text(&node.covey(&["cell"])).contains("s3cret"));

    set_token(&node, "s3cret-new");
    while !bodies.recv_timeout(TIMEOUT).unwrap().contains("hello: done after") {}

    let changed = node.json(&["cell", "set", "logs=http://127.0.0.1:9", "--json"]);
    assert_eq!(changed["settings"]["logs"], "http://127.0.0.1:9");
    assert!(changed["settings"]["logs_headers"].is_null(), "another receiver does not inherit the token");
}
