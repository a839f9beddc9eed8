//! Forms that are common in published Compose files.

use compose::Facts;
use serde_json::{Value, json};

use crate::{Rejected, assert_converted, job, notes, one, stack, with};

/// Converts the mounts of a service in a file that defines the volume `v`.
fn mounts(items: &str, definition: &str) -> Result<Value, Rejected> {
    let text = format!("{}volumes: {{ v: {definition} }}", one(&format!("volumes: [{items}]")));
    let stack = with(&[("c.yaml", &text)], &Facts::default(), |_| {})?;
    Ok(job(&stack, "shop-a")["task"]["volumes"].clone())
}

#[test]
fn a_volume_may_have_two_paths_but_two_volumes_never_become_one() {
    let at = |path: &str| json!({"name": "v", "path": path, "of_stack": true});
    assert_eq!(mounts("'v:/a', 'v:/b'", "{}").unwrap(), json!([at("/a"), at("/b")]));
    assert_eq!(mounts("'/srv:/a/', 'v:/a'", "{}").unwrap(), json!([at("/a")]));
    let anonymous = mounts("/x/y, /x-y", "{}").unwrap();
    assert_eq!(anonymous[0]["name"], "a-x-y");
    assert!(anonymous[1]["name"].as_str().unwrap().starts_with("a-x-y-"), "{anonymous}");
}

#[test]
fn driver_options_may_be_empty_or_a_bind() {
    let convert = |options: &str| mounts("'v:/a'", &format!("{{ driver_opts: {{ {options} }} }}"));
    assert_eq!(convert("type: '', o: '', device: ''").unwrap()[0]["name"], "v");
    assert_eq!(convert("type: none, o: bind, device: /srv").unwrap()[0]["write"], true);
    assert_eq!(
        convert("type: none, o: 'rbind,ro', device: /srv").unwrap(),
        json!([{"host": "/srv", "path": "/a", "stay": true}])
    );
    assert!(convert("type: cifs, device: //nas/a").unwrap_err().report.contains("volume drivers"));
}

#[test]
fn an_nfs_share_is_recognised_in_its_usual_spellings() {
    let convert = |options: &str| mounts("'v:/a'", &format!("{{ driver_opts: {{ {options} }} }}"));
    for options in [
        "type: nfs, o: addr=nas, device: ':/b'",
        "type: nfs4, o: 'rw,addr=nas', device: /b",
        "type: nfs, device: 'nas:/b'",
    ] {
        assert_eq!(convert(options).unwrap(), json!([{"nfs": "nas:/b", "path": "/a"}]), "{options}");
    }
    assert_eq!(
        convert("type: nfs, o: 'addr=fd00::1,ro,nfsvers=4,soft', device: ':/'").unwrap(),
        json!([{"nfs": "[fd00::1]:/", "path": "/a", "read_only": true, "options": "nfsvers=4,soft"}])
    );
    assert!(convert("type: nfs, device: ':/b'").unwrap_err().report.contains("names no server"));
}

#[test]
fn nocopy_keeps_a_volume_empty() {
    for item in ["'v:/a:nocopy'", "{ type: volume, source: v, target: /a, volume: { nocopy: true } }"] {
        assert_eq!(mounts(item, "{}").unwrap()[0]["no_copy"], true);
    }
    assert!(mounts("'v:/a'", "{}").unwrap()[0]["no_copy"].is_null());
}

#[test]
fn a_service_may_mount_a_subpath_of_a_volume() {
    let item = "{ type: volume, source: v, target: /a, volume: { subpath: b/c } }";
    assert_eq!(mounts(item, "{}").unwrap()[0]["subpath"], "b/c");
}

#[test]
fn a_long_range_is_published_without_displacing_other_ports() {
    let keys = "ports: ['5000-5100:5000-5100', '9000:9000'], x-covey: {domain: a.org=5099}";
    assert_converted(&[
        (keys, "/publish/100", json!("5100:5100")),
        (keys, "/task/ports/30", json!("p5099=5099")),
        (keys, "/task/ports/31", json!("p9000=9000")),
        (keys, "/task/ports/32", Value::Null),
    ]);
}

#[test]
fn names_and_devices_that_docker_accepts_are_converted() {
    assert_converted(&[
        ("hostname: mail.example.org.", "/task/hostname", json!("mail.example.org")),
        ("runtime: nvidia", "/task/resources/gpu", json!(1)),
        ("gpus: [{count: 2}], runtime: nvidia", "/task/resources/gpu", json!(2)),
        ("devices: ['/dev/dri/:/dev/dri']", "/task/privileges/devices", json!(["/dev/dri"])),
    ]);
    let text = one("ipc: shareable") + "name: 2fauth";
    assert_eq!(stack(&[("c.yaml", &text)]).name, "app-2fauth");
}

