//! Warns after `covey init` and `covey join` if the new node cannot give tasks an address.

use std::time::Duration;

use api::{calls, documents::node::Node};
use cli::{output::printable, say, session::Session};
use model::network::NetworkProblem;
use tokio::time::{sleep, timeout};

/// A node usually gets its first block right after its first report.
const TIMEOUT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Waits briefly until the node has a block of addresses or a problem. Prints the problem, and returns it.
pub(super) async fn check(node: &Node, session: &Session) -> Option<NetworkProblem> {
    let Ok(problem) = timeout(TIMEOUT, poll(node, session)).await else {
        say!(
            "covey: warning: could not confirm that this node has addresses for tasks; run `covey cell doctor`"
        );
        return None;
    };
    let problem = problem?;
    say!("covey: warning: this node gets no tasks with a private network: {}", printable(&problem.text));
    say!("hint: {}", printable(&problem.hint));
    Some(problem)
}

async fn poll(node: &Node, session: &Session) -> Option<NetworkProblem> {
    loop {
        let list = session.read(calls::ListNodes {}).await.ok();
        let own = list.into_iter().flat_map(|list| list.items).find(|other| other.id == node.id);
        if let Some(own) = own.filter(|own| !own.blocks.is_empty() || own.network_problem.is_some()) {
            return own.network_problem;
        }
        sleep(POLL_INTERVAL).await;
    }
}
