//! The fixes of `why` against a search over all single and paired changes, on random cells.
//!
//! Nothing of `why` or of its forecast is used here: the costs mirror `Remedy::cost`, and commands are read as text and
//! carried out by the tests' own nodes. `WHY_CELLS` and `WHY_SEED` select other cells.

use ledger::{Answer, Command, Entry, Expect};
use model::{
    ids::NodeId,
    job::{Band, Job},
    resources::{CPU, MEMORY},
};
use serde_json::{Value, json};

use crate::world::{World, job};

struct Dice(u64);

impl Dice {
    fn below(&mut self, limit: u64) -> u64 {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) % limit
    }

    fn job(&mut self, size: u64) -> Value {
        let priority = [30, 50, 120, 150, 150, 180, 250, 250][self.below(8) as usize];
        let require: Vec<&str> =
            ["disk=ssd", "zone=a", "arch=arm"].into_iter().filter(|_| self.below(4) == 0).collect();
        json!({"band": band(priority), "priority": priority, "count": 1 + self.below(4), "require": require,
               "task.cpu": format!("{}m", 250 * (1 + self.below(size))), "task.memory": format!("{}MiB", 512 * (1 + self.below(size)))})
    }
}

fn band(priority: u32) -> Band {
    Band::ALL[priority as usize / 100]
}

/// Generates a settled cell in which tasks of me/web are pending. Other jobs may have pending tasks too.
fn random_cell(dice: &mut Dice) -> World {
    loop {
        let names = &["n1", "n2", "n3", "n4", "n5"][..2 + dice.below(4) as usize];
        let nodes: Vec<_> =
            names.iter().map(|name| (*name, 2 << dice.below(2), 4 << dice.below(2))).collect();
        let mut world = World::new(&nodes);
        for id in 1..=nodes.len() as u64 {
            world.node(id).draining = dice.below(7) == 0;
            for (label, values) in [("disk", ["ssd", "hdd"]), ("zone", ["a", "b"]), ("arch", ["arm", "x86"])]
            {
                world.label(id, label, values[dice.below(2) as usize]);
            }
        }
        for other in 0..1 + dice.below(5) {
            settle(world.submit("you", &format!("j{other}"), dice.job(8)));
        }
        if !settle(world.submit("me", "web", dice.job(12))) {
            return world;
        }
    }
}

/// Carries out plans until the cell is at rest. Returns whether all tasks of me/web run then.
fn settle(world: &mut World) -> bool {
    for _ in 0..200 {
        let plan = world.plan();
        if plan.is_empty() {
            let Some(web) = world.ledger.jobs.get(&job("me", "web")) else { return false };
            return world.at("me", "web").len() == web.count() as usize
                && plan.blocked.keys().all(|key| key.uid != web.uid);
        }
        world.obey(&plan);
        let offers = plan.offers.iter().map(|new| (new.node, new.key, new.spec.priority));
        for (node, key, priority) in
            offers.chain(plan.updates.iter().map(|new| (new.node, new.key, new.spec.priority)))
        {
            if let Some(copy) = world.node(node.0).tasks.get_mut(&key) {
                copy.priority = priority;
                copy.watched = true;
            }
        }
    }
    panic!("the cell does not come to rest");
}

fn web(world: &World) -> Job {
    Job::clone(&world.ledger.jobs[&job("me", "web")].job().unwrap())
}

/// Carries out command lines. Returns their cost if all tasks of me/web run afterwards.
fn cost_if_it_works(before: &World, lines: &str) -> Option<u32> {
    let mut world = before.clone();
    let mut cost = 0;
    let mut runs = false;
    let id = |name: &str| name[1..].parse::<u64>().unwrap();
    for line in lines.split(" && ") {
        let words: Vec<&str> = line.split(' ').map(|word| word.trim_matches('\'')).collect();
        let pairs = words[3..].iter().filter_map(|word| word.split_once('='));
        match words[..] {
            ["covey", "node", "undrain", node] => (world.node(id(node)).draining, cost) = (false, cost + 5),
            ["covey", "node", "label", node, ..] => pairs.for_each(|(label, value)| {
                world.operator_label(id(node), label, Some(value));
                cost += 5;
            }),
            ["covey", "stop", other, ..] => {
                let other = job("you", other.strip_prefix("you/")?);
                cost += 200 + world.ledger.jobs[&other].job().unwrap().priority;
                world.entry(Command::Stop { job: other, index: None });
            }
            ["covey", "scale", "web", ..] => {
                world.entry(Command::Scale {
                    job: job("me", "web"),
                    count: words[3].parse().ok()?,
                    expect: Expect::Any,
                });
                cost += 90;
            }
            ["covey", "set", "web", ..] => set(&mut world, pairs)?,
            _ => panic!("unknown command: {line}"),
        }
        runs = settle(&mut world);
    }
    let old = web(before);
    let new = web(&world);
    for (was, now) in [CPU, MEMORY].map(|name| (old.task.request.get(name), new.task.request.get(name))) {
        cost += if now < was { 10 + 2 * (20 * (was - now)).div_ceil(was) as u32 } else { 0 };
    }
    cost += if new.priority > old.priority { raise_cost(&old, new.priority) } else { 0 };
    runs.then_some(cost + 20 * (old.require.len() - new.require.len()) as u32)
}

fn raise_cost(old: &Job, priority: u32) -> u32 {
    100 + (priority - old.priority).div_ceil(10) + if band(priority) == old.band { 0 } else { 50 }
}

