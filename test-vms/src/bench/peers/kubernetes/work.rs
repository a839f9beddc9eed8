//! Submits the same work as `many_agents whole-path` submits to covey, from as many clients.

use std::time::{Duration, Instant};

use serde_json::{Value, json};
use test_vms::threads::in_background;
use test_vms::wait::until;
use test_vms::{Error, Result};

use super::Kubernetes;
use super::watch::Progress;

const PODS_PER_DEPLOYMENT: usize = 100;
const CLIENTS: usize = 6;
const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";
const BOUND_PODS: &str = "/api/v1/namespaces/default/pods?fieldSelector=spec.nodeName!%3D";
const TIMEOUT: Duration = Duration::from_secs(20 * 60);

impl Kubernetes {
    /// Submits Deployments that have `pods` pods in total. Returns the time until each pod is bound to a node.
    pub(crate) fn assign(&self, pods: usize) -> Result<Duration> {
        let list: Value = serde_json::from_str(&self.api.get(BOUND_PODS)?)
            .map_err(Error::context("parse the list of pods"))?;
        let version = list["metadata"]["resourceVersion"].as_str().unwrap_or_default();
        let begun = Instant::now();
        let (submissions, bound) = in_background(
            0..CLIENTS,
            |client, _| self.submit_share(client, pods),
            || self.wait_until_bound(pods, version),
        );
        submissions.into_iter().collect::<Result<()>>().and(bound)?;
        Ok(begun.elapsed())
    }

    /// The API server ends a watch that falls behind in a burst, so the watch resumes after its last event.
    fn wait_until_bound(&self, pods: usize, version: &str) -> Result<()> {
        let mut progress = Progress { added: 0, version: version.to_owned() };
        until("all pods are bound", TIMEOUT, Duration::ZERO, || {
            let path = format!("{BOUND_PODS}&watch=1&resourceVersion={}", progress.version);
            let mut events = self.api.connect()?.watch(&path).map_err(Error::context("watch the pods"))?;
            let followed = progress.follow(&mut events, pods);
            let seen = format!("{} of {pods} are bound", progress.added);
            followed.map_err(Error::context(format!("wait for more pods ({seen})")))?;
            Ok(if progress.added == pods { Ok(()) } else { Err(seen) })
        })
    }

    fn submit_share(&self, client: usize, pods: usize) -> Result<()> {
        let mut connection = self.api.connect()?;
        for number in (client..pods.div_ceil(PODS_PER_DEPLOYMENT)).step_by(CLIENTS) {
            let replicas = PODS_PER_DEPLOYMENT.min(pods - number * PODS_PER_DEPLOYMENT);
            connection
                .store(&format!("POST {DEPLOYMENTS}"), &deployment(&format!("job{number}"), replicas))?;
        }
        Ok(())
    }
}

fn deployment(name: &str, replicas: usize) -> Value {
    json!({
        "metadata": {"name": name},
        "spec": {
            "replicas": replicas,
            "selector": {"matchLabels": {"app": name}},
            "template": {"metadata": {"labels": {"app": name}}, "spec": pod()},
        },
    })
}

fn pod() -> Value {
    json!({
        "containers": [{"name": "task", "image": "hello:1", "resources": {"requests": {"cpu": "1", "memory": "1Gi"}}}],
    })
}
