//! Who may have which domain, and the entries about certificates.

use ledger::{
    Answer, Certificate, Command, DomainSettings, DomainStep, Entry, Expect, Ledger, OrderFailure, Sealed,
    Submission, UpdateStep, UpdateVerb,
};
use model::{
    ids::{CellId, Principal},
    job::Job,
};
use placement::intent::DesiredJob;
use serde_json::{Value, json};

use crate::{
    formats::frozen,
    jobs::document::is_same_version,
    state::scripts::{Run, key},
};

fn document(name: &str, domain: Value) -> Value {
    json!({"name": name, "domain": domain, "task": {"image": "hello:1", "ports": ["http"]}})
}

fn cell() -> Ledger {
    let mut run = Run::new();
    run.line("found lab");
    run.ledger
}

/// Applies a command. Returns the error message, or an empty string if it is accepted.
fn apply(ledger: &mut Ledger, command: Command) -> String {
    match ledger.apply(ledger.applied + 1, &Entry::new(None, 1_000, command)) {
        Answer::Refused(rejection) => rejection.to_string(),
        Answer::Done { .. } => String::new(),
    }
}

fn submit(ledger: &mut Ledger, jobs: &[(&str, Value)]) -> String {
    let new = |(job, domain): &(&str, Value)| Submission {
        job: key(job),
        document: document(&key(job).name, domain.clone()),
        images: [("hello:1".into(), "sha256:1".into())].into(),
        expect: Expect::Any,
        origin: None,
    };
    let jobs = jobs.iter().map(new).collect::<Vec<_>>();
    let again = false;
    let force = false;
    let command = match <[_; 1]>::try_from(jobs) {
        Ok([Submission { job, document, images, expect, .. }]) => Command::Submit(ledger::Submissions {
            again,
            force,
            ..ledger::Submissions::one(job, document, images, expect)
        }),
        Err(jobs) => Command::Submit(ledger::Submissions { jobs, again, force, ..Default::default() }),
    };
    apply(ledger, command)
}

/// Leaves no room for the definitions of ann's stopped services, so that they shrink to summaries.
fn take_room(state: &mut Ledger) {
    let bounds = ledger::NewBounds { ledger_bytes: Some(1), ..Default::default() };
    assert_eq!(apply(state, Command::SetBounds { owner: "ann".into(), bounds }), "");
}

#[test]
fn a_name_belongs_to_the_first_owner_until_no_job_of_his_has_it() {
    let ledger = &mut cell();
    let taken = "the domain a.org belongs to `ann`";
    assert_eq!(submit(ledger, &[("ann/web", json!("A.org"))]), "");
    assert_eq!(submit(ledger, &[("bob/web", json!("a.org/bob"))]), taken);
    assert_eq!(submit(ledger, &[("ann/api", json!("a.org/"))]), "a.org is already routed to the job ann/web");
    assert_eq!(submit(ledger, &[("ann/api", json!("a.org")), ("ann/web", json!("b.org"))]), "");
    assert_eq!(
        submit(ledger, &[("bob/a", json!("c.org")), ("bob/b", json!("c.org"))]),
        "c.org is already routed to the job bob/a"
    );
    apply(ledger, Command::Stop { job: key("ann/api"), index: None });
    take_room(ledger);
    ledger.apply(ledger.applied + 1, &Entry::new(None, 8 * 24 * 3_600_000, Command::Rebalancing(false)));
    assert!(ledger.jobs[&key("ann/api")].summary.is_some());
    assert_eq!(submit(ledger, &[("bob/web", json!("a.org"))]), taken);
    apply(ledger, Command::Delete { job: key("ann/api") });
    assert_eq!(submit(ledger, &[("bob/web", json!("a.org"))]), "");
    let routes: Vec<String> = ledger.routes().iter().map(|it| format!("{} {}", it.route, it.job)).collect();
    assert_eq!(routes, ["b.org ann/web", "a.org bob/web"]);
}

#[test]
fn a_stopped_job_with_a_domain_is_not_deleted_with_the_oldest_ended_jobs() {
    let ledger = &mut cell();
    for (job, domain) in [("ann/web", json!("a.org")), ("ann/other", json!([]))] {
        assert_eq!(submit(ledger, &[(job, domain)]), "");
        apply(ledger, Command::Stop { job: key(job), index: None });
    }
    let wait = |ledger: &mut Ledger, days: u64| {
        ledger
            .apply(ledger.applied + 1, &Entry::new(None, days * 24 * 3_600_000, Command::Rebalancing(false)))
    };
    take_room(ledger);
    wait(ledger, 8);
    let mut newer = ledger.jobs[&key("ann/other")].clone();
    std::sync::Arc::make_mut(&mut newer).changed_ms += 1;
    ledger.jobs.extend((0..5_000).map(|n| (key(&format!("ann/j{n}")), newer.clone())));
    wait(ledger, 9);
    assert_eq!(["ann/web", "ann/other"].map(|job| ledger.jobs.contains_key(&key(job))), [true, false]);
}

