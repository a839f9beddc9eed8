use std::collections::BTreeMap;

use crate::scenarios::{
    fixture::{Cell, Task},
    network::names::{in_task, look_up},
};

/// Two virtual machines with their own kernels and cgroup v2 only. Jobs are found by their names. One machine loses power,
/// then both simultaneously, with all unsynced data: acknowledged jobs must survive.
#[test]
#[ignore = "slow: run by make long"]
fn acknowledged_jobs_survive_a_power_loss() {
    let cell = Cell::with_vms("vms", 2);
    let all = cell.hosts().unwrap();
    let web = cell.web_job("web", 2);
    cell.run("h2", &web);
    let before = cell.wait_running("h1", "web", 2, &all);
    for task in before.values() {
        assert!(cell.http_get(task, "/healthz").contains("200 OK"));
        let limits = cell.run_script(
            &task.node,
            &format!(
                "cd /sys/fs/cgroup$(sed -n 's/^0:://p' /proc/{}/cgroup); cat cpu.max memory.max pids.max",
                task.pid
            ),
        );
        let limits: Vec<&str> = limits.lines().collect();
        assert_eq!(limits[..2], ["5000 100000", "16777216"], "50m and 16MiB");
        assert!(limits[2].parse::<u32>().is_ok(), "a number of processes: {limits:?}");
    }

    tasks_reach_each_other(&cell, &before);
    names_work(&cell, &before);

    // With two nodes there is one voter, which is also the placer. The other node's agent is killed and restarted in
    // the cgroup of its service.
    let placer = cell.placer("h1");
    let victim = cell.others(&[&placer]).remove(0);
    let pids = cell.containers(&victim);
    cell.kill_agent(&victim).unwrap();
    cell.start_agent(&victim).unwrap();
    assert_eq!(cell.wait_running(&placer, "web", 2, &all), before);
    assert_eq!(cell.containers(&victim), pids, "the containers are not affected");

    // Then the host of that node loses power.
    let rest = [placer.clone()];
    assert!(before.values().any(|task| task.node == victim), "{before:?}");
    let id = |host: &str| {
        cell.nodes(&placer).unwrap().iter().find(|node| node["name"] == host).unwrap()["id"].clone()
    };
    let was = id(&victim);
    cell.crash(&victim).unwrap();
    let after = cell.wait_running(&placer, "web", 2, &rest);
    for (index, was) in before.iter().filter(|(_, task)| task.node == victim) {
        assert!(after[index].generation > was.generation);
    }
    cell.boot(&victim, None).unwrap();
    cell.wait_settled(&placer, &all);
    assert_eq!(id(&victim), was, "the node keeps the identity on its disk");
    cell.wait_containers(&placer, "web", 2);

    // Both hosts lose power right after a job was accepted. The loss of unsynced files shows that the page cache was
    // really lost.
    let next = cell.web_job("next", 2);
    let unsynced = |host: &str| cell.dir(host).join("data/unsynced").display().to_string();
    for host in &all {
        cell.run_script(host, &format!("echo lost > {}", unsynced(host)));
    }
    cell.submit(&victim, &next);
    all.iter().for_each(|host| cell.crash(host).unwrap());
    cell.power_on_all().unwrap();
    for host in &all {
        assert_eq!(
            cell.run_script(host, &format!("cat {} || true", unsynced(host))),
            "",
            "{host} has lost the unsynced file"
        );
    }
    all.iter().for_each(|host| cell.start_agent(host).unwrap());
    cell.wait_settled(&victim, &all);
    cell.wait_running(&victim, "next", 2, &all);
    cell.wait_running(&placer, "web", 2, &all);
}

/// The mesh works on Debian's kernel: each of two tasks on different machines connects to the other's own address.
fn tasks_reach_each_other(cell: &Cell, web: &BTreeMap<u64, Task>) {
    assert_ne!(web[&0].node, web[&1].node);
    for (client, server) in [(&web[&0], &web[&1]), (&web[&1], &web[&0])] {
        let address = server.http();
        let request =
            format!("curl -s -m 20 -o /dev/null -w '%{{http_code}}' http://{address}/healthz || true");
        cell.wait(&format!("the task on {} reaches {address}", client.node), || {
            let status = in_task(cell, client, &request);
            if status == "200" { Ok(()) } else { Err(status) }
        });
    }
}

/// Debian's kernel and its modules suffice for names: from a task in the node's network, from one in a private network and
/// from the node, over TCP and UDP, also after another program has removed all packet rules.
fn names_work(cell: &Cell, web: &BTreeMap<u64, Task>) {
    cell.run("h1", &cell.host_network_job("own", 1, "require = [\"rack=r1\"]"));
    let own = cell.wait_running("h1", "own", 1, &["h1".to_owned()])[&0].clone();
    // The image has no UDP server, but nothing else uses the UDP ports of its tasks.
    for task in web.values() {
        let serve = "alarm 900; $s->send(\"seen\") while defined $s->recv($_, 9)";
        let socket = format!("$s = IO::Socket::INET->new(LocalPort => {}, Proto => \"udp\")", task.port);
        let enter = format!("nsenter --net=/proc/{}/ns/net", task.pid);
        let script = format!("{enter} perl -MIO::Socket::INET -e '{socket}; {serve}' > /dev/null 2>&1 &");
        cell.run_script(&task.node, &script);
    }
    let here = web.values().find(|task| task.node == "h1").unwrap();
    let address = look_up(cell, &own, "web");
    let ask = |to: &str| {
        let udp = format!("IO::Socket::INET->new(PeerAddr => q({to}), PeerPort => 80, Proto => q(udp))");
        format!(
            "curl -s -m 20 -o /dev/null -w '%{{http_code}} ' http://{to}/healthz || true; \
             perl -MIO::Socket::INET -e 'alarm 20; my \\$s = {udp}; \\$s->send(q(?)); \\$s->recv(my \\$a, 9); print \\$a' || true"
        )
    };
    let all_work = || {
        let seen = [
            in_task(cell, &own, &ask("web")),
            in_task(cell, here, &ask("web")),
            cell.run_script("h1", &ask(&address).replace("\\$", "$")),
        ];
        if seen.iter().all(|answers| answers == "200 seen") { Ok(()) } else { Err(format!("{seen:?}")) }
    };
    cell.wait("a task in a private network, one in the node's and the node itself reach `web`", all_work);
    cell.run_script("h1", "nft flush ruleset");
    cell.wait("the same after the packet rules were removed", all_work);
    cell.covey("h1", &["stop", "own"]).unwrap();
    cell.wait_containers("h1", "web", 2);
}