/// `drop=CONSTRAINT` is this test's way to remove one constraint.
fn set<'a>(world: &mut World, values: impl Iterator<Item = (&'a str, &'a str)>) -> Option<()> {
    let record = &world.ledger.jobs[&job("me", "web")];
    let mut document = record.document.value();
    let images = record.images.clone();
    for (key, value) in values {
        match key {
            "drop" => document["require"].as_array_mut()?.retain(|kept| kept != value),
            _ => {
                *key.split('.').fold(&mut document, |outer, step| &mut outer[step]) =
                    serde_json::from_str(value).unwrap_or(json!(value))
            }
        }
    }
    let submit = Command::submit(job("me", "web"), document, images, Expect::Any);
    matches!(world.ledger.apply(world.ledger.applied + 1, &Entry::new(None, 0, submit)), Answer::Done { .. })
        .then_some(())
}

/// All single changes with their costs. Those in one list are degrees of the same change, the strongest last.
fn changes(world: &World) -> Vec<Vec<(u32, String)>> {
    let web = web(world);
    let cuts = |key: &str, was: u64, unit: &str| {
        let cut = |steps: u64| {
            (
                10 + 2 * steps as u32,
                format!("covey set web task.{key}={}{unit}", (was * (20 - steps)).div_ceil(20).max(1)),
            )
        };
        (1..=20).map(cut).collect()
    };
    let mut all: Vec<Vec<_>> = vec![
        cuts("cpu", web.task.request.get(CPU), "m"),
        cuts("memory", web.task.request.get(MEMORY) >> 20, "MiB"),
    ];
    let raise =
        |new: u32| (raise_cost(&web, new), format!("covey set web band={} priority={new}", band(new)));
    all.push((web.priority + 1..300).filter(|new| new % 10 == 0 || new % 100 == 99).map(raise).collect());
    all.extend(web.require.iter().map(|constraint| vec![(20, format!("covey set web drop={constraint}"))]));
    for (NodeId(id), node) in &world.view.nodes {
        all.extend(node.draining.then(|| vec![(5, format!("covey node undrain n{id}"))]));
        let missing =
            web.require.iter().filter(|c| c.label != "arch" && node.label(&c.label) != Some(&c.values[0]));
        all.extend(missing.map(|label| vec![(5, format!("covey node label n{id} {label}"))]));
    }
    for (other, record) in world.ledger.jobs.iter().filter(|(other, _)| other.owner == "you") {
        let priority = record.job().unwrap().priority;
        all.extend((priority <= web.priority).then(|| vec![(200 + priority, format!("covey stop {other}"))]));
    }
    all
}

/// The cheapest single change or pair that works. A pair is skipped if it does not work in its strongest degrees.
fn brute_force(world: &World) -> Option<(u32, String)> {
    let changes = changes(world);
    let both = |a: &(u32, String), b: &(u32, String)| {
        (a.0 + b.0, format!("{} && {}", a.1, b.1).replace(" && covey set web", ""))
    };
    let mut groups = changes.clone();
    for (at, one) in changes.iter().enumerate() {
        let pairs = |other: &Vec<_>| {
            one.iter().flat_map(|a| other.iter().map(|b| both(a, b)).collect::<Vec<_>>()).collect()
        };
        groups.extend(changes[at + 1..].iter().map(pairs));
    }
    let mut all: Vec<_> = groups
        .iter()
        .enumerate()
        .flat_map(|(at, group)| group.iter().map(move |change| (change, at)))
        .collect();
    all.sort();
    let works = |change: &(u32, String)| cost_if_it_works(world, &change.1).is_some();
    let mut can_work = vec![None; groups.len()];
    let found = all.into_iter().find(|(change, at)| {
        *can_work[*at].get_or_insert_with(|| works(groups[*at].last().unwrap())) && works(change)
    });
    found.map(|(change, _)| change.clone())
}

#[test]
#[ignore = "slow: run by make long"]
fn the_first_fix_is_as_cheap_as_the_best_of_all_single_and_paired_changes() {
    let number = |name: &str, usual: u64| std::env::var(name).map_or(usual, |text| text.parse().unwrap());
    let cells = number("WHY_CELLS", 200);
    let mut dice = Dice(number("WHY_SEED", 1));
    let mut equal = 0;
    let mut cheaper = 0;
    let mut worse = 0;
    let mut beyond_pairs = 0;
    let mut solved = 0;
    let mut fixes = 0;
    let mut work = 0;
    while equal + cheaper + worse < cells {
        let world = random_cell(&mut dice);
        let mut found = world.why("me", "web", None).fixes;
        fixes += found.len();
        found.retain(|fix| cost_if_it_works(&world, &fix.command) == Some(fix.cost));
        work += found.len();
        // With a lower count the tasks do not wait any more, but they do not run either.
        let first = found.iter().find(|fix| !fix.command.starts_with("covey scale"));
        match (first, brute_force(&world)) {
            (_, None) => (beyond_pairs, solved) = (beyond_pairs + 1, solved + u32::from(first.is_some())),
            (Some(fix), Some((best, _))) if fix.cost == best => equal += 1,
            (Some(fix), Some((best, _))) if fix.cost < best => cheaper += 1,
            (_, Some(best)) => {
                println!("why: {first:?}\n  brute force: {best:?}");
                worse += 1;
            }
        }
    }
    println!("{cells} cells: {equal} equal, {cheaper} cheaper (three or more changes), {worse} worse");
    println!("{beyond_pairs} further cells that no pair of changes mends: why has a fix for {solved}");
    println!("{work} of {fixes} fixes work, at the cost that they name");
    assert!(100 * (equal + cheaper) >= 95 * cells && 100 * work >= 98 * fixes);
}
