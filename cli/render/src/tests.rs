#![allow(clippy::unwrap_used)]

use std::{cell::RefCell, collections::BTreeMap, io, thread};

use serde_json::{Value, json};

use crate::{
    evaluate::{Context, Host, evaluate},
    message::{CellFacts, Rendered, Source},
    position::Position,
};

/// Files by name, and what was printed.
#[derive(Default)]
struct Files(BTreeMap<&'static str, &'static str>, RefCell<Vec<String>>);

impl Host for Files {
    fn read(&self, path: &str, _: &str) -> io::Result<Source> {
        let text = self.0.get(path).ok_or_else(|| io::Error::other("there is no such file"))?;
        Ok(Source { name: path.to_owned(), text: (*text).to_owned() })
    }

    fn cell(&self) -> io::Result<CellFacts> {
        let zones = [("a".to_owned(), 2), ("b".to_owned(), 1)].into();
        Ok(CellFacts { name: "ic".into(), labels: [("zone".to_owned(), zones)].into() })
    }

    fn print(&self, text: &str) {
        self.1.borrow_mut().push(text.to_owned());
    }
}

fn run(files: &[(&'static str, &'static str)], arguments: &[(&str, &str)], test: bool) -> Rendered {
    let render = || {
        let host = Files(files.iter().copied().collect(), RefCell::default());
        let position = Position::default();
        let first = host.read(files[0].0, "").unwrap();
        let arguments = arguments.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        evaluate(&Context::new(&host, &position), first, arguments.collect(), None, test)
    };
    // covey evaluates files on the main thread of a process, which has a larger stack than the thread of a test.
    let like_main_thread = thread::Builder::new().stack_size(8 << 20);
    thread::scope(|scope| like_main_thread.spawn_scoped(scope, render).unwrap().join().unwrap())
}

/// The jobs of a file that has no problems.
fn jobs(files: &[(&'static str, &'static str)], arguments: &[(&str, &str)]) -> Value {
    let rendered = run(files, arguments, false);
    assert_eq!(rendered.problems, []);
    json!(rendered.jobs)
}

/// `LINE:COLUMN MESSAGE` of each problem.
fn problems(files: &[(&'static str, &'static str)], arguments: &[(&str, &str)]) -> Vec<String> {
    let shown = |problem: &crate::Problem| {
        let Some(place) = &problem.place else { return problem.message.clone() };
        let text = files.iter().find(|(name, _)| *name == place.file).unwrap().1;
        let head = &text[..place.start];
        let line = head.matches('\n').count() + 1;
        let column = head.len() - head.rfind('\n').map_or(0, |at| at + 1) + 1;
        format!("{}:{line}:{column} {}", place.file, problem.message)
    };
    run(files, arguments, false).problems.iter().map(shown).collect()
}

const BASE: (&str, &str) = (
    "base.star",
    "def service(image, **task):\n    return dict(band = 'production', task = merge(dict(image = image, cpu = 1), task))\n",
);

#[test]
fn functions_loops_arguments_and_the_cell_make_documents() {
    let shop = "load('base.star', 'service')\nenv = arg('env', 'dev', among = ['dev', 'prod'])\n\
                for n, zone in enumerate(cell.labels['zone']):\n    job(service('web:1', cpu = None, memory = '1GiB'), name = 'web-' + \
                zone, count = {'dev': 1, 'prod': 6}[env] + n, require = ['zone=' + zone])\n";
    let web = |zone: &str, count: u32| {
        json!({"name": format!("web-{zone}"), "band": "production", "count": count, "require": [format!("zone={zone}")],
            "task": {"image": "web:1", "memory": "1GiB"}})
    };
    assert_eq!(jobs(&[("shop.star", shop), BASE], &[]), json!([web("a", 1), web("b", 2)]));
    assert_eq!(jobs(&[("shop.star", shop), BASE], &[("env", "prod")]), json!([web("a", 6), web("b", 7)]));
    let rendered = run(&[("shop.star", shop), BASE], &[], false);
    assert_eq!(rendered.arguments, [("env".to_owned(), json!("dev"))].into());
    assert_eq!(rendered.selectors, ["env"]);
}

