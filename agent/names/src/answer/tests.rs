#![allow(clippy::unwrap_used)]
use std::collections::BTreeMap;

use proptest::prelude::*;

use super::*;
use crate::zone::{Canary, ReadyTask};

const DOMAIN: Domain<'static> =
    Domain { cell: "prod", suffix: "covey.internal", host_search: "lan Corp.example." };

fn job(owner: &str, name: &str, last: u8, tasks: u32) -> JobEntry {
    let task = |index| TaskEntry {
        index,
        address: Ipv4Addr::new(10, 77, 0, index as u8 + 1),
        ports: BTreeMap::from([("http".to_string(), 20_000), ("Admin".to_string(), 20_001)]),
    };
    JobEntry {
        owner: owner.into(),
        name: name.into(),
        address: Ipv4Addr::new(240, 9, 0, last),
        tasks: (0..tasks).map(task).collect(),
        ready: Vec::new(),
        canary: None,
    }
}

fn find(wanted: Wanted<'_>) -> io::Result<Option<JobEntry>> {
    let jobs = [
        job("ann", "web", 1, 2),
        job("bob", "db", 2, 0),
        job("bob", "big", 3, 200),
        job("ann", "web-0", 4, 0),
        job("ann", "tasks", 5, 1),
        job("bob", "tasks", 6, 1),
        job("web", "tasks", 7, 1),
    ];
    Ok(jobs.into_iter().find(|entry| match wanted {
        Wanted::Name { owner, job } => entry.owner == owner && entry.name == job,
        Wanted::Address(address) => {
            entry.address == address || entry.tasks.iter().any(|task| task.address == address)
        }
    }))
}

fn question(name: &str, kind: Rtype) -> Vec<u8> {
    let mut builder = MessageBuilder::new_vec();
    builder.header_mut().set_id(7);
    builder.header_mut().set_rd(true);
    let mut builder = builder.question();
    builder.push((name.parse::<Name<Vec<u8>>>().unwrap(), kind)).unwrap();
    builder.finish()
}

/// Summarizes a response: the code unless it is NOERROR, the records as text, and `soa` for a negative
/// response.
fn shown(bytes: &[u8]) -> String {
    let message = Message::from_slice(bytes).unwrap();
    let header = message.header();
    assert!(header.qr() && header.ra() && header.rd() && header.id() == 7);
    let mut words = Vec::new();
    if header.rcode() != Rcode::NOERROR {
        words.push(header.rcode().to_string());
    }
    if header.tc() {
        words.push("truncated".into());
    }
    for record in message.answer().unwrap().limit_to::<domain::rdata::AllRecordData<_, _>>() {
        let record = record.unwrap();
        let is_of_task =
            record.data().to_string().starts_with("10.77.") || record.owner().to_string().contains(".77.10.");
        let ttl = if is_of_task { TASK_TTL } else { TTL };
        assert_eq!(record.ttl(), if record.rtype() == Rtype::SOA { NEGATIVE_TTL } else { ttl });
        words.push(format!("{} {}", record.rtype(), record.data()));
    }
    for record in message.authority().unwrap().limit_to::<Soa<_>>() {
        let record = record.unwrap();
        assert_eq!((record.ttl(), record.data().minimum()), (NEGATIVE_TTL, NEGATIVE_TTL));
        words.push(format!("soa {}", record.owner().fmt_with_dot()));
    }
    words.join(", ")
}

const ANN: Option<Task<'static>> = Some(Task { owner: "ann", stack: None, is_internal: false, sites: None });

fn ask(name: &str, kind: Rtype) -> String {
    match reply(&question(name, kind), Transport::Udp, ANN, DOMAIN, find) {
        Reply::Answer(answer) => shown(&answer),
        Reply::Forward(Fallback { if_unknown: Some(answer), .. }) => {
            format!("world, else {}", shown(&answer))
        }
        Reply::Forward(_) => "world".into(),
        Reply::Nothing => "nothing".into(),
    }
}

