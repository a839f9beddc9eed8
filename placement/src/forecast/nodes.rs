//! Simulated nodes that carry out every order.

use std::{collections::BTreeSet, mem::take};

use model::{
    change::growth,
    ids::{Generation, NodeId, TaskKey, Version},
    job::Template,
    task::{Report, State, TaskSpec},
};

use crate::{
    intent::Intent,
    plan::Plan,
    view::{NodeStatus, NodeView, View},
};

/// Carries out a plan's orders to nodes; its entries for the ledger are left to the caller. New copies get generations from `next` on.
/// Returns the nodes that have changed.
pub fn carry_out(view: &mut View, plan: &Plan, next: &mut Generation) -> BTreeSet<NodeId> {
    let changed = begin_orders(view, plan, next);
    stopped(plan).for_each(|(id, key)| finish_stop(view, id, key));
    changed
}

/// The copies that a plan stops or preempts, with their nodes.
pub(super) fn stopped(plan: &Plan) -> impl Iterator<Item = (NodeId, TaskKey)> {
    let victims =
        plan.offers.iter().flat_map(|offer| offer.victims.iter().map(|victim| (offer.node, victim.key)));
    plan.stops.iter().map(|stop| (stop.node, stop.key)).chain(victims)
}

/// Ends a copy that is being stopped, unless another one has replaced it.
pub(super) fn finish_stop(view: &mut View, id: NodeId, key: TaskKey) {
    if let Some(node) = view.nodes.get_mut(&id).filter(|node| node.stops.contains_key(&key)) {
        end(node, key);
    }
}

/// Like [`carry_out`], but the [`stopped`] copies keep their resources until [`finish_stop`].
pub(super) fn begin_orders(view: &mut View, plan: &Plan, next: &mut Generation) -> BTreeSet<NodeId> {
    plan.stops.iter().for_each(|stop| view.begin_move(stop.key, stop.node));
    plan.forgets.iter().for_each(|(id, key)| view.note_forget(*key, *id));
    let mut changed = BTreeSet::new();
    let mut on = |id: NodeId, order: &dyn Fn(&mut NodeView)| {
        changed.insert(id);
        view.nodes.get_mut(&id).into_iter().for_each(order);
    };
    for stop in &plan.stops {
        on(stop.node, &|node| node.stops.extend([(stop.key, stop.generation)]));
    }
    view.destinations.extend(plan.destinations.iter().copied());
    for (id, key) in &plan.forgets {
        on(*id, &|node| end(node, *key));
    }
    for keep in &plan.keeps {
        on(keep.node, &|node| node.sent_keeps.extend([(keep.key, keep.generation)]));
    }
    for (id, key, _) in &plan.releases {
        on(*id, &|node| node.note_release(*key));
    }
    for (id, key, _) in &plan.cancels {
        on(*id, &|node| change(node, *key, |copy| copy.successor = None));
    }
    for (id, key, _) in &plan.ended_gates {
        on(*id, &|node| change(node, *key, |copy| copy.gate = None));
    }
    for restart in &plan.restarts {
        on(restart.node, &|node| change(node, restart.key, |copy| copy.restart_at = restart.at));
    }
    for planned in &plan.updates {
        on(planned.node, &|node| update(node, planned.key, planned.version, &planned.spec));
    }
    for offer in &plan.offers {
        for victim in &offer.victims {
            on(offer.node, &|node| node.stops.extend([(victim.key, victim.generation)]));
            view.moving.insert(victim.key, offer.node);
            view.preempted.insert(victim.key);
        }
        on(offer.node, &|node| start(node, running(offer.key, *next, offer.version, &offer.spec)));
        view.moving.remove(&offer.key);
        view.predecessors.remove(&offer.key);
        view.destinations.remove(&offer.key);
        view.preempted.remove(&offer.key);
        next.seq += 1;
    }
    changed
}