#[test]
fn no_job_publishes_a_port_of_the_proxy() {
    let publish = |ledger: &mut Ledger| {
        let document =
            json!({"name": "own", "publish": ["443:80"], "task": {"image": "hello:1", "ports": ["http"]}});
        let job = key("bob/own");
        let images = [("hello:1".into(), "sha256:1".into())].into();
        apply(ledger, Command::submit(job, document, images, Expect::Any))
    };
    let first = &mut cell();
    let second = &mut cell();
    let refused = "job bob/own publishes the port 443, which the domain proxy needs";
    assert_eq!([publish(first), submit(first, &[("ann/web", json!("a.org"))])], ["", refused]);
    let third = &mut cell();
    assert_eq!([submit(third, &[("ann/web", json!([]))]), publish(third)], ["", ""]);
    assert_eq!([submit(second, &[("ann/web", json!("a.org"))]), publish(second)], ["", refused]);
}

#[test]
fn routes_are_bounded_for_owners_and_for_the_cell() {
    let ledger = &mut cell();
    let admin = json!({"role": "admin", "created_ms": 0});
    ledger.principals.insert(Principal("eve".into()), serde_json::from_value(admin).unwrap());
    let mut fill = |owner: &str| {
        let mut add_ten = |job: usize| {
            let names: Vec<String> = (0..10).map(|n| format!("n{job}-{n}.{owner}.org")).collect();
            submit(ledger, &[(&format!("{owner}/j{job}"), json!(names))])
        };
        10 * (0..200).take_while(|job| add_ten(*job).is_empty()).count()
    };
    assert_eq!([fill("ann"), fill("eve"), fill("root"), fill("bob")], [50, 950, 0, 0]);
}

#[test]
fn a_domain_is_checked_and_makes_no_new_version() {
    let error = |document: &Value| Job::from_submission(document).unwrap_err().to_string();
    for bad in
        ["org", "a*.a.org", "https://a.org", "a.org:80", "10.0.0.1", "a..org", "-a.org", "ü.org", "{a}.org"]
    {
        assert!(error(&document("web", json!(bad))).contains("must be a domain"), "{bad}");
    }
    for bad in ["a.org/*", "a.org/../b", "a.org//b", "a.org/{env.A}"] {
        assert!(error(&document("web", json!([bad]))).contains("must be a domain"), "{bad}");
    }
    assert!(error(&document("web", json!("a_b.org=p80"))).contains("not `a_b.org`"));
    assert!(error(&document("web", json!(["a.org", "a.org=http"]))).contains("repeats"));
    let port = |domain: &str, ports: Value| {
        let mut document = document("web", json!(domain));
        document["task"]["ports"] = ports;
        Job::from_submission(&document).ok().and_then(|job| job.domain[0].port_of(&job.task))
    };
    assert_eq!(port("a.org", json!(["a=80", "http=81"])), Some(81));
    assert_eq!(port("a.org", json!(["a=79", "b=80"])), Some(80));
    assert_eq!(port("a.org", json!(["a", "b=8"])), Some(8));
    assert_eq!(port("a.org/x=b", json!(["http", "b=8"])), Some(8));
    assert_eq!((port("a.org", json!(["a=7", "b=8"])), port("a.org=b", json!(["http", "b"]))), (None, None));
    let mut batch = document("web", json!("a.org"));
    assert!(is_same_version(&batch, &document("web", json!("b.org"))));
    batch["kind"] = json!("batch");
    assert!(error(&batch).contains("is for services"));
}

