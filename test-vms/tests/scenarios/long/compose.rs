//! Runs the files of `test-vms/data/compose`. PostgreSQL, MariaDB, Redis and Prometheus are Debian's; the other images are stand-ins
//! that listen on the same ports.

use std::path::Path;

use serde_json::{Map, Value, json};
use test_vms::{
    Error, Result,
    image::{ImageBuilder, ImageLayout},
    jobs::items,
    lab,
    programs::{
        packages::{base, layer},
        servers::{mariadb_image, postgres_image, prometheus_image, redis_image, write, write_script},
    },
    scratch,
};

use crate::scenarios::fixture::Cell;

/// The name of a file; a published port, or 0; and which service connects to which name and port.
type Case = (&'static str, u16, &'static [(&'static str, &'static str)]);

const CASES: [Case; 12] = [
    ("elasticsearch-logstash-kibana", 5601, &[("kibana", "elasticsearch/9200"), ("logstash", "es/9300")]),
    ("gitea-postgres", 3000, &[("gitea", "db/5432")]),
    ("minecraft", 25565, &[]),
    ("nextcloud-postgres", 80, &[("nc", "db/5432")]),
    ("nextcloud-redis-mariadb", 80, &[("nc", "db/3306"), ("nc", "redis/6379")]),
    ("pihole-cloudflared-DoH", 8080, &[]),
    ("plex", 0, &[("plex", "127.0.0.1/32400")]),
    ("portainer", 9000, &[]),
    ("postgresql-pgadmin", 5050, &[("pgadmin", "postgres/5432")]),
    ("prometheus-grafana", 9090, &[("grafana", "prometheus/9090")]),
    ("wireguard", 0, &[]),
    ("wordpress-mysql", 80, &[("wordpress", "db/3306")]),
];
/// These files may be rejected, because they need Docker or a fixed address.
const MAY_BE_REFUSED: [&str; 2] = ["pihole-cloudflared-DoH", "portainer"];

const STAND_INS: [(&str, &[u16]); 11] = [
    ("elasticsearch:7.16.1", &[9200, 9300]),
    ("logstash:7.16.1", &[5044, 9600]),
    ("kibana:7.16.1", &[5601]),
    ("gitea/gitea:latest", &[22, 3000]),
    ("itzg/minecraft-server", &[25565]),
    ("nextcloud:apache", &[80]),
    ("linuxserver/plex", &[32400]),
    ("dpage/pgadmin4:latest", &[80, 443]),
    ("grafana/grafana", &[3000]),
    ("linuxserver/wireguard", &[51820]),
    ("wordpress:latest", &[80]),
];

const VARIABLES: &str = "POSTGRES_USER=u\nPOSTGRES_PW=p\nPOSTGRES_DB=d\nPGADMIN_MAIL=a@b.c\nPGADMIN_PW=p\nTIMEZONE=UTC\nVPN_SERVER_URL=a.b\n";
const MOUNTED: [(&str, &str); 4] = [
    ("logstash/pipeline/logstash-nginx.config", "input {}\n"),
    ("logstash/nginx.log", "GET /\n"),
    ("prometheus/prometheus.yml", "global: {}\n"),
    ("grafana/datasource.yml", "apiVersion: 1\n"),
];

#[test]
#[ignore = "slow: run by make long"]
fn published_compose_files_run_or_are_rejected_with_their_line() {
    // Each host keeps a copy of all images.
    let cell = Cell::with_lab("long-compose", 3, |config| config.limits.disk_bytes = 6 << 30);
    load_images(&cell).unwrap();
    for (name, port, connections) in CASES {
        println!("{name}");
        let Err(why) = run_file(&cell, name, port, connections) else {
            stop_project(&cell, &name.to_lowercase());
            continue;
        };
        let why = why.to_string();
        let names_its_line =
            why.lines().any(|line| line.contains("compose.yaml:") && line.contains("covey "));
        assert!(MAY_BE_REFUSED.contains(&name) && names_its_line, "{name}: {why}");
    }
}

