//! Observes and traps the connections of tasks that scale to zero (PROTOCOL sleep-order, local-wake).
//!
//! Two loops follow the core's list of sleepers. [`observer`] makes the slow calls: it changes the packet rules and
//! reads the kernel's tables. [`waker`] handles the trapped SYNs, and never waits for those calls.

mod waker;

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::Arc,
    time::Duration,
};

use agent_core::{
    event::{Event, Sleeper, SleeperEvent},
    record::CopyId,
};
use agent_member::{handles::node_handle::NodeHandle, journal::Journal};
use host::ticks::next_tick;
use oci_network::{Error, Networks, Trap, VISIT_MEMORY};
use tokio::{
    io::{Interest, unix::AsyncFd},
    sync::oneshot,
    task::spawn_blocking,
    time::{Instant, sleep_until},
};

use crate::{network::status::Sleepers, runner::Containers};

/// Runs both loops. They have no socket and no timer until the node has a sleeper.
pub(crate) async fn run(containers: Arc<Containers>, node: NodeHandle, journal: Journal) {
    let (hand_over, opened) = oneshot::channel();
    let sleepers = containers.network.sleepers.subscribe();
    let observer = Observer::new(containers, node.clone(), journal, hand_over);
    tokio::select! {
        biased;
        () = waker::run(opened, sleepers, node) => {}
        () = observer.run() => {}
    }
}

/// Returns the address or the ports by which the packet rules know a task.
fn targets(sleeper: &Sleeper) -> Vec<oci_network::Sleeper> {
    match sleeper.address {
        Some(address) => vec![oci_network::Sleeper::Address(address)],
        None => sleeper.ports.iter().copied().map(oci_network::Sleeper::HostPort).collect(),
    }
}

// Keeps the packet rules in step with the list of sleepers, and tells the core which sleepers have clients.
//
// A sample only reads which tasks have had traffic. Finding the connections that are open but silent is much more
// expensive, so that is done once, when a task is about to stop.

const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

type Targets = BTreeSet<oci_network::Sleeper>;

struct Observer {
    containers: Arc<Containers>,
    node: NodeHandle,
    journal: Journal,
    /// Passes the trap to the waker. `None` once that has happened.
    hand_over: Option<oneshot::Sender<AsyncFd<Trap>>>,
    /// The list that the packet rules have, or `None` if that is unknown.
    written: Option<Sleepers>,
    /// The latest trap of each copy that the core has been told about.
    confirmed: BTreeMap<CopyId, u64>,
    last_sample: Instant,
}

impl Observer {
    fn new(
        containers: Arc<Containers>,
        node: NodeHandle,
        journal: Journal,
        hand_over: oneshot::Sender<AsyncFd<Trap>>,
    ) -> Observer {
        Observer {
            containers,
            node,
            journal,
            hand_over: Some(hand_over),
            written: None,
            confirmed: BTreeMap::new(),
            last_sample: Instant::now(),
        }
    }

    async fn run(mut self) {
        let mut list = self.containers.network.sleepers.subscribe();
        let mut rules = self.containers.network.rules.subscribe();
        loop {
            let newest = list.borrow_and_update().clone();
            let next = match newest {
                Some(sleepers) => self.follow(&sleepers).await,
                None => None,
            };
            tokio::select! {
                change = list.changed() => if change.is_err() { return },
                // The network may have been enabled.
                Ok(()) = rules.changed(), if self.written.is_none() => {}
                () = sleep_until(next.unwrap_or_else(Instant::now)), if next.is_some() => {}
            }
        }
    }

    /// Returns when it must be called again without a change.
    async fn follow(&mut self, sleepers: &Sleepers) -> Option<Instant> {
        let result = match self.write(sleepers).await {
            Ok(()) => self.observe(sleepers).await,
            Err(Error::NotEnabled) => return (!sleepers.is_empty()).then(|| next_tick(SAMPLE_INTERVAL)),
            Err(error) => Err(error),
        };
        self.journal.warn_while("idle services cannot scale to zero on this node", result.as_ref().err());
        if result.is_err() {
            self.keep_awake(sleepers);
            return Some(Instant::now() + RETRY_INTERVAL);
        }
        sleepers.values().any(|sleeper| sleeper.pid.is_some()).then(|| next_tick(SAMPLE_INTERVAL))
    }