#[test]
fn a_site_resolves_to_the_proxy_but_takes_no_name_from_another_owner() {
    let cases = [
        ("app.example.org", "ann", "if unknown: A 240.9.0.99"),
        ("wiki.corp.example", "root", "if unknown: A 240.9.0.99"),
        ("app.localhost", "ann", "A 240.9.0.99"),
        ("wiki.internal", "bob", "if nonexistent: A 240.9.0.99"),
        ("github.com", "bob", "world"),
        ("github.com.corp.internal", "bob", "world"),
        ("printer.home.arpa", "bob", "world"),
        ("app.localhost", "bob", "world"),
        ("web.ann.prod.covey.internal", "bob", "A 240.9.0.1"),
    ];
    let domain = Domain { host_search: "corp.internal Home.arpa.", ..DOMAIN };
    for (name, owner, expected) in cases {
        let owners = BTreeMap::from([(name.to_string(), owner.to_string())]);
        let sites =
            Sites { proxy: Ipv4Addr::new(240, 9, 0, 99), admin: "root".into(), owners, delegated: [].into() };
        let task = ANN.map(|ann| Task { sites: Some(&sites), ..ann });
        let found = match reply(&question(name, Rtype::A), Transport::Udp, task, domain, find) {
            Reply::Answer(answer) => shown(&answer),
            Reply::Forward(Fallback { if_unknown: Some(answer), .. }) => {
                format!("if unknown: {}", shown(&answer))
            }
            Reply::Forward(Fallback { if_nonexistent: Some(answer), .. }) => {
                format!("if nonexistent: {}", shown(&answer))
            }
            Reply::Forward(_) => "world".into(),
            Reply::Nothing => "nothing".into(),
        };
        assert_eq!(found, expected, "{name} of {owner}");
    }
}

#[test]
fn questions_have_these_answers() {
    let cases = [
        // A job of the client's owner.
        ("web", Rtype::A, "A 240.9.0.1"),
        ("WEB.", Rtype::A, "A 240.9.0.1"),
        ("web", Rtype::AAAA, "soa ."),
        ("web", Rtype::ANY, "A 240.9.0.1"),
        ("web", Rtype::TXT, "soa ."),
        ("db", Rtype::A, "world, else NXDOMAIN, soa ."),
        // Fully qualified names. A job has an address even without a ready task.
        ("web.ann.prod.covey.internal", Rtype::A, "A 240.9.0.1"),
        ("db.bob.prod.covey.internal", Rtype::A, "A 240.9.0.2"),
        ("db.bob.prod.covey.internal", Rtype::AAAA, "soa prod.covey.internal."),
        ("gone.bob.prod.covey.internal", Rtype::A, "NXDOMAIN, soa prod.covey.internal."),
        ("gone.bob.prod.covey.internal", Rtype::AAAA, "NXDOMAIN, soa prod.covey.internal."),
        ("db.bob.test.covey.internal", Rtype::A, "NXDOMAIN, soa covey.internal."),
        ("bob.prod.covey.internal", Rtype::A, "soa prod.covey.internal."),
        // Tasks.
        ("1.web.ann.prod.covey.internal", Rtype::A, "A 10.77.0.2"),
        ("1.web.ann.prod.covey.internal", Rtype::AAAA, "soa prod.covey.internal."),
        ("2.web.ann.prod.covey.internal", Rtype::A, "NXDOMAIN, soa prod.covey.internal."),
        ("1.web", Rtype::A, "A 10.77.0.2"),
        ("1.web.ann", Rtype::A, "A 10.77.0.2"),
        ("1.web", Rtype::AAAA, "soa ."),
        ("2.web", Rtype::A, "NXDOMAIN, soa ."),
        ("163.com", Rtype::A, "world"),
        ("tasks.web", Rtype::A, "A 10.77.0.2, A 10.77.0.1"),
        ("tasks.web.ann", Rtype::A, "A 10.77.0.2, A 10.77.0.1"),
        ("tasks.web.ann.prod.covey.internal", Rtype::A, "A 10.77.0.2, A 10.77.0.1"),
        ("tasks.web", Rtype::AAAA, "soa ."),
        ("tasks.web-0", Rtype::A, "soa ."),
        ("2.0.77.10.in-addr.arpa", Rtype::PTR, "PTR 1.web.ann.prod.covey.internal."),
        // The host's search list.
        ("2.web.corp.example", Rtype::A, "NXDOMAIN, soa ."),
        ("tasks.web.lan", Rtype::AAAA, "NXDOMAIN, soa ."),
        ("2.other.corp.example", Rtype::A, "world"),
        ("web-1.corp.example", Rtype::A, "world"),
        // Jobs that are called `tasks`.
        ("tasks", Rtype::A, "A 240.9.0.5"),
        ("tasks.ann.prod.covey.internal", Rtype::A, "A 240.9.0.5"),
        ("tasks.tasks", Rtype::A, "A 10.77.0.1"),
        ("0.tasks", Rtype::A, "A 10.77.0.1"),
        ("tasks.bob", Rtype::A, "world, else A 240.9.0.6"),
        ("tasks.web.prod.covey.internal", Rtype::A, "A 240.9.0.7"),
        // Host names. There is a job called `web-0`.
        ("web-1", Rtype::A, "A 10.77.0.2"),
        ("web-1.ann.prod.covey.internal", Rtype::A, "A 10.77.0.2"),
        ("web-0", Rtype::A, "A 240.9.0.4"),
        ("web-2", Rtype::A, "world, else NXDOMAIN, soa ."),
        ("web-01", Rtype::A, "world, else NXDOMAIN, soa ."),
        // These names are tried upstream first.
        ("db.bob", Rtype::A, "world, else A 240.9.0.2"),
        ("db.bob", Rtype::AAAA, "world, else soa ."),
        ("1.big.bob", Rtype::A, "world, else A 10.77.0.2"),
        ("web.dev", Rtype::A, "world"),
        ("www.example.com", Rtype::A, "world"),
        // Ports.
        (
            "_http._tcp.web",
            Rtype::SRV,
            "SRV 0 1 20000 1.web.ann.prod.covey.internal, SRV 0 1 20000 0.web.ann.prod.covey.internal",
        ),
        (
            "_admin._tcp.1.web.ann.prod.covey.internal",
            Rtype::SRV,
            "SRV 0 1 20001 1.web.ann.prod.covey.internal",
        ),
        (
            "0.web.ann.prod.covey.internal",
            Rtype::SRV,
            "SRV 0 1 20000 0.web.ann.prod.covey.internal, SRV 0 1 20001 0.web.ann.prod.covey.internal",
        ),
        ("_http._tcp.web.ann.prod.covey.internal", Rtype::A, "soa prod.covey.internal."),
        ("_gopher._tcp.web.ann.prod.covey.internal", Rtype::SRV, "soa prod.covey.internal."),
        ("_tcp.web.ann.prod.covey.internal", Rtype::A, "soa prod.covey.internal."),
        ("db.bob.prod.covey.internal", Rtype::SRV, "soa prod.covey.internal."),
        // Reverse lookups.
        ("2.0.9.240.in-addr.arpa", Rtype::PTR, "PTR db.bob.prod.covey.internal."),
        ("9.0.9.240.in-addr.arpa", Rtype::PTR, "world"),
        (
            "prod.covey.internal",
            Rtype::SOA,
            "SOA prod.covey.internal. prod.covey.internal. 1 3600 600 86400 1",
        ),
        ("web", Rtype::AXFR, "REFUSED"),
    ];
    for (name, kind, expected) in cases {
        assert_eq!(ask(name, kind), expected, "{name} {kind}");
    }
}