#[test]
fn entries_about_domains() {
    let step = |step| Command::Domain("a.org".into(), step);
    let server = "https://acme".to_string();
    let key = Sealed { authority: CellId("c".into()), text: "k".into() };
    let order = |after_ms| step(DomainStep::Order { owner: "ann".into(), server: server.clone(), after_ms });
    let set = |acme: &str| {
        let domains = DomainSettings {
            acme: Some(acme.into()),
            proxy_image: Some("mine:1".into()),
            ..DomainSettings::default()
        };
        Command::Set {
            images: Default::default(),
            lost_after_ms: None,
            range: None,
            node_loss: Default::default(),
            domains,
            logs: Default::default(),
        }
    };
    let certificate =
        Certificate { chain: "pem".into(), key, server: server.clone(), from_ms: 1, until_ms: 2 };
    let failure = OrderFailure { text: "refused".into(), leads_elsewhere: true };
    let entries = [
        set(&server),
        order(0),
        step(DomainStep::Issued(certificate)),
        order(1_000),
        step(DomainStep::Failed(failure)),
    ];
    let ledger = &mut cell();
    entries.iter().for_each(|entry| assert_eq!(apply(ledger, entry.clone()), ""));
    frozen("domains", &json!({"entries": entries, "domains": ledger.domains, "settings": ledger.settings}));
    assert_eq!(apply(ledger, order(0)), "a.org has a newer order");
    assert!(apply(ledger, set("http://acme")).starts_with("acme must be"));
    let user = json!({"role": "user", "created_ms": 0});
    ledger.principals.insert(Principal("ann".into()), serde_json::from_value(user).unwrap());
    assert!(entries.iter().all(|entry| ledger.authorize(&Principal("ann".into()), entry).is_err()));
}

/// A cell in which `ann/web` is being updated from the ports 3000 and 4000 to 80, and from one value of a key to another.
fn moving_ports(name: &str, old: Value, new: Value) -> Ledger {
    let mut ledger = cell();
    let job = key("ann/web");
    for (value, ports) in [(old, json!(["a=3000", "b=4000"])), (new, json!(["c=80"]))] {
        let document = json!({"name": "web", name: value, "task": {"image": "hello:1", "ports": ports}});
        let images = [("hello:1".into(), "sha256:1".into())].into();
        let expect = Expect::Any;
        let again = false;
        let force = false;
        assert_eq!(
            apply(
                &mut ledger,
                Command::Submit(ledger::Submissions {
                    again,
                    force,
                    ..ledger::Submissions::one(job.clone(), document, images, expect)
                })
            ),
            ""
        );
        let uid = ledger.jobs[&job].uid;
        let version = ledger.jobs[&job].versions[0].version;
        apply(
            &mut ledger,
            Command::StepUpdate { uid, update: 0, seq: 0, step: UpdateStep::Passed { version } },
        );
    }
    ledger
}

fn moved_ports(ledger: &Ledger) -> Vec<(u16, u16)> {
    DesiredJob::read(&key("ann/web"), &ledger.jobs[&key("ann/web")]).moved_ports
}

#[test]
fn a_domain_keeps_the_port_of_the_old_version_during_an_update_and_after_it_went_back() {
    let ledger = &mut moving_ports("domain", json!("a.org=a"), json!("a.org=c"));
    assert_eq!((ledger.routes()[0].port, moved_ports(ledger)), (Some(80), vec![(80, 3000)]));
    apply(ledger, Command::ControlUpdate { job: key("ann/web"), verb: UpdateVerb::Abort });
    assert_eq!((ledger.routes()[0].port, moved_ports(ledger)), (Some(3000), vec![]));
}

#[test]
fn an_old_port_gets_no_clients_that_could_not_reach_it() {
    let moved = |new| moved_ports(&moving_ports("publish", json!(["8080:3000", "127.0.0.1:9090:4000"]), new));
    assert_eq!(moved(json!(["8080:80"])), [(80, 3000)]);
    assert_eq!(moved(json!(["8080:80", "127.0.0.1:9090:80"])), []);
    assert_eq!(moved(json!(["8081:80", "127.0.0.1:9090:80"])), []);
    assert_eq!(moved(json!(["9090:80"])), []);
}

#[test]
fn a_bad_setting_of_a_route_is_refused_at_its_key() {
    for (key, value, message) in [
        ("allow", json!(["::1", "10.0.0.0/33"]), "`domain.allow[1]` must be a network"),
        ("allow", json!("10.0.0.1/8"), "`domain.allow` must be a network"),
        ("allow", json!("{env.A}"), "`domain.allow` must be a network"),
        ("allow", json!([]), "`domain.allow` lists no network"),
        ("redirect", json!("b.org/{env.A}"), "`domain.redirect` must be a domain"),
        ("redirect", json!("ftp://b.org"), "`domain.redirect` must be a domain"),
        ("basic_auth", json!("ann:password"), "`domain.basic_auth` must be the name of a secret"),
        ("auth", json!("login"), "`domain.auth` must be a job and a path"),
        ("auth", json!("login/{env.A}"), "`domain.auth` must be a job and a path"),
        ("auth", json!("169.254.169.254/latest"), "`domain.auth` must be a job and a path"),
        ("strip_prefix", json!(true), "`domain.strip_prefix` needs a path"),
        ("max_body", json!(0), "`domain.max_body`"),
        ("alow", json!("::1"), "unknown key `domain.alow`"),
    ] {
        let error = Job::from_submission(&document("web", json!({"name": "a.org", key: value}))).unwrap_err();
        assert!(error.message.starts_with(message), "{error}");
    }
}