/// Completes the orders already sent to connected nodes. Orders that the next plan can reissue are simply
/// dropped.
pub(super) fn finish_orders(view: &mut View, intent: &Intent) {
    view.completing.clear();
    view.sent_steps.clear();
    view.brake = None;
    view.leases.clear();
    for node in view.nodes.values_mut().filter(|node| node.status == NodeStatus::Live) {
        let mut victims: Vec<_> =
            node.tasks.values_mut().flat_map(|copy| take(&mut copy.waits_for)).collect();
        victims.extend(node.offers.values().flat_map(|offer| &offer.victims));
        // Drop offers for tasks in allocs. The next plan reissues them for whichever alloc exists by then.
        node.offers.retain(|_, offer| offer.alloc.is_none());
        let successors = node.tasks.values().filter_map(|copy| {
            let next = copy.successor.as_ref().filter(|next| next.failures == 0)?;
            let is_on_trial = matches!(next.state, State::Starting | State::Running);
            is_on_trial.then_some((copy.key, next.generation, next.version))
        });
        let offers =
            take(&mut node.offers).into_iter().map(|(key, offer)| (key, offer.generation, offer.version));
        for (key, generation, version) in successors.chain(offers).collect::<Vec<_>>() {
            if !node.is_stopping(key, generation)
                && let Some(Ok(spec)) = intent.by_uid(key.uid).map(|wanted| wanted.spec(key.index))
            {
                start(node, running(key, generation, version, &spec));
                view.moving.remove(&key);
            }
        }
        let stopping = node.tasks.values().filter(|copy| {
            node.is_leaving(copy)
                || victims.iter().any(|victim| (victim.key, victim.generation) == (copy.key, copy.generation))
        });
        for key in stopping.map(|copy| copy.key).collect::<Vec<_>>() {
            end(node, key);
        }
        node.sent_forgets.clear();
        node.sent_cancels.clear();
        node.sent_restarts.clear();
        node.sent_updates.clear();
        for copy in node.tasks.values_mut().filter(|copy| will_become_ready(copy)) {
            let template = intent.by_uid(copy.key.uid).and_then(|wanted| wanted.template(copy.key.index));
            copy.healthy = copy.healthy.or(template.is_some_and(Template::is_checked).then_some(true));
            copy.state = State::Running;
            copy.ready = true;
            copy.watched = true;
            copy.settling_ms = None;
            copy.replaces = None;
        }
    }
}

/// Makes a copy that was just started ready, or not ready yet.
pub(super) fn set_ready(view: &mut View, id: NodeId, key: TaskKey, is_ready: bool) {
    if let Some(copy) = view.nodes.get_mut(&id).and_then(|node| node.tasks.get_mut(&key)) {
        copy.state = if is_ready { State::Running } else { State::Starting };
        copy.ready = is_ready;
        copy.watched = is_ready;
    }
}

/// Whether the copy can be expected to become ready.
fn will_become_ready(copy: &Report) -> bool {
    match copy.state {
        State::Running => copy.healthy != Some(false),
        State::Starting => copy.failures == 0 && copy.exit.is_none(),
        _ => false,
    }
}

fn change(node: &mut NodeView, key: TaskKey, change: impl FnOnce(&mut Report)) {
    if let Some(copy) = node.tasks.get_mut(&key) {
        change(copy);
    }
}

/// Adds a copy to the node, and ends any copy there that it replaces.
fn start(node: &mut NodeView, copy: Report) {
    end(node, copy.key);
    node.sent_keeps.insert(copy.key, copy.generation);
    // Simulated tasks have no image.
    if let Some(info) = node.info.as_mut().filter(|_| !copy.digest.is_empty()) {
        info.images.insert(copy.digest.clone());
    }
    if copy.alloc.is_none() {
        node.allocations.add(copy.band, &copy.request, &copy.reservation);
        node.allocations.predicted.iter_mut().for_each(|predicted| predicted.peak.add(&copy.reservation));
    }
    node.tasks.insert(copy.key, copy);
}

fn end(node: &mut NodeView, key: TaskKey) {
    if let Some(copy) = node.remove_task(key) {
        let inside: Vec<_> = node.tasks_in(&copy).map(|task| task.key).collect();
        inside.into_iter().for_each(|task| end(node, task));
        if copy.state.holds_resources() && copy.alloc.is_none() {
            node.allocations.remove(copy.band, &copy.request, &copy.reservation);
        }
        node.refusals.retain(|_, refusal| !refusal.for_capacity);
    }
    node.offers.remove(&key);
    node.stops.remove(&key);
}

fn update(node: &mut NodeView, key: TaskKey, version: Version, spec: &TaskSpec) {
    let Some(copy) = node.tasks.get_mut(&key) else { return };
    // A node reserves no more than the limit.
    let unreserved = growth(&spec.request, &copy.reservation);
    let added = growth(&copy.request, &spec.request);
    if copy.alloc.is_none() {
        node.allocations.remove(copy.band, &growth(&spec.request, &copy.request), &unreserved);
        node.allocations.add(copy.band, &added, &added);
        node.allocations.predicted.iter_mut().for_each(|predicted| predicted.peak.add(&added));
    }
    copy.reservation.sub(&unreserved);
    copy.reservation.add(&added);
    copy.version = version;
    copy.priority = spec.priority;
    copy.request = spec.request.clone();
    if copy.sizing.automatic != spec.sizing.automatic {
        copy.sizing = spec.sizing;
    }
}

/// The report of a copy that is ready and has passed its watch.
fn running(key: TaskKey, generation: Generation, version: Version, spec: &TaskSpec) -> Report {
    let number = |name: &str| spec.container.container_ports.get(name).copied().unwrap_or(0);
    Report {
        state: State::Running,
        ports: spec.ports.iter().map(|name| (name.clone(), number(name))).collect(),
        healthy: spec.is_checked().then_some(true),
        ready: true,
        watched: true,
        ..Report::starting(key, generation, version, spec)
    }
}