#[test]
fn an_argument_has_the_type_of_its_default() {
    let file = |default: &'static str| {
        let text = format!("job(name = 'a', count = arg('n', {default}), task = dict(image = 'a:1'))");
        ("a.star", &*Box::leak(text.into_boxed_str()))
    };
    assert_eq!(jobs(&[file("2")], &[("n", "3")])[0]["count"], 3);
    assert_eq!(
        problems(&[file("2")], &[("n", "x")]),
        ["a.star:1:25 the argument n must be a whole number, not `x`"]
    );
    assert_eq!(
        problems(&[file("2, among = [2, 3]")], &[("n", "4")]),
        ["a.star:1:25 the argument n must be one of 2, 3, not `4`"]
    );
    assert_eq!(problems(&[file("2")], &[("m", "4")]), ["--set m=…: no file asks for the argument m"]);
    let missing = [("a.star", "job(name = 'a', task = dict(image = arg('tag')))")];
    assert_eq!(problems(&missing, &[]), ["a.star:1:37 the argument tag is missing: add --set tag=VALUE"]);
}

#[test]
fn errors_have_their_place() {
    let cases: [(&str, &[&str]); 14] = [
        (
            "job(name = 'web',\n    task = dict(image = 'a:1', memroy = '1GiB'))",
            &["2:32 job `web`: unknown key `task.memroy`"],
        ),
        (
            "job(name = 'web',\n    task = {'image': 'a:1', 'memory': 'much'})",
            &["2:39 job `web`: `task.memory`"],
        ),
        (
            "def f(**t):\n    job(name = 'one', task = dict(image = 'a:1', **t))\n\nf(memroy = 1)",
            &["4:3 job `one`: unknown key `task.memroy`"],
        ),
        (
            "base = dict(memroy = 1)\njob(name = 'a', task = merge(base, image = 'a:1'))",
            &["1:13 job `a`: unknown key"],
        ),
        ("job(name = 'a', task = dict(image = 'a:1', ports = ['x', 0]))", &["1:58 job `a`: `task.ports[1]`"]),
        (
            "job(name = 'a')\njob(name = 'b')",
            &["1:1 job `a`: `task` is missing", "2:1 job `b`: `task` is missing"],
        ),
        ("x = 1 +", &["1:8 "]),
        ("print(nothing)", &["1:7 Variable `nothing` not found"]),
        ("def f(n):\n    return f(n + 1)\nf(0)", &["2:12 functions call each other more than 200 deep"]),
        ("for i in range(3000000):\n    pass", &["1:1 this takes more than 2000000 steps"]),
        ("load('other.star', 'x')", &["1:6 cannot read `other.star`: there is no such file"]),
        ("load('a.star', 'x')", &["1:6 a.star is being loaded already"]),
        ("job(name = 'a', task = dict(image = len))", &["1:1 a "]),
        (
            "t = dict(image = 'a:1')\njob(name = 'a', task = t)\njob(name = 'a', task = t)",
            &["3:1 there are two jobs with the name a"],
        ),
    ];
    for (text, wanted) in cases {
        let found = problems(&[("a.star", text)], &[]);
        let fits = found.len() == wanted.len()
            && found.iter().zip(wanted).all(|(found, wanted)| found.starts_with(&format!("a.star:{wanted}")));
        assert!(fits, "{text}\n{found:?}\n{wanted:?}");
    }
}

#[test]
fn people_can_test_their_files() {
    let test = "def test_count():\n    web = render('shop.star', n = 3, cell = {'name': 'x'})['web']\n    expect(web['count'], 3)\n\n\
                def test_name():\n    expect(render('shop.star', cell = dict(name = 'y'))['web']['task']['env']['CELL'], 'z')\n";
    let shop =
        "job(name = 'web', count = arg('n', 1), task = dict(image = 'a:1', env = dict(CELL = cell.name)))";
    let tests = run(&[("shop_test.star", test), ("shop.star", shop)], &[], true).tests;
    let results: Vec<_> =
        tests.into_iter().map(|test| (test.name, test.problem.map(|problem| problem.message))).collect();
    assert_eq!(
        results,
        [
            ("test_count".to_owned(), None),
            ("test_name".to_owned(), Some("expected \"z\", got \"y\"".to_owned()))
        ]
    );
}

#[test]
fn a_loaded_file_adds_no_jobs() {
    let loaded = ("b.star", "job(name = 'a', task = dict(image = 'a:1'))\nx = 1");
    let found = problems(&[("a.star", "load('b.star', 'x')"), loaded], &[]);
    assert_eq!(found, ["b.star:1:1 a file that is loaded cannot add jobs: put job() into a function"]);
}

#[test]
fn a_whole_number_is_accepted_for_a_fraction() {
    for text in ["arg('x', 0.5)", "arg('x', among = [0.5, 1])", "arg('x', among = [0.5, 1.0])"] {
        assert_eq!(run(&[("a.star", text)], &[("x", "1")], false).arguments["x"], json!(1.0), "{text}");
        assert!(problems(&[("a.star", text)], &[("x", "true")])[0].contains("must be a number"));
    }
}