#[test]
fn a_secret_that_a_route_uses_cannot_be_removed() {
    let ledger = &mut cell();
    let sealed = Sealed { authority: CellId("c".into()), text: "text".into() };
    assert_eq!(
        apply(ledger, Command::SetSecret { secret: key("ann/staff"), sealed, bytes: 4, by_run: false }),
        ""
    );
    assert_eq!(submit(ledger, &[("ann/web", json!({"name": "a.org", "basic_auth": "staff"}))]), "");
    let remove = || Command::RemoveSecret { secret: key("ann/staff") };
    assert_eq!(apply(ledger, remove()), "the job ann/web needs the secret ann/staff");
    assert_eq!(submit(ledger, &[("ann/web", json!("a.org"))]), "");
    assert_eq!(apply(ledger, remove()), "");
}

#[test]
fn a_stripped_prefix_must_not_get_around_a_password() {
    let admin = json!({"name": "a.org/admin", "basic_auth": "staff"});
    let mut api = json!({"name": "a.org/api", "strip_prefix": true});
    let error = Job::from_submission(&document("web", json!([admin, api]))).unwrap_err();
    assert!(error.message.starts_with("`domain[1]` would open the protected `a.org/admin`"), "{error}");
    api["basic_auth"] = json!("staff");
    assert!(Job::from_submission(&document("web", json!([admin, api]))).is_ok());
}

#[test]
fn a_checker_is_asked_only_while_it_admits_the_guarded_job() {
    let ledger = &mut cell();
    let port = |ledger: &Ledger| ledger.routes()[0].checker_port.unwrap();
    let guarded = |auth: &str| [("ann/web", json!({"name": "a.org", "auth": auth}))];
    assert_eq!(submit(ledger, &guarded("login/check")), "");
    assert_eq!(port(ledger), Err(ledger::CheckerFault::Missing));
    assert_eq!(submit(ledger, &[("ann/login", json!([]))]), "");
    assert_eq!(port(ledger), Ok(80));
    assert_eq!(submit(ledger, &[("bob/login", json!([]))]), "");
    assert_eq!(submit(ledger, &guarded("login.bob:4180/check")), "");
    assert_eq!(port(ledger), Err(ledger::CheckerFault::Closed));
}

#[test]
fn an_older_version_never_gets_a_route_with_a_checker() {
    let route = json!({"name": "a.org", "auth": "login/check"});
    for domain in [json!([route]), route] {
        assert_eq!(model::job::keys::JOB.level_of(&document("web", domain)), 2);
    }
}

fn set_page(ledger: &mut Ledger, name: Option<&str>) -> String {
    apply(ledger, Command::SetPageDomain { domain: name.map(str::to_owned) })
}

#[test]
fn the_page_and_a_job_never_share_a_name() {
    frozen("page_domain", &Command::SetPageDomain { domain: Some("covey.a.org".into()) });
    let ledger = &mut cell();
    ledger.level = 1;
    assert!(set_page(ledger, Some("covey.a.org")).contains("needs ledger level 2"));
    ledger.level = ledger::level::LEVEL;
    assert_eq!(submit(ledger, &[("root/web", json!("a.org/app"))]), "");
    assert_eq!(set_page(ledger, Some("a.org")), "the job root/web has the domain a.org");
    for name in ["*.a.test", "b.org/page", "b.org=http", "https://b.org", "xn--0.org", ""] {
        assert!(set_page(ledger, Some(name)).contains("cannot be the page's domain"), "{name}");
    }

    assert_eq!(set_page(ledger, Some("Covey.a.org")), "");
    assert_eq!(set_page(ledger, Some("covey.a.org")), "");
    assert_eq!(ledger.page_origin().as_deref(), Some("https://covey.a.org"));
    let page = ledger.routes().into_iter().find(|it| it.is_page).unwrap();
    assert_eq!(page.route.name, "covey.a.org");
    for (job, domain) in [("root/api", "covey.a.org/static"), ("ann/api", "covey.a.org")] {
        let refusal = submit(ledger, &[(job, json!(domain))]);
        assert_eq!(refusal, "the domain covey.a.org belongs to the cell's web page");
    }

    assert_eq!(set_page(ledger, None), "");
    assert_eq!(submit(ledger, &[("root/api", json!("covey.a.org"))]), "");
}