#[test]
fn aliases_count_only_in_their_stack() {
    let alias = |address| Alias { job: "web".into(), count: 2, address };
    let aliases = [
        ("my_web", alias(None)),
        ("www.example.com", alias(None)),
        ("host", alias(Some(Ipv4Addr::new(10, 78, 0, 9)))),
    ];
    let stack = Stack {
        clients: Vec::new(),
        aliases: aliases.map(|(name, alias)| (name.into(), alias)).into(),
        name: Some("my-shop".into()),
        networks: vec!["my-shop-default".into()],
    };
    let within = |name, kind| {
        let task = Some(Task { owner: "ann", stack: Some(&stack), is_internal: false, sites: None });
        match reply(&question(name, kind), Transport::Udp, task, DOMAIN, find) {
            Reply::Answer(answer) => shown(&answer),
            _ => "world".into(),
        }
    };
    for name in ["My_Web", "my_web.ann.prod.covey.internal", "www.example.com"] {
        assert_eq!(within(name, Rtype::A), ask("web", Rtype::A), "{name}");
        assert_ne!(ask(name, Rtype::A), ask("web", Rtype::A), "{name}");
    }
    assert_eq!(within("_http._tcp.my_web", Rtype::SRV), ask("_http._tcp.web", Rtype::SRV));
    for name in ["1.my_web", "my_web-1", "1.host", "my_web-1.ann.prod.covey.internal"] {
        assert_eq!(within(name, Rtype::A), "A 10.77.0.2", "{name}");
    }
    for name in ["my-shop-my_web-1", "my_shop_my_web_1", "my_shop-my_web-1.my_shop_default"] {
        assert_eq!(within(name, Rtype::A), "A 10.77.0.2", "{name}");
    }
    assert_eq!(within("my-shop-my_web-2.ann.prod.covey.internal", Rtype::A), "A 10.77.0.1");
    assert_eq!(within("my_web.my_shop_default", Rtype::A), ask("web", Rtype::A));
    for name in ["my-shop-my_web-3", "no-shop-my_web-1", "my_web.other_default", "db.my_shop_default"] {
        assert_eq!(within(name, Rtype::A), "world", "{name}");
    }
    assert_eq!(within("tasks.my_web", Rtype::A), ask("tasks.web", Rtype::A));
    assert!(within("host", Rtype::A).contains("10.78.0.9"));
    assert!(within("my_web.bob.prod.covey.internal", Rtype::A).starts_with("NXDOMAIN"));
}

