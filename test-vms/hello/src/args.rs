//! The command line of `hello`. Parsed by hand, because clap would take a good part of the start time.

use std::error::Error;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

const DEFAULT_PORT: u16 = 8080;

/// The options of `hello`.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Args {
    /// The address to listen on; `:PORT` means all IPv4 addresses.
    pub(super) listen: SocketAddr,
    /// Listen only after this time, like a program that takes long to start.
    pub(super) listen_after: Option<Duration>,
    /// The interval of numbered lines on stdout.
    pub(super) tick: Option<Duration>,
    /// Exit with code 0 after this time, as a batch task does.
    pub(super) exit_after: Option<Duration>,
    /// A fault to simulate from startup.
    pub(super) broken: Option<Broken>,
}

/// The ways in which `hello` can simulate a bad release.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Broken {
    /// Responds with 500, except to health and metrics requests.
    Errors,
    /// Fails its health check.
    Fail,
    /// Accepts connections but never responds.
    Hang,
    /// Exits immediately with code 1.
    Exit,
}

impl Args {
    /// Parses the arguments after the program's name. Without `--listen`, the port is `$PORT_http` if that is
    /// set. Otherwise it is 8080 or, with `--exit-after`, a free loopback port, since nobody needs to
    /// connect.
    pub(super) fn parse(
        args: impl IntoIterator<Item = String>,
        port: Option<String>,
    ) -> Result<Self, Box<dyn Error>> {
        let mut listen = None;
        let mut listen_after = None;
        let mut tick = None;
        let mut exit_after = None;
        let mut broken = None;
        let mut args = args.into_iter();
        while let Some(arg) = args.next() {
            let (name, given) = match arg.split_once('=') {
                Some((name, value)) => (name.to_owned(), Some(value.to_owned())),
                None => (arg, None),
            };
            let mut value = || given.clone().or_else(|| args.next()).ok_or(format!("{name} needs a value"));
            match name.as_str() {
                "--listen" => listen = Some(address(&value()?)?),
                "--listen-after" => listen_after = Some(millis(&name, &value()?)?),
                "--tick" => tick = Some(millis(&name, &value()?)?),
                "--exit-after" => exit_after = Some(millis(&name, &value()?)?),
                "--broken" => broken = Some(read_broken(&value()?)?),
                _ => return Err(format!("unknown argument {name:?}").into()),
            }
        }
        let listen = match (listen, port) {
            (Some(listen), _) => listen,
            (None, Some(port)) => address(&format!(":{port}"))?,
            (None, None) if exit_after.is_some() => SocketAddr::from((Ipv4Addr::LOCALHOST, 0)),
            (None, None) => SocketAddr::from((Ipv4Addr::UNSPECIFIED, DEFAULT_PORT)),
        };
        Ok(Self { listen, listen_after, tick, exit_after, broken })
    }
}

/// Parses `[ADDRESS]:PORT`. Host names are not resolved: the container may have no resolver.
fn address(text: &str) -> Result<SocketAddr, Box<dyn Error>> {
    let full =
        if text.starts_with(':') { format!("{}{text}", Ipv4Addr::UNSPECIFIED) } else { text.to_owned() };
    full.replacen("localhost", "127.0.0.1", 1)
        .parse()
        .map_err(|_| format!("--listen {text:?} is not [ADDRESS]:PORT with a numeric address").into())
}

fn read_broken(text: &str) -> Result<Broken, Box<dyn Error>> {
    match text {
        "errors" => Ok(Broken::Errors),
        "fail" => Ok(Broken::Fail),
        "hang" => Ok(Broken::Hang),
        "exit" => Ok(Broken::Exit),
        _ => Err(format!("--broken {text:?} is not errors, fail, hang or exit").into()),
    }
}

fn millis(name: &str, text: &str) -> Result<Duration, Box<dyn Error>> {
    match text.parse() {
        Ok(millis @ 1..) => Ok(Duration::from_millis(millis)),
        _ => Err(format!("{name} {text:?} is not a number of milliseconds from 1").into()),
    }
}