/// Stops the jobs of a Compose project, so that the next project can publish the same ports.
fn stop_project(cell: &Cell, project: &str) {
    for job in items(cell.json("h1", &["jobs"]).unwrap()) {
        let name = job["name"].as_str().unwrap();
        if name.starts_with(project) {
            cell.stop(name);
        }
    }
}

fn run_file(cell: &Cell, name: &str, port: u16, connections: &[(&str, &str)]) -> Result<()> {
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("data/compose/{name}--compose.yaml"));
    let mut text = std::fs::read_to_string(&source).map_err(Error::file("read", &source))?;
    let dir = lab::directory(cell.name()).join(name);
    // The hosts share this machine's files, which no test may change.
    for path in ["/usr/share/appdata", "/usr/src", "/lib/modules"] {
        text = text.replace(&format!("- {path}"), &format!("- {}{path}", dir.display()));
    }
    let variables = format!("{VARIABLES}PLEX_MEDIA_PATH={}/media\n", dir.display());
    for (path, text) in MOUNTED.into_iter().chain([("compose.yaml", &*text), (".env", &*variables)]) {
        write(&dir, path, text);
    }
    let mut covey = cell.exec("h1", "env")?;
    covey.arg(format!("HOME={}", dir.display())).args(["covey", "run", "--wait", "--timeout", "2m"]);
    let output = covey.arg(dir.join("compose.yaml")).output().unwrap();
    if !output.status.success() {
        return Err(Error::Missing(String::from_utf8_lossy(&output.stderr).into_owned()));
    }
    for host in cell.state()?.hosts.values().filter(|_| port != 0) {
        let connect = format!(": </dev/tcp/{}/{port}", host.addr);
        cell.wait(&connect, || {
            let output = cell.exec("h2", "bash")?.args(["-c", &connect]).output().unwrap();
            if output.status.success() { Ok(()) } else { Err(format!("{output:?}")) }
        });
    }
    for (service, to) in connections {
        let task = format!("{}-{service}/0", name.to_lowercase());
        let connect = format!(": </dev/tcp/{to}");
        cell.wait(&connect, || Ok(cell.covey("h1", &["exec", &task, "--", "bash", "-c", &connect])?));
    }
    Ok(())
}

fn load_images(cell: &Cell) -> Result<()> {
    let load = |image: &ImageLayout, names: &[&str]| {
        let path = image.path().display().to_string();
        names
            .iter()
            .try_for_each(|name| cell.covey("h1", &["image", "load", &path, "--name", name]).map(drop))
    };
    load(&postgres_image(), &["postgres:alpine", "postgres:latest"])?;
    load(&mariadb_image(), &["mariadb:10.5", "mariadb:10.6.4-focal"])?;
    load(&redis_image(), &["redis:alpine"])?;
    load(&prometheus_image(), &["prom/prometheus"])?;
    let own = scratch()?;
    let serve = "#!/bin/sh\ntrap exit TERM\nfor port in $LISTEN; do busybox httpd -p $port -h /srv; done\nsleep infinity & wait\n";
    write_script(own.path(), "usr/local/bin/serve", serve);
    write_script(
        own.path(),
        "usr/local/bin/curl",
        "#!/bin/bash\nexec busybox wget -qO- \"http://${@: -1}\"\n",
    );
    write(own.path(), "srv/_cluster/health", "green");
    for (name, ports) in STAND_INS {
        let exposed: Map<String, Value> =
            ports.iter().map(|port| (format!("{port}/tcp"), json!({}))).collect();
        let listen: Vec<String> = ports.iter().map(u16::to_string).collect();
        let config = json!({"Entrypoint": ["serve"], "Env": [format!("LISTEN={}", listen.join(" "))], "ExposedPorts": exposed});
        load(
            &ImageBuilder::new(name, config)
                .dir(&base())
                .dir(&layer("busybox", |_| {}))
                .dir(own.path())
                .finish(),
            &[name],
        )?;
    }
    Ok(())
}