    async fn write(&mut self, sleepers: &Sleepers) -> Result<(), Error> {
        if self.written.as_ref() == Some(sleepers) {
            return Ok(());
        }
        self.written = None;
        let opened = if sleepers.is_empty() { Ok(()) } else { self.open_trap() };
        // A trap that nobody reads would cut its task off.
        let can_trap = opened.is_ok();
        let all = targets_where(sleepers, |_| can_trap);
        let trapped = targets_where(sleepers, |sleeper| can_trap && sleeper.trap.is_some());
        let changed =
            call(self.containers.clone(), move |networks| networks.set_sleepers(&all, &trapped)).await;
        opened.and(changed)?;
        self.written = Some(sleepers.clone());
        Ok(())
    }

    /// Opens the trap, unless the waker already has it.
    fn open_trap(&mut self) -> Result<(), Error> {
        if self.hand_over.is_none() {
            return Ok(());
        }
        let trap = self.containers.networks.open_trap()?;
        // SAFETY: the `AsyncFd` owns the trap, whose socket therefore stays open while it is registered.
        let trap = unsafe { AsyncFd::register_with_interest(trap, Interest::READABLE) }.map_err(|error| {
            Error::Step { step: "wait for connections".to_string(), source: error.into() }
        })?;
        if let Some(waker) = self.hand_over.take() {
            // The waker runs as long as this loop does.
            let _ = waker.send(trap);
        }
        Ok(())
    }

    /// Reports on the sleepers that run. Their traps must be in force.
    async fn observe(&mut self, sleepers: &Sleepers) -> Result<(), Error> {
        self.confirmed.retain(|copy, trap| sleepers.get(copy).is_some_and(|it| it.trap == Some(*trap)));
        let mut due = BTreeMap::clone(sleepers);
        due.retain(|copy, sleeper| sleeper.pid.is_some() && !self.confirmed.contains_key(copy));
        if due.is_empty() {
            return Ok(());
        }

        let begun = Instant::now();
        let mut active = call(self.containers.clone(), Networks::visited_sleepers).await?;
        // The kernel may already have forgotten a packet that followed the last sample.
        let has_gap = self.last_sample.elapsed() > VISIT_MEMORY;
        self.last_sample = begun;
        let stopping = targets_where(&due, |sleeper| sleeper.trap.is_some());
        if !stopping.is_empty() {
            let connected =
                call(self.containers.clone(), move |networks| networks.connected_sleepers(&stopping)).await?;
            active.extend(connected);
        }

        for (copy, sleeper) in due {
            let is_active = has_gap || targets(&sleeper).iter().any(|target| active.contains(target));
            self.confirmed.extend(sleeper.trap.map(|trap| (copy, trap)));
            self.node.tell(Event::Sleeper { copy, event: observation(&sleeper, is_active) });
        }
        Ok(())
    }

    /// Keeps the running sleepers from stopping after a failure. Wakes the others if they may have no trap.
    fn keep_awake(&self, sleepers: &Sleepers) {
        for (&copy, sleeper) in sleepers.iter() {
            if sleeper.pid.is_some() {
                self.node.tell(Event::Sleeper { copy, event: observation(sleeper, true) });
            } else if self.written.is_none() {
                self.node.tell(Event::Sleeper { copy, event: SleeperEvent::ClientWaiting });
            }
        }
    }
}

fn observation(sleeper: &Sleeper, is_active: bool) -> SleeperEvent {
    match sleeper.trap {
        Some(trap) => SleeperEvent::Trapped { trap, is_active },
        None => SleeperEvent::Observed { is_active },
    }
}

fn targets_where(sleepers: &BTreeMap<CopyId, Sleeper>, is_meant: impl Fn(&Sleeper) -> bool) -> Targets {
    sleepers.values().filter(|sleeper| is_meant(sleeper)).flat_map(targets).collect()
}

/// Makes a blocking call in another thread.
async fn call<T: Send + 'static>(
    containers: Arc<Containers>,
    act: impl FnOnce(&Networks) -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    match spawn_blocking(move || act(&containers.networks)).await {
        Ok(result) => result,
        Err(error) => {
            Err(Error::Step { step: "access the packet rules".to_string(), source: io::Error::other(error) })
        }
    }
}
