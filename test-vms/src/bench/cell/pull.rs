//! Five nodes pull one image at the same time from a registry behind a slow link. The baseline is a single
//! node.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::Path;
use std::process::Stdio;
use std::time::Instant;

use serde_json::{Value, json};
use test_vms::image::ImageBuilder;
use test_vms::process::KillOnDrop;
use test_vms::threads::in_parallel;
use test_vms::{Error, Result, scratch};

use super::{Cell, HOSTS, lab_config, timed, wait};
use crate::report::{Row, Unit};

/// Maximum traffic from the registry, as a multiple of the image size.
const MAX_IMAGES: f64 = 1.1;
/// Maximum time until all nodes have unpacked the image, relative to a single node.
const MAX_TIME_RATIO: f64 = 1.5;
const REGISTRY_MBIT: u32 = 100;
/// The host that runs the registry. It has no agent.
const REGISTRY_HOST: &str = "h200";
const REGISTRY: &str = "10.77.0.200:5000";
/// The sizes of the layers, in 32nds of the image. There are more layers than a node transfers at a time.
const LAYER_SHARES: [u64; 6] = [4, 1, 8, 2, 1, 16];

/// The cost of a pull.
struct Pull {
    seconds: f64,
    /// The traffic that the registry's host sent, including packet headers.
    sent_mib: f64,
}

pub(crate) fn run(mib: usize) -> Result<Vec<Row>> {
    let size = (mib as u64) << 20;
    let storage = scratch()?;
    let layers = LAYER_SHARES.map(|share| size * share / 32);
    publish(storage.path(), &layers).map_err(Error::file("create an image in", storage.path()))?;
    let alone = pull(storage.path(), size, 1)?;
    let together = pull(storage.path(), size, HOSTS)?;
    Ok(vec![
        Row::new(
            format!("five nodes pull {mib} MiB at {REGISTRY_MBIT} Mbit/s"),
            together.seconds,
            Unit::Seconds,
        )
        .against("one node", alone.seconds)
        .ratio_at_most(MAX_TIME_RATIO),
        Row::new("what the registry sends to them", together.sent_mib, Unit::Mib)
            .against("the image's size", mib as f64)
            .ratio_at_most(MAX_IMAGES),
    ])
}

/// Pulls and unpacks the image on every node of a new cell. The cell has no idle nodes, because `image pull`
/// would also wait for copies on them.
fn pull(storage: &Path, size: u64, nodes: u32) -> Result<Pull> {
    let mut config = lab_config(nodes)?;
    // Leave room for the blobs and the unpacked layers, and stay below the threshold at which images are
    // garbage-collected.
    config.limits.disk_bytes += 3 * size;
    let cell = Cell::configured(config, &format!("[registry]\ninsecure = [\"{REGISTRY}\"]\n"))?;
    let registry = Registry::start(&cell, storage)?;
    let commands: Result<Vec<_>> =
        (1..=nodes).map(|number| cell.exec(&format!("h{number}"), "covey")).collect();
    let commands = commands?;
    let image = &format!("{REGISTRY}/large:1");
    let begun = Instant::now();
    let pulls: Result<Vec<_>> =
        in_parallel(commands, |mut covey| timed(covey.args(["image", "pull", image])));
    pulls?;
    let seconds = begun.elapsed().as_secs_f64();
    Ok(Pull { seconds, sent_mib: registry.sent_bytes()? as f64 / f64::from(1 << 20) })
}

/// Debian's docker-registry on its own host. It is killed when dropped.
struct Registry(KillOnDrop);

impl Registry {
    fn start(cell: &Cell, storage: &Path) -> Result<Registry> {
        cell.add_host(REGISTRY_HOST)?;
        cell.set_bandwidth(REGISTRY_HOST, REGISTRY_MBIT)?;
        let config = json!({
            "version": "0.1", "log": {"level": "error"}, "http": {"addr": REGISTRY},
            "storage": {"filesystem": {"rootdirectory": storage}},
        });
        let mut serve = cell.exec(REGISTRY_HOST, "docker-registry")?;
        serve.arg("serve").arg(cell.file("registry.yml", &config.to_string())?);
        let started = serve.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn();
        let registry = Registry(started.map(KillOnDrop).map_err(Error::file("run", "docker-registry"))?);
        wait("the registry answers", || {
            let mut curl = cell.exec("h1", "curl")?;
            curl.args(["-fsS", "--noproxy", "*", &format!("http://{REGISTRY}/v2/")]);
            timed(&mut curl).map_err(|why| why.to_string())
        })?;
        Ok(registry)
    }

    /// Reads the transmit counter of the host's network interface.
    fn sent_bytes(&self) -> Result<u64> {
        let path = format!("/proc/{}/net/dev", self.0.0.id());
        let text = fs::read_to_string(&path).map_err(Error::file("read", &path))?;
        let counters = text.lines().find_map(|line| line.trim_start().strip_prefix("eth0:"));
        let sent = counters.and_then(|counters| counters.split_whitespace().nth(8)?.parse().ok());
        sent.ok_or_else(|| Error::Missing(format!("{path} has no counters of eth0")))
    }
}

/// Writes the image `large:1` with layers of random bytes into the storage of a registry.
fn publish(storage: &Path, layers: &[u64]) -> io::Result<()> {
    let mut image = ImageBuilder::new("large:1", json!({}));
    for size in layers {
        let dir = tempfile::tempdir()?;
        io::copy(&mut File::open("/dev/urandom")?.take(*size), &mut File::create(dir.path().join("data"))?)?;
        image = image.dir(dir.path());
    }
    let image = image.finish();
    let root = storage.join("docker/registry/v2");
    let link = |path: &str, hex: &str| {
        let dir = root.join("repositories/large").join(path);
        fs::create_dir_all(&dir)?;
        fs::write(dir.join("link"), format!("sha256:{hex}"))
    };
    for blob in fs::read_dir(image.path().join("blobs/sha256"))? {
        let blob = blob?;
        let hex = blob.file_name().to_string_lossy().into_owned();
        let dir = root.join("blobs/sha256").join(&hex[..2]).join(&hex);
        fs::create_dir_all(&dir)?;
        fs::rename(blob.path(), dir.join("data"))?;
        link(&format!("_layers/sha256/{hex}"), &hex)?;
    }
    let index: Value = serde_json::from_slice(&fs::read(image.path().join("index.json"))?)?;
    let manifest = index["manifests"][0]["digest"].as_str().unwrap_or_default().trim_start_matches("sha256:");
    link(&format!("_manifests/revisions/sha256/{manifest}"), manifest)?;
    link("_manifests/tags/1/current", manifest)
}
