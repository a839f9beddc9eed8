#![allow(clippy::unwrap_used)]

use agent_images::registry::Mirror;
use clap::Parser;
use model::resources::{CPU, MEMORY};

use super::*;

#[derive(Parser)]
struct CommandLine {
    #[command(flatten)]
    agent: args::Agent,
    #[arg(long)]
    socket: Option<PathBuf>,
}

fn parsed(args: &[&str]) -> Result<Config, Box<dyn std::error::Error>> {
    let line = CommandLine::try_parse_from(["agent"].iter().chain(args))?;
    Ok(config(line.agent, line.socket, PathBuf::from("/bin/covey"), None)?)
}

#[test]
fn flags_become_the_configuration() {
    let config = parsed(&[
        "--data",
        "/d",
        "--name",
        "n1",
        "--cell",
        "lab",
        "--label",
        "rack=r1",
        "--label",
        "disk=ssd",
        "--capacity",
        "cpu=1500m,memory=2GiB,gpu=3",
        "--socket",
        "/s",
    ])
    .unwrap();
    assert_eq!((config.data.to_str(), config.socket.to_str()), (Some("/d"), Some("/s")));
    assert_eq!((config.name.as_deref(), config.cell.as_deref()), (Some("n1"), Some("lab")));
    let capacity = [(CPU, 1500), (MEMORY, 2 << 30), ("gpu", 3)].into_iter().collect();
    assert_eq!(config.capacity, capacity);
    assert_eq!(
        config.labels.into_iter().map(|(k, v)| k + "=" + &v).collect::<Vec<_>>(),
        ["disk=ssd", "rack=r1"]
    );
    assert!(!config.dev);
    assert_eq!(parsed(&["--data", "/d"]).unwrap().socket.to_str(), Some(SOCKET));
}

#[test]
fn options_override_the_file() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("covey.toml");
    let file = path.to_str().unwrap();
    let text = "data = \"/d\"\nsocket = \"/s\"\nname = \"n1\"\n[label]\nrack = \"r1\"\nzone = \"z1\"\n[capacity]\ncpu = 1.5\n\
                memory = \"1GiB\"\n";
    fs::write(&path, text).unwrap();
    let config =
        parsed(&["--config", file, "--name", "n2", "--label", "rack=r2", "--capacity", "cpu=1"]).unwrap();
    assert_eq!((config.data.to_str(), config.socket.to_str()), (Some("/d"), Some("/s")));
    assert_eq!(config.name.as_deref(), Some("n2"));
    assert_eq!(
        config.labels.into_iter().map(|(k, v)| k + "=" + &v).collect::<Vec<_>>(),
        ["rack=r2", "zone=z1"]
    );
    assert_eq!(config.capacity, Resources::new(1000, 1 << 30));
}

#[test]
fn registries_and_image_collection_are_configured_in_the_file() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("covey.toml");
    let written = |text: &str| {
        fs::write(&path, format!("data = \"/d\"\n{text}")).unwrap();
        parsed(&["--config", path.to_str().unwrap()])
    };
    let config = written("").unwrap();
    assert_eq!(config.registries.default.as_deref(), Some("docker.io"));
    assert_eq!(config.registries.auth_file, Some(PathBuf::from(AUTH_FILE)));
    assert_eq!(config.collect, GcPolicy::default());
    let config = written(
        "[registry]\ndefault = \"\"\ninsecure = [\"r:5000\"]\nca = [\"/ca.pem\"]\nmirror = { \"docker.io\" = [\"m\"] }\n\
         [collect]\nunused = \"36h\"\nabove = 90\n",
    )
    .unwrap();
    let Settings { default, insecure, ca, mirror, .. } = config.registries;
    assert_eq!((default, insecure, ca), (None, vec!["r:5000".to_string()], vec![PathBuf::from("/ca.pem")]));
    assert_eq!(mirror["docker.io"], ["m".parse::<Mirror>().unwrap()]);
    let why = written("[registry]\nmirror = { \"docker.io\" = [\"ftp://m\"] }\n").unwrap_err().to_string();
    assert!(why.contains("not the address of a mirror"), "{why}");
    let why = written("[registry.mirror]\nadvertise = [\"10.0.0.4\"]\n").unwrap_err().to_string();
    assert!(why.contains("`advertise` has no effect in a table"), "{why}");
    let unused = Duration::from_secs(36 * 3600);
    assert_eq!(
        config.collect,
        GcPolicy {
            max_unused_age: unused,
            high_threshold_percent: 90,
            low_threshold_percent: 80,
            ..GcPolicy::default()
        }
    );
    let ended = written("[collect]\nended = \"3d\"\n").unwrap().collect.max_ended_age;
    assert_eq!(ended, Duration::from_secs(3 * 86_400));
    let why = written("[collect]\nabove = 101\n").unwrap_err().to_string();
    assert!(why.contains("collect.above = 101 must be a percentage"), "{why}");
    assert!(
        written("[collect]\nunused = \"long\"\n")
            .unwrap_err()
            .to_string()
            .contains("collect.unused: must be a duration")
    );
}