#[test]
fn the_error_about_dockers_socket_names_the_replacement() {
    for (image, wanted) in [
        ("traefik", "its own reverse proxy"),
        ("containrrr/watchtower", "`pull_policy: daily`"),
        ("portainer/portainer-ce", "its own dashboard"),
        ("amir20/dozzle", "`covey logs`"),
    ] {
        let text = format!("services: {{ a: {{ volumes: ['/run/docker.sock:/s'], image: {image} }} }}");
        let error = with(&[("c.yaml", &text)], &Facts::default(), |_| {}).unwrap_err().report;
        assert!(error.contains(wanted), "{error}");
    }
}

/// The keys of a service with a router for a.org, and one more label.
fn routed(label: &str) -> String {
    format!("expose: [81], labels: ['traefik.http.routers.r.rule=Host(`a.org`)', 'traefik.{label}']")
}

/// Converts the service of `routed` as `covey job render` does.
fn converted_for_review(label: &str) -> compose::Stack {
    let text = one(&routed(label));
    with(&[("c.yaml", &text)], &Facts::default(), |input| input.converts_traefik_labels = true).unwrap()
}

#[test]
fn by_default_traefiks_labels_only_suggest_a_domain() {
    let stack = stack(&[("c.yaml", &one(&routed("enable=true")))]);
    assert!(job(&stack, "shop-a")["domain"].is_null());
    assert!(notes(&stack).contains("x-covey: { domain: [a.org=81] }"), "{}", notes(&stack));
    assert_converted(&[("x-covey: { domain: [a.org=81] }", "/domain", json!(["a.org=p81"]))]);
}

#[test]
fn traefiks_host_rules_become_domains() {
    for (label, wanted) in [
        ("enable=true", json!(["a.org=p81"])),
        ("enable=false", Value::Null),
        ("http.services.s.loadBalancer.server.port=3000", json!(["a.org=p3000"])),
        (
            "http.routers.s.rule=Host(`a.org`) || Host(`b.org`) && PathPrefix(`/api`)",
            json!(["a.org=p81", "b.org/api=p81"]),
        ),
    ] {
        assert_eq!(job(&converted_for_review(label), "shop-a")["domain"], wanted, "{label}");
    }
}

#[test]
fn a_service_that_traefik_may_protect_gets_no_domain() {
    for label in [
        "http.routers.r.middlewares=auth",
        "http.routers.r.entrypoints=vpn",
        "http.routers.r.tls.options=mutual",
        "http.routers.s.rule=Host(`b.org`) && ClientIP(`10.0.0.1`)",
        "http.routers.s.rule=Host(`app.localhost`)",
    ] {
        let stack = converted_for_review(label);
        assert!(job(&stack, "shop-a")["domain"].is_null(), "{label}");
        assert!(notes(&stack).contains("Traefik's labels have no effect"), "{label}");
    }
}

#[test]
fn a_middleware_is_never_dropped_silently() {
    let labels = routed("http.routers.r.middlewares=authelia@docker");
    for keys in [format!("{labels}, x-covey: {{ domain: a.org }}"), labels] {
        let notes = notes(&stack(&[("c.yaml", &one(&keys))]));
        assert!(notes.contains("the middleware authelia@docker") && notes.contains("auth: "), "{notes}");
    }
}

#[test]
fn a_checker_can_be_a_service_or_another_job() {
    let keys = |auth: &str| format!("expose: [81], x-covey: {{domain: {{name: a.org, auth: '{auth}'}}}}");
    assert_converted(&[
        (keys("a:9091/check").as_str(), "/domain/0/auth", json!("shop-a:9091/check")),
        (keys("login/check").as_str(), "/domain/0/auth", json!("login/check")),
    ]);
}

#[test]
fn a_route_can_be_a_table() {
    let single = "expose: [3000], x-covey: {domain: {name: a.org/x, strip_prefix: true}}";
    let list = "x-covey: {domain: [{name: a.org, port: 81}, {name: b.org, redirect: a.org}]}";
    assert_converted(&[
        (single, "/domain", json!([{"name": "a.org/x=p3000", "strip_prefix": true}])),
        (list, "/domain/1", json!({"name": "b.org", "redirect": "a.org"})),
        (list, "/task/ports", json!(["p81=81"])),
    ]);
}
