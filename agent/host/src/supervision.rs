//! Supervision of the agent's components. An agent whose main loop has ended manages nothing, but other nodes
//! still see it as alive. So the end of any component ends the agent, with the reason. The init system restarts
//! it, and containers keep running meanwhile.
//!
//! Components are the tasks that [`Supervisor::spawn`] starts, and all named threads. A panic elsewhere affects
//! only one request, one connection or one container.

use std::{
    env,
    panic::{self, PanicHookInfo},
    thread,
};

use tokio::{
    sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel},
    task::{self, JoinHandle},
    task_local,
};
use tracing::{Instrument as _, Span, info_span};

/// For tests: the component of this name panics at its start.
const PANIC_VARIABLE: &str = "COVEY_TEST_PANIC";

task_local! {
    /// The name of the running component, or `None` for code whose panics are caught.
    static COMPONENT: Option<&'static str>;
}

/// Starts the components of the agent, and reports those that end.
pub struct Supervisor {
    reports: UnboundedSender<String>,
}

impl Supervisor {
    /// Watches all panics of this process from now on. The receiver gets a message for each component that
    /// ended, the cause first.
    pub fn start() -> (Supervisor, UnboundedReceiver<String>) {
        let (reports, ended) = unbounded_channel();
        let report = reports.clone();
        let before = panic::take_hook();
        // The hook runs before the panicking component drops anything. So no other component can end earlier
        // because of it.
        panic::set_hook(Box::new(move |info| {
            before(info);
            if let Some(component) = component() {
                // Sending fails only if the receiver is gone, in which case the agent is already exiting.
                let _ = report.send(panicked(&component, info));
            }
        }));
        (Supervisor { reports }, ended)
    }

    /// Starts a component. It must not return before the agent ends; one without work must wait forever.
    pub fn spawn(
        &self,
        name: &'static str,
        work: impl Future<Output = ()> + Send + 'static,
    ) -> JoinHandle<()> {
        tracing::debug!("component: {name}");
        let panics = env::var(PANIC_VARIABLE).is_ok_and(|component| component == name);
        let reports = self.reports.clone();
        tokio::spawn(supervised(name, async move {
            assert!(!panics, "{PANIC_VARIABLE} names it");
            work.await;
            // Sending fails only if the receiver is gone, in which case the agent is already exiting.
            let _ = reports.send(format!("the component `{name}` has ended"));
        }))
    }
}

/// Runs `work` as the component `name`: its panic ends the agent.
pub fn supervised<T>(name: &'static str, work: impl Future<Output = T>) -> impl Future<Output = T> {
    COMPONENT.scope(Some(name), work.instrument(span(name)))
}

/// The span that marks the log lines of the component `name`. A component with its own thread enters it itself.
pub fn span(name: &'static str) -> Span {
    info_span!(parent: None, "loop", name)
}

/// Runs `job` without supervision, so that a panic does not end the agent. The caller must catch it.
pub fn unsupervised<T>(job: impl FnOnce() -> T) -> T {
    COMPONENT.sync_scope(None, job)
}

/// The component that runs on this thread.
fn component() -> Option<String> {
    match COMPONENT.try_with(|component| *component) {
        Ok(component) => component.map(String::from),
        // On tokio's threads all code belongs to a task, except for the code that blocks a thread of its own on
        // a runtime.
        Err(_) if task::try_id().is_some() => None,
        Err(_) => thread::current().name().map(String::from),
    }
}

fn panicked(component: &str, info: &PanicHookInfo<'_>) -> String {
    let place = info.location().map(|place| format!(" at {place}")).unwrap_or_default();
    format!("the component `{component}` panicked{place}: {}", info.payload_as_str().unwrap_or("no message"))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::{future::pending, panic::catch_unwind};

    use tokio::{runtime::Builder, task::spawn_blocking};

    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn parts_and_threads_are_missed_and_nobody_else_is() {
        let (supervisor, mut ended) = Supervisor::start();
        // Panics of a request, of its blocking job, and one that is caught.
        assert!(tokio::spawn(async { panic!("a request") }).await.is_err());
        assert!(spawn_blocking(|| panic!("its job")).await.is_err());
        let caught = || catch_unwind(|| unsupervised(|| panic!("damaged"))).is_err();
        assert!(thread::Builder::new().name("reader".into()).spawn(caught).unwrap().join().unwrap());
        supervisor.spawn("patient", pending());

        supervisor.spawn("short", async {}).await.unwrap();
        assert_eq!(ended.recv().await.unwrap(), "the component `short` has ended");
        let no_more = supervisor.spawn("loop", async { panic!("no more") });
        assert!(no_more.await.is_err());
        let said = ended.recv().await.unwrap();
        assert!(
            said.starts_with("the component `loop` panicked at ") && said.ends_with(": no more"),
            "{said}"
        );
        // With a runtime of its own, as membership has, and without one.
        let dies = || -> () { panic!("disk {}", 7) };
        let serves =
            || Builder::new_current_thread().build().unwrap().block_on(async { panic!("disk {}", 7) });
        let threads: [fn(); 2] = [dies, serves];
        for body in threads {
            assert!(thread::Builder::new().name("writer".into()).spawn(body).unwrap().join().is_err());
            let said = ended.recv().await.unwrap();
            assert!(
                said.starts_with("the component `writer` panicked at ") && said.ends_with(": disk 7"),
                "{said}"
            );
        }
        assert!(ended.try_recv().is_err());
    }
}