#[test]
fn an_answer_that_does_not_fit_says_so_and_fits_over_tcp() {
    let count = |message: &[u8], transport| {
        let Reply::Answer(answer) = reply(message, transport, None, DOMAIN, find) else { panic!() };
        let parsed = Message::from_slice(&answer).unwrap();
        assert_eq!(parsed.opt().is_some(), Message::from_slice(message).unwrap().opt().is_some());
        (answer.len(), parsed.header().tc(), parsed.header_counts().ancount())
    };
    let plain = question("_http._tcp.big.bob.prod.covey.internal", Rtype::SRV);
    let (bytes, truncated, _) = count(&plain, Transport::Udp);
    assert!(bytes <= 512 && truncated);
    let (_, truncated, records) = count(&plain, Transport::Tcp);
    assert_eq!((truncated, records), (false, 200));

    let all = question("tasks.big.bob.prod.covey.internal", Rtype::A);
    assert!(matches!(count(&all, Transport::Udp), (..=512, true, 20..)));
    assert!(matches!(count(&all, Transport::Tcp), (_, false, 200)));

    let mut with_limit = MessageBuilder::new_vec().question();
    let name: Name<Vec<u8>> = "_http._tcp.big.bob.prod.covey.internal".parse().unwrap();
    with_limit.push((name, Rtype::SRV)).unwrap();
    let mut with_limit = with_limit.additional();
    with_limit
        .opt(|opt| {
            opt.set_udp_payload_size(65_535);
            Ok(())
        })
        .unwrap();
    let (bytes, truncated, _) = count(&with_limit.finish(), Transport::Udp);
    assert!((513..=1232).contains(&bytes) && truncated, "{bytes}");
}

#[test]
fn other_messages_are_refused_or_ignored() {
    let ask = |message: &[u8]| reply(message, Transport::Udp, ANN, DOMAIN, find);
    assert_eq!(ask(&[0; 11]), Reply::Nothing);
    let mut answer = question("web", Rtype::A);
    answer[2] |= 0x80;
    assert_eq!(ask(&answer), Reply::Nothing, "answers are not answered: two responders would never stop");
    let mut update = question("web", Rtype::A);
    update[2] |= 5 << 3;
    let code = |message: &[u8]| match ask(message) {
        Reply::Answer(answer) => Message::from_slice(&answer).unwrap().header().rcode(),
        other => panic!("{other:?}"),
    };
    assert_eq!(code(&update), Rcode::NOTIMP);
    let mut two = question("web", Rtype::A);
    two[5] = 2;
    assert_eq!(code(&two), Rcode::FORMERR);
    let broken = reply(&question("web", Rtype::A), Transport::Udp, ANN, DOMAIN, |_| {
        Err(io::ErrorKind::UnexpectedEof.into())
    });
    let Reply::Answer(broken) = broken else { panic!() };
    assert_eq!(Message::from_slice(&broken).unwrap().header().rcode(), Rcode::SERVFAIL);
}

#[test]
fn a_query_with_many_entries_gets_only_a_header() {
    // The low bytes of the four counts in the header.
    for count_at in [5, 7, 9, 11] {
        let mut message = question("web", Rtype::A);
        message[count_at] = 200;
        message.extend([0xc0_u8, 12, 0, 1, 0, 1].repeat(199));
        let Reply::Answer(answer) = reply(&message, Transport::Udp, ANN, DOMAIN, find) else { panic!() };
        assert_eq!(answer.len(), HEADER_BYTES);
        assert_eq!(shown(&answer), "FORMERR");
    }
}

