//! A cell as a [`System`].

use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};

use serde_json::{Value, json};
use test_vms::image::ImageBuilder;
use test_vms::lab::{Lab, LabConfig};
use test_vms::{Result, scratch};

use crate::cell::{Cell, lab_config};
use crate::peers::system::{
    BUSYBOX, CHECK_INTERVAL, HOST_LIMITS, Job, Kind, System, TASK_MEMORY_MIB, UPDATE_PARALLELISM, address,
    write_root,
};

/// The smallest CPU request that a new task can have without a CPU limit.
pub(super) const MIN_UNLIMITED_CPU_MILLI: u64 = 100;
const IMAGE: &str = "task:1";
const PUBLISHED_PORT: u16 = 8080;

/// A cell that has the tasks' image.
pub(super) struct Covey {
    cell: Cell,
    /// Numbers the job files, because submissions may overlap.
    submissions: AtomicUsize,
}

impl Covey {
    pub(super) fn up(hosts: u32) -> Result<Self> {
        let files = scratch()?;
        let root = files.path().join("root");
        write_root(&root)?;
        let image = ImageBuilder::new(IMAGE, json!({})).dir(&root).finish();
        let cell = Cell::create(&LabConfig { limits: HOST_LIMITS, ..lab_config(hosts)? }, files)?;
        cell.covey("h1", &["image", "load", &image.path().display().to_string()])?;
        Ok(Self { cell, submissions: AtomicUsize::new(0) })
    }
}

impl System for Covey {
    fn name(&self) -> &str {
        "covey"
    }

    fn lab(&self) -> &Lab {
        &self.cell
    }

    fn leader(&self) -> Result<String> {
        self.cell.placer("h1")
    }

    fn submit(&self, through: &str, job: &Job) -> Result<()> {
        let file = format!("job-{}.json", self.submissions.fetch_add(1, Ordering::Relaxed));
        self.cell.submit(through, &file, &job_file(job).to_string(), &[])
    }

    fn wait_settled(&self, job: &Job) -> Result<()> {
        self.cell.covey("h1", &["wait", &job.name, "--timeout", "120s"]).map(drop)
    }

    fn endpoints(&self, _: &Job) -> Result<Vec<SocketAddr>> {
        self.cell.hosts()?.iter().map(|host| address(&self.cell, host, PUBLISHED_PORT)).collect()
    }

    fn remove(&self, job: &Job) -> Result<()> {
        self.cell.stop("h1", &job.name)?;
        self.cell.covey("h1", &["rm", "--force", &job.name]).map(drop)
    }

    fn revive(&mut self, host: &str) -> Result<()> {
        self.cell.boot(host, None)?;
        self.cell.wait_whole()
    }
}

fn job_file(job: &Job) -> Value {
    let request = format!("{}m", job.cpu_milli);
    // Nomad's `exec` driver sets no CPU limit.
    let cpu =
        if job.cpu_milli < MIN_UNLIMITED_CPU_MILLI { json!(request) } else { json!({ "min": request }) };
    let mut file = json!({
        "name": job.name,
        "count": job.tasks,
        "task": {
            "image": IMAGE,
            "command": [BUSYBOX],
            "args": job.arguments("${PORT_http}"),
            "network": "host",
            "cpu": cpu,
            "memory": format!("{TASK_MEMORY_MIB}MiB"),
        },
    });
    match job.kind {
        Kind::Batch => file["kind"] = "batch".into(),
        Kind::Service => file["task"]["ports"] = json!(["http"]),
        Kind::Web { version } => {
            let interval = format!("{}s", CHECK_INTERVAL.as_secs());
            file["publish"] = json!([format!("{PUBLISHED_PORT}:8000")]);
            file["max_unavailable"] = UPDATE_PARALLELISM.into();
            file["update"] = json!({ "watch": interval });
            file["task"]["network"] = "private".into();
            file["task"]["ports"] = json!(["http=8000"]);
            file["task"]["ready"] = json!({ "http": "/", "port": "http", "interval": interval });
            file["task"]["env"] = json!({ "VERSION": version.to_string() });
        }
    }
    file
}
