#![allow(clippy::unwrap_used)]

use super::*;
use crate::network::services::fixtures::*;

fn leaving() -> OwnTask {
    OwnTask { phase: Phase::Leaving, ..own(10) }
}

fn unready() -> OwnTask {
    OwnTask { phase: Phase::Unready, ..own(10) }
}

fn redirect(from: SocketAddrV4, to: SocketAddrV4) -> BTreeMap<SocketAddrV4, Redirect> {
    [(from, Redirect { to, only_balanced: false })].into()
}

fn redirects_of(task: OwnTask, service: &Service) -> BTreeMap<SocketAddrV4, Redirect> {
    Redirects::default().update(&local(&[task], service), &peers(&[]), 0)
}

#[test]
fn late_connections_go_to_another_task_until_the_address_has_a_ready_one() {
    let mut redirects = Redirects::default();
    let mut update =
        |own: &[OwnTask], listed: &Service| redirects.update(&local(own, listed), &peers(&[]), 0);
    let from = at(1, 10, ALL_PORTS);
    let all = service(&[(1, 10), (2, 20), (3, 30)]);
    assert!(update(&[own(10)], &all).is_empty());
    assert_eq!(update(&[leaving()], &all), redirect(from, at(2, 20, ALL_PORTS)));
    assert_eq!(update(&[], &all), redirect(from, at(2, 20, ALL_PORTS)));
    // That task leaves too.
    let last = service(&[(3, 30)]);
    assert_eq!(update(&[], &last), redirect(from, at(3, 30, ALL_PORTS)));
    let balanced = Redirect { to: at(3, 30, ALL_PORTS), only_balanced: true };
    assert_eq!(update(&[unready()], &last), [(from, balanced)].into());
    assert!(update(&[own(10)], &last).is_empty());
}

#[test]
fn a_task_that_restarts_in_place_has_a_redirect_but_a_new_task_has_none() {
    let mut redirects = Redirects::default();
    let listed = service(&[(2, 20)]);
    let mut update = |task, now_ms| redirects.update(&local(&[task], &listed), &peers(&[]), now_ms);
    for task in [unready(), unready(), own(10)] {
        assert!(update(task, 0).is_empty());
    }
    for now_ms in [0, REDIRECT_MS - 1] {
        assert!(update(unready(), now_ms)[&at(1, 10, ALL_PORTS)].only_balanced);
    }
    assert!(update(unready(), REDIRECT_MS).is_empty());
}

#[test]
fn a_task_of_another_job_ends_the_redirect_of_its_address_at_once() {
    let mut redirects = Redirects::default();
    let listed = service(&[(2, 20)]);
    redirects.update(&local(&[leaving()], &listed), &peers(&[]), 0);
    let mut known = local(&[], &listed);
    known.tasks.insert(JobKey { name: "other".parse().unwrap(), ..job() }, vec![unready()]);
    assert!(redirects.update(&known, &peers(&[]), 0).is_empty());
}

#[test]
fn a_redirect_ends_a_minute_after_its_task() {
    let mut redirects = Redirects::default();
    let listed = service(&[(2, 20)]);
    redirects.update(&local(&[leaving()], &listed), &peers(&[]), 0);
    assert_eq!(redirects.update(&local(&[], &listed), &peers(&[]), 5).len(), 1);
    assert_eq!(redirects.next_ms(), Some(5 + REDIRECT_MS));
    assert!(redirects.update(&local(&[], &listed), &peers(&[]), 5 + REDIRECT_MS).is_empty());
    assert_eq!(redirects.next_ms(), None);
}

#[test]
fn a_client_that_asks_for_a_distinct_task_does_not_get_another() {
    let all = redirects_of(OwnTask { is_distinct: true, ..leaving() }, &service(&[(2, 20)]));
    assert!(all[&at(1, 10, ALL_PORTS)].only_balanced);
}

#[test]
fn the_whole_address_of_a_node_is_never_part_of_a_redirect() {
    let listed = service(&[(2, 20)]);
    let from_host = redirects_of(OwnTask { address: None, ..leaving() }, &listed);
    assert_eq!(from_host, redirect(at(1, 1, PG), at(2, 20, PG)));
    let to_host = redirects_of(leaving(), &on_host(listed, 20_002));
    assert_eq!(to_host, redirect(at(1, 10, PG), at(2, 1, 20_002)));
}

#[test]
fn late_clients_of_an_old_version_reach_the_port_of_the_new_one() {
    let mut listed = service(&[(3, 30)]);
    listed.ports.insert("new".into(), Some(80));
    listed.endpoints.get_mut(&30).unwrap().ports.insert("new".into(), 3000);
    listed.moved_ports = vec![(80, PG)];
    assert_eq!(redirects_of(leaving(), &listed)[&at(1, 10, PG)].to, at(3, 30, 3000));
}

#[test]
fn only_a_bounded_number_of_ended_tasks_keep_their_redirects() {
    let mut redirects = Redirects::default();
    let mut last = BTreeMap::new();
    for port in 1..=300 {
        let task = OwnTask { address: None, ports: [("pg".into(), port)].into(), ..own(10) };
        last = redirects.update(&local(&[task], &service(&[])), &peers(&[]), 0);
    }
    assert!(last.keys().map(SocketAddrV4::port).eq(300 - MAX_ENDED as u16..300));
    assert!(last.values().all(|redirect| redirect.to == at(1, 1, 300)));
}
