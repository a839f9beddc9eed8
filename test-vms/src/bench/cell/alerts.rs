//! Time from the moment at which the condition of an alert becomes true until a webhook has it, with a power loss in between.

use std::collections::BTreeSet;
use std::thread::sleep;
use std::time::{Duration, Instant};

use test_vms::webhook::Webhook;
use test_vms::{Error, Result};

use super::{Cell, timed, wait};
use crate::report::{Series, show_check, show_with_worst};

const GOAL: Duration = Duration::from_secs(30);
/// The interval of the metrics, and the rule's `for`, have their defaults: 10 s each.
const RULE: &str = "metrics = { http = '/vars', port = 'http' }\n[[alert]]\nname = 'full'\nmetric = 'hello_kept_bytes'\nabove = 0\n";

/// In turn, the victim is the placer, which evaluates the rule, and the task's node, which reads the metric.
pub(crate) fn run(count: usize) -> Result<bool> {
    let (cell, _) = Cell::up()?;
    let safe = cell.others(&cell.placer("h1")?)[0].to_owned();
    let hook = Webhook::start(&cell, &safe)?;
    let file = cell
        .file("hook.toml", &format!("receiver = [{{ name = 'hook', webhook = 'http://{}/' }}]", hook.at))?;
    cell.covey(&safe, &["alert", "set", &file.display().to_string()])?;
    let mut all = ["the placer is lost", "the task's node is lost"].map(Series::new);
    for round in 0..2 * count {
        let (placer, which) = (cell.placer(&safe)?, round % 2);
        // The webhook's host keeps its power. If it is the placer, its agent is killed.
        let node = cell.others(&placer).into_iter().find(|host| *host != safe).unwrap_or_default();
        let victim = if which == 0 { placer.as_str() } else { node };
        let known = hook.messages("full").len();
        let begun = make_true(&cell, &safe, node)?;
        // From before the first reading until just before the alert is due.
        let delay = Duration::from_secs([12, 2, 17, 7][round / 2 % 4]);
        if which == 0 {
            sleep(delay);
        } else {
            // A task that is lost before anybody has read its metrics leaves no trace. Then `node-gone` fires.
            wait("the condition is known", || {
                let list = cell.json(&safe, &["alert", "ls"])?;
                let mut items = list["items"].as_array().into_iter().flatten();
                if items.any(|it| it["rule"] == "full") { Ok(()) } else { Err(list.to_string()) }
            })?;
        }
        if victim == safe {
            cell.kill_agent(victim)?
        } else {
            cell.crash(victim)?
        }
        let next = |status: &str| {
            wait(&format!("the webhook gets `{status}`"), || {
                let new = hook.messages("full").split_off(known);
                new.iter().find(|(_, it)| it["status"] == status).map(|(at, _)| *at).ok_or(format!("{new:?}"))
            })
        };
        all[which].push(next("firing")?.duration_since(begun));
        if victim == safe {
            cell.start_agent(victim)?
        } else {
            cell.boot(victim, None)?
        }
        cell.wait_whole()?;
        cell.stop(&safe, "web")?;
        next("resolved")?;
    }
    let ids: BTreeSet<String> = hook.messages("full").iter().map(|(_, it)| it["id"].to_string()).collect();
    let met = all.into_iter().fold(true, |met, series| met & show_with_worst(&[series], [GOAL; 2]));
    Ok(met & show_check("each was sent and resolved, with one id", ids.len() == 1, &format!("{ids:?}")))
}

/// Runs the job on `node`, where it stays, and makes its condition true. Returns when that was.
fn make_true(cell: &Cell, through: &str, node: &str) -> Result<Instant> {
    let path = cell.job("web", 1)?;
    let job = std::fs::read_to_string(&path).map_err(Error::file("read", &path))?;
    cell.submit(through, "web.toml", &format!("require = ['node={node}']\n{job}{RULE}"), &["--wait"])?;
    // A new task is read more often.
    wait("the task was read three times", || {
        let shown = cell.json(through, &["metrics", "web/0"])?;
        if shown["times_ms"][2].is_null() { Err(shown.to_string()) } else { Ok(()) }
    })?;
    let port = cell.json(through, &["task", "web/0"])?["ports"]["http"].take();
    let mut curl = cell.exec(node, "curl")?;
    let begun = Instant::now();
    timed(curl.args(["-sf", "--noproxy", "*", &format!("http://127.0.0.1:{port}/alloc?mib=1")]))?;
    Ok(begun)
}
