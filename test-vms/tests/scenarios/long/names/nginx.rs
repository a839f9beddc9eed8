//! Debian's nginx as a proxy in front of a job.

use std::net::{Ipv4Addr, SocketAddr};
use std::process::Stdio;
use std::{fs, io};

use tempfile::TempDir;
use test_vms::debian::{PackageSet, with_dependencies};
use test_vms::process::KillOnDrop;
use test_vms::{Error, Result};

use crate::scenarios::fixture::Cell;

const PORT: u16 = 8088;

/// A running nginx; it ends when dropped.
pub(super) struct Nginx {
    _process: KillOnDrop,
    _files: TempDir,
}

impl Nginx {
    /// Starts nginx on a host, with its defaults and an upstream of one server that keeps connections. Returns its address
    /// on that host.
    pub(super) fn start(cell: &Cell, host: &str, upstream: SocketAddr) -> Result<(Self, SocketAddr)> {
        let set = PackageSet::get("nginx-1", &[("nginx", "-v")], &|| with_dependencies("nginx-light"))?;
        let failed = |why: io::Error| Error::Missing(format!("cannot start nginx: {why}"));
        let files = tempfile::tempdir().map_err(failed)?;
        let dir = files.path().display();
        let temporary = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
            .map(|kind| format!("  {kind}_temp_path {dir}/{kind};\n"))
            .concat();
        let config = format!(
            "daemon off;\nmaster_process off;\npid {dir}/pid;\nerror_log {dir}/error.log;\nevents {{}}\nhttp {{\n\
             {temporary}  access_log off;\n  upstream job {{ server {upstream}; keepalive 16; }}\n  server {{\n    \
             listen {PORT};\n    location / {{\n      proxy_pass http://job;\n      proxy_http_version 1.1;\n      \
             proxy_set_header Connection \"\";\n    }}\n  }}\n}}\n"
        );
        let path = files.path().join("nginx.conf");
        fs::write(&path, config).map_err(failed)?;
        let program = set.command("nginx");
        let mut nginx = cell.exec(host, &program.get_program().to_string_lossy())?;
        let libraries = program.get_envs().filter(|(name, _)| *name == "LD_LIBRARY_PATH");
        nginx.envs(libraries.filter_map(|(name, value)| Some((name, value?))));
        nginx.arg("-c").arg(&path).arg("-p").arg(files.path()).stdin(Stdio::null());
        let process = KillOnDrop(nginx.spawn().map_err(failed)?);
        Ok((Self { _process: process, _files: files }, SocketAddr::from((Ipv4Addr::LOCALHOST, PORT))))
    }
}
