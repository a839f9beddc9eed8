//! From five hosts with the package at hand to a service with a healthy task on each: the lines that a user pastes, and their
//! time. The hosts have this machine's apt and package database, the man pages of a new Debian, and no systemd.

use std::fs;
use std::path::Path;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use test_vms::lab::Lab;
use test_vms::threads::in_parallel;
use test_vms::{Error, Result, scratch};

use super::{Cell, HOSTS, lab_config, timed};
use crate::package::{NATIVE, package};
use crate::report::{Series, show, show_at_most};

const MAX_LINES: f64 = 6.0;
const MAX_TIME: Duration = Duration::from_secs(15);
const FIRST_LINE: &str = "apt install ./covey.deb && covey init";
/// Without the directory in which the lab has its own `covey`.
const PATH: &str = "/usr/sbin:/usr/bin:/sbin:/bin";
/// After each installation man-db checks all man pages of the host, and a developer's machine can have ten times as many as a new
/// Debian. So a host keeps those of the packages that Debian installs by default. The first one leaves them and their index in `$0`.
const DEFAULT_MAN_PAGES: &str = r#"
    command -v mandb || exit 0
    cd /
    [ -e "$0" ] || dpkg-query --show --showformat '${Priority} ${binary:Package}\n' |
        sed -En 's/^(required|important|standard) //p' | xargs dpkg --listfiles | grep '^/usr/share/man/.*gz$' |
        tar --create --ignore-failed-read --files-from - --file "$0"
    mount -t tmpfs -o mode=755 man /usr/share/man
    mount -t tmpfs -o mode=755,uid=man,gid=man man /var/cache/man
    tar --extract --file "$0"
    [ -e /var/cache/man/index.db ] || {
        setpriv --reuid man --regid man --init-groups mandb --create --quiet
        tar --create --format posix --file "$0" usr/share/man var/cache/man
    }"#;

pub(crate) fn run(count: usize) -> Result<bool> {
    let mut series = Series::new("first line to service healthy");
    let (mut lines, dir) = (0, scratch()?);
    for _ in 0..count {
        let lab = Lab::create(&lab_config()?)?;
        let cell = Cell { hosts: lab.hosts()?, lab, files: scratch()? };
        let (pasted, took) = install(&cell, &dir.path().join("man.tar"))?;
        series.push(took);
        lines = lines.max(pasted);
    }
    println!("  (k3s, by its documentation: 6 lines, and a token that is copied by hand)");
    Ok(show(&[series], MAX_TIME) & show_at_most("lines pasted", f64::from(lines), MAX_LINES, "lines"))
}

fn install(cell: &Cell, man_pages: &Path) -> Result<(u32, Duration)> {
    let (dir, lines) = (cell.files.path(), AtomicU32::new(0));
    fs::copy(package(NATIVE)?, dir.join("covey.deb")).map_err(Error::file("copy the package to", dir))?;
    for host in &cell.hosts {
        cell.give_own_files(host)?;
        timed(cell.exec(host, "/bin/sh")?.args(["-ec", DEFAULT_MAN_PAGES]).arg(man_pages))?;
    }
    let paste = |host: &str, line: &str| -> Result<String> {
        lines.fetch_add(1, Ordering::Relaxed);
        let mut shell = cell.exec(host, "/bin/sh")?;
        shell
            .args(["-c", &format!("cd \"$0\" && {line}")])
            .arg(dir)
            .env("PATH", PATH)
            .env_remove("SUDO_USER");
        let output = shell.output().map_err(Error::file("run", "/bin/sh"))?;
        match output.status.success() {
            true => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
            false => Err(Error::Missing(format!("`{line}` has failed on {host}: {output:?}"))),
        }
    };

    let begun = Instant::now();
    let printed = paste("h1", FIRST_LINE)?;
    let join = printed.lines().map(str::trim).find(|line| line.contains("&& covey join"));
    let join = join.ok_or_else(|| Error::Missing(format!("`covey init` has printed no line: {printed}")))?;
    let joins: Result<Vec<_>> = in_parallel(cell.others("h1"), |host| paste(host, join));
    joins?;
    let task =
        r#"task = { image = "hello:1", ports = ["http"], health = { http = "/healthz", port = "http" } }"#;
    let job = format!(r#"name = "web"\ncount = {HOSTS}\nmax_per = {{ node = 1 }}\n{task}\n"#);
    paste("h1", &format!("printf '{job}' | covey run - --wait --timeout 60s"))?;
    Ok((lines.load(Ordering::Relaxed), begun.elapsed()))
}