#[test]
fn the_estimator_is_configured() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("covey.toml");
    let written = |text: &str, flags: &[&str]| {
        fs::write(&path, format!("data = \"/d\"\n{text}")).unwrap();
        let file = ["--config", path.to_str().unwrap()];
        parsed(&file.iter().chain(flags).copied().collect::<Vec<_>>()).map(|config| config.estimate)
    };
    let day = 86_400_000;
    let usual = Estimates::for_preset(Preset::Normal, day);
    assert_eq!(written("", &[]).unwrap(), Some(usual));
    assert_eq!(written("", &["--estimate", "off"]).unwrap(), None);
    let file = "[estimate]\npreset = \"conservative\"\nhold = \"60s\"\nhorizon = \"12h\"";
    let half_day = |preset| Estimates { hold_ms: 60_000, ..Estimates::for_preset(preset, day / 2) };
    let careful = half_day(Preset::Conservative);
    assert_eq!(written(file, &[]).unwrap(), Some(careful));
    let bold = half_day(Preset::Aggressive);
    assert_eq!(written(file, &["--estimate", "aggressive"]).unwrap(), Some(bold));
    for (text, why) in [
        (
            "[estimate]\npreset = \"bold\"",
            "estimate.preset: must be conservative, normal, aggressive or off, not `bold`",
        ),
        ("[estimate]\nhold = \"1ms\"", "estimate.hold = \"1ms\" must be from 10s to 86400s"),
        ("[estimate]\nhorizon = \"soon\"", "estimate.horizon: must be a duration"),
        ("[estimate]\nrisk = 1", "unknown field `risk`"),
    ] {
        let said = written(text, &[]).unwrap_err().to_string();
        assert!(said.contains(why), "{text}: {said}");
    }
    assert!(written("", &["--estimate", "bold"]).unwrap_err().to_string().contains("not `bold`"));
}

fn token() -> String {
    format!("covey1.{}.{}", "ab".repeat(32), "07".repeat(16))
}

#[test]
fn join_options_come_from_the_command_line_or_the_file() {
    let alone = parsed(&["--data", "/d"]).unwrap();
    assert_eq!((alone.listen, alone.advertise, alone.join.len()), (default_listen(), None, 0));
    let config = parsed(&[
        "--data",
        "/d",
        "--listen",
        "10.0.0.2:7",
        "--advertise",
        "192.0.2.1:8",
        "--join",
        "n1:7411,[::1]:9",
        "--token",
        &token(),
    ])
    .unwrap();
    assert_eq!(config.listen, "10.0.0.2:7".parse().unwrap());
    assert_eq!(config.advertise, Some("192.0.2.1:8".parse().unwrap()));
    assert_eq!((config.join, config.token), (vec!["n1:7411".into(), "[::1]:9".into()], Some(token())));

    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("covey.toml");
    let file = path.to_str().unwrap();
    let text = format!(
        "data = \"/d\"\nlisten = \"[::]:7411\"\njoin = \"n1:7411, n2:7411\"\ntoken = \"{}\"\n",
        token()
    );
    fs::write(&path, &text).unwrap();
    let config = parsed(&["--config", file]).unwrap();
    assert_eq!((config.listen, config.token), ("[::]:7411".parse().unwrap(), Some(token())));
    assert_eq!(config.join, ["n1:7411", "n2:7411"]);
    assert_eq!(parsed(&["--config", file, "--join", "n3:7411"]).unwrap().join, ["n3:7411"]);
}