proptest! {
    /// A query with corrupted bytes never causes a panic or an oversized response.
    #[test]
    fn hostile_messages_do_no_harm(
        changes in prop::collection::vec((0usize..80, any::<u8>()), 0..12),
        tail in prop::collection::vec(any::<u8>(), 0..40),
    ) {
        let mut message = question("_http._tcp.big.bob.prod.covey.internal", Rtype::SRV);
        message.extend(tail);
        for (at, byte) in changes {
            if let Some(place) = message.get_mut(at) {
                *place = byte;
            }
        }
        if let Reply::Answer(answer) = reply(&message, Transport::Udp, ANN, DOMAIN, find) {
            prop_assert!(answer.len() <= usize::from(MAX_UDP_BYTES));
            prop_assert!(Message::from_slice(&answer).unwrap().header().qr());
        }
    }
}

/// Returns the job ann/web with one ready task for each entry of `versions`.
fn with_versions(versions: &[u64]) -> JobEntry {
    let mut web = job("ann", "web", 1, versions.len() as u32);
    for (task, &version) in web.tasks.iter().zip(versions) {
        web.ready.push(ReadyTask {
            address: task.address,
            version,
            ports: [(80, 20_000)].into(),
            is_far: false,
        });
    }
    web
}

/// Queries a name below that of ann/web, and shortens the names in the response.
fn ask_below(web: &JobEntry, labels: &str, kind: Rtype) -> String {
    let query = question(&format!("{labels}.web.ann.prod.covey.internal"), kind);
    match reply(&query, Transport::Tcp, ANN, DOMAIN, |_| Ok(Some(web.clone()))) {
        Reply::Answer(answer) => shown(&answer).replace(".ann.prod.covey.internal", ""),
        other => format!("{other:?}"),
    }
}

#[test]
fn a_version_resolves_to_its_ready_tasks() {
    let web = with_versions(&[1, 2, 1]);
    assert_eq!(ask_below(&web, "v1", Rtype::A), "A 10.77.0.3, A 10.77.0.1");
    assert_eq!(ask_below(&web, "_http._tcp.v2", Rtype::SRV), "SRV 0 1 20000 1.web");
    assert_eq!(ask_below(&web, "v3", Rtype::A), "soa prod.covey.internal.");
    assert_eq!(ask("v8.dev", Rtype::A), "world");
}

#[test]
fn the_name_that_the_proxy_dials_resolves_only_while_the_task_is_ready() {
    let web = with_versions(&[3]);
    assert_eq!(ask_below(&web, "_80._proxy", Rtype::SRV), "SRV 0 1 20000 10-77-0-1-20000.v3.web");
    assert_eq!(ask_below(&web, "10-77-0-1-20000.v3", Rtype::A), "A 10.77.0.1");
    for stale in ["10-77-0-2-20000.v3", "10-77-0-1-20001.v3", "10-77-0-1-20000.v2"] {
        assert!(ask_below(&web, stale, Rtype::A).starts_with("NXDOMAIN"), "{stale}");
    }
}

#[test]
fn the_proxy_gets_the_service_address_for_a_retry_or_if_no_task_is_ready() {
    assert_eq!(ask_below(&with_versions(&[1]), "_80._proxy20000", Rtype::SRV), "SRV 0 1 80 web");
    assert_eq!(ask_below(&with_versions(&[]), "_80._proxy", Rtype::SRV), "SRV 0 1 80 web");
}

#[test]
fn a_canary_has_its_share_of_the_records_however_many_tasks_it_has() {
    let records = |versions: &[u64], percent| {
        let web = JobEntry { canary: Some(Canary { version: 2, percent }), ..with_versions(versions) };
        let response = ask_below(&web, "_80._proxy", Rtype::SRV);
        [".v1.", ".v2."].map(|version| response.matches(version).count())
    };
    assert_eq!(records(&[1, 2], 5), [95, 5]);
    assert_eq!(records(&[1, 2, 2, 2], 1), [99, 1]);
    assert_eq!(records(&[1, 2], 0), [100, 0]);
    assert_eq!(records(&[2, 2], 0), [0, 2]);
    assert_eq!(records(&[1; 200], 100), [100, 0]);
}

#[test]
fn a_far_task_keeps_its_names_but_is_not_offered_to_the_proxy() {
    let mut web = with_versions(&[3, 3]);
    web.ready[1].is_far = true;
    assert_eq!(ask_below(&web, "_80._proxy", Rtype::SRV), "SRV 0 1 20000 10-77-0-1-20000.v3.web");
    assert_eq!(ask_below(&web, "10-77-0-2-20000.v3", Rtype::A), "A 10.77.0.2");
}
