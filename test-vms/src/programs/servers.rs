//! Images of servers from Debian's packages, built as their maintainers build them. Failures panic, as in tests.
#![allow(clippy::unwrap_used)]

use std::{
    fs,
    os::unix::fs::{PermissionsExt as _, symlink},
    path::{Path, PathBuf},
};

use serde_json::json;

use crate::{
    image::{ImageBuilder, ImageLayout},
    programs::packages::{add_user, base, layer, owned_dir},
};

/// Writes a file below `root`, creating its parent directories.
pub fn write(root: &Path, path: &str, text: &str) {
    let path = root.join(path);
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, text).unwrap();
}

/// Writes an executable file below `root`, creating its parent directories.
pub fn write_script(root: &Path, path: &str, text: &str) {
    write(root, path, text);
    fs::set_permissions(root.join(path), fs::Permissions::from_mode(0o755)).unwrap();
}

/// Builds a Redis image. It runs as a non-root user and declares a volume, which is also its working
/// directory.
pub fn redis_image() -> ImageLayout {
    let app = layer("redis-server", |root| {
        add_user(root, "redis", 999, "/data");
        owned_dir(root, "/data", 999);
    });
    // As with the official image, a command may name the program or consist of its arguments only.
    let entry = tempfile::tempdir().unwrap();
    let text = "#!/bin/sh\ncase $1 in -* | *.conf) exec redis-server \"$@\" ;; esac\nexec \"$@\"\n";
    write_script(entry.path(), "usr/local/bin/entrypoint.sh", text);
    let config = json!({"Entrypoint": ["entrypoint.sh"], "Cmd": ["--protected-mode", "no", "--save", "1 1"],
        "User": "redis", "WorkingDir": "/data", "ExposedPorts": {"6379/tcp": {}}, "Volumes": {"/data": {}}});
    ImageBuilder::new("redis:7", config).dir(&base()).dir(&app).dir(entry.path()).finish()
}

/// The files of Postgres and of its client programs.
pub fn postgres_layer() -> PathBuf {
    layer("postgresql", |root| {
        // The version depends on the Debian release.
        let versions = root.join("usr/lib/postgresql");
        let version = fs::read_dir(&versions).unwrap().next().unwrap().unwrap().file_name();
        symlink(version, versions.join("own")).unwrap();
        add_user(root, "postgres", 105, "/var/lib/postgresql");
        owned_dir(root, "/var/run/postgresql", 105);
    })
}

/// Builds a Postgres image. Its entry point starts as root, creates a database in a volume, and then switches
/// to another user.
pub fn postgres_image() -> ImageLayout {
    let app = postgres_layer();
    // The script gets its own layer, because the package layer is cached.
    let entry = tempfile::tempdir().unwrap();
    write_script(
        entry.path(),
        "usr/local/bin/entrypoint.sh",
        "#!/bin/bash\nset -e\nmkdir -p \"$PGDATA\" && chown postgres:postgres \"$PGDATA\" && chmod 700 \"$PGDATA\"\n\
         run() { exec setpriv --reuid postgres --regid postgres --clear-groups \"$@\"; }\n\
         [ -s \"$PGDATA/PG_VERSION\" ] || { (run initdb --no-sync -A trust); echo host all all all trust >> \"$PGDATA/pg_hba.conf\"; }\nrun \"$@\"\n",
    );
    let config = json!({"Entrypoint": ["entrypoint.sh"], "Cmd": ["postgres", "-c", "listen_addresses=*"],
        "StopSignal": "SIGINT", "ExposedPorts": {"5432/tcp": {}}, "Volumes": {"/var/lib/postgresql/data": {}},
        "Env": ["PATH=/usr/local/bin:/usr/lib/postgresql/own/bin:/usr/bin:/bin", "PGDATA=/var/lib/postgresql/data"]});
    ImageBuilder::new("postgres:17", config).dir(&base()).dir(&app).dir(entry.path()).finish()
}

/// The files of Prometheus and of `promtool`.
pub fn prometheus_layer() -> PathBuf {
    layer("prometheus", |root| owned_dir(root, "/prometheus", 65534))
}

/// Builds a Prometheus image. It runs as an unprivileged user and has default arguments after its entry
/// point.
pub fn prometheus_image() -> ImageLayout {
    let app = prometheus_layer();
    let config = json!({"Entrypoint": ["prometheus", "--storage.tsdb.path=/prometheus"], "User": "nobody",
        "Cmd": ["--config.file=/etc/prometheus/prometheus.yml"], "WorkingDir": "/prometheus",
        "ExposedPorts": {"9090/tcp": {}}, "Volumes": {"/prometheus": {}}});
    ImageBuilder::new("prom/prometheus", config).dir(&base()).dir(&app).finish()
}

/// Builds a MariaDB image. Its entry point creates the database and passes its arguments to the server.
pub fn mariadb_image() -> ImageLayout {
    let app = layer("mariadb-server", |root| {
        add_user(root, "mysql", 999, "/var/lib/mysql");
        ["/var/lib/mysql", "/run/mysqld"].iter().for_each(|dir| owned_dir(root, dir, 999));
    });
    let entry = tempfile::tempdir().unwrap();
    let text = "#!/bin/bash\nset -e\nown='--no-defaults --user=mysql --datadir=/var/lib/mysql'\n\
                [ -d /var/lib/mysql/mysql ] || mariadb-install-db $own --force\nexec mariadbd $own \"$@\"\n";
    write_script(entry.path(), "usr/local/bin/entrypoint.sh", text);
    let config = json!({"Entrypoint": ["entrypoint.sh"], "ExposedPorts": {"3306/tcp": {}}, "Volumes": {"/var/lib/mysql": {}}});
    ImageBuilder::new("mariadb:10", config).dir(&base()).dir(&app).dir(entry.path()).finish()
}