/// A unit file may still contain the join options after the token has expired or its file was deleted.
#[test]
fn join_options_are_ignored_for_the_data_directory_of_a_node() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("identity.json"), "{}").unwrap();
    let data = dir.path().to_str().unwrap();
    let config = parsed(&["--data", data, "--join", "n1:7411", "--token", "@/nonexistent"]).unwrap();
    assert!(config.has_cell() && config.token.is_none());
    assert!(parsed(&["--data", data, "--token", "nonsense"]).is_ok());
}

#[test]
fn invalid_configurations_are_explained() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("covey.toml");
    let file = path.to_str().unwrap();
    let said = |args: &[&str], wanted: &str| {
        let why = parsed(args).unwrap_err().to_string();
        assert!(why.contains(wanted), "{args:?}: {why}");
    };
    said(&[], "--data <DIR>");
    said(&["--data", "/d", "--label", "rack"], "KEY=VALUE");
    said(&["--data", "/d", "--label", "a b=c"], "`a b` is not valid in a label");
    said(&["--data", "/d", "--capacity", "cpu"], "cpu=2,memory=4GiB");
    said(&["--data", "/d", "--capacity", "cpu=many"], "`many` is not a number of cores");
    said(&["--data", "/d", "--capacity", "gpu=1.5"], "not a whole number");
    said(&["--data", "/d", "--listen", "n1:7411"], "the form IP:PORT");
    said(&["--data", "/d", "--advertise", "0.0.0.0:7411"], "not the address of a single machine");
    said(&["--data", "/d", "--join", "n1"], "`n1` has no port");
    said(&["--data", "/d", "--join", "n1:7411"], "joining a cell needs a token");
    said(&["--data", "/d", "--token", &token()], "name one of its nodes with --join");
    said(&["--data", "/d", "--join", "n1:7411", "--token", "x"], "--token: this is not a covey token");
    said(
        &["--data", "/d", "--join", "n1:7411", "--token", "@/nonexistent"],
        "cannot read the token in /nonexistent",
    );
    said(&["--config", file], "cannot read");
    for (text, wanted) in [
        ("name = \"n1\"", "give --data DIR, or data = \"DIR\""),
        ("data = \"/d\"\ncolour = 1", "unknown field `colour`"),
        ("data = \"/d\"\n[capacity]\nmemory = \"much\"", "`much` is not an amount"),
        ("data = \"/d\"\nlisten = \"7411\"", "the form IP:PORT"),
        ("data = \"/d\"\njoin = [\"n1\"]", "`n1` has no port"),
        ("data = \"/d\"\njoin = \"n1:1\"\ntoken = \"x\"", "covey.toml: this is not a covey token"),
        ("data = \"/d\"\n[label]\n\"a b\" = \"c\"", "is not valid in a label"),
    ] {
        fs::write(&path, text).unwrap();
        said(&["--config", file], wanted);
    }
}

#[test]
fn the_service_range_is_a_private_or_reserved_network_of_16_bits() {
    for good in ["240.7.0.0/16", "10.99.0.0/16"] {
        assert_eq!(parse_service_range(good).unwrap().to_string(), good);
    }
    for bad in ["8.8.0.0/16", "10.99.0.0/24", "10.99.0.1/16", "255.255.0.0/16", "10.99.0.0"] {
        parse_service_range(bad).unwrap_err();
    }
}
