//! The fixture of the tests: a lab that is removed after the test, with helpers to send and count packets.

use std::net::UdpSocket;
use std::ops::Deref;
use std::path::PathBuf;
use std::process::Output;
use std::time::{Duration, Instant};

use test_vms::lab::{Lab, LabConfig};

/// Far longer than any operation here takes.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(30);

/// A lab without agents, removed when dropped.
pub(crate) struct TestLab(Lab);

impl TestLab {
    /// Creates a lab whose name no other test uses.
    pub(crate) fn up(test: &str, hosts: u32) -> Self {
        Self::with_config(&Self::config(test, hosts))
    }

    pub(crate) fn with_config(config: &LabConfig) -> Self {
        Self(Lab::create(config).unwrap())
    }

    pub(crate) fn config(test: &str, hosts: u32) -> LabConfig {
        // These tests do not run covey; any existing file will do.
        let covey_lab = PathBuf::from(env!("CARGO_BIN_EXE_covey-lab"));
        LabConfig {
            covey_lab,
            ..LabConfig::new(&format!("{test}-{}", std::process::id()), hosts, PathBuf::from("/bin/true"))
        }
    }

    /// Runs a shell script on a host.
    pub(crate) fn sh(&self, host: &str, script: &str) -> Output {
        self.exec(host, "/bin/sh").unwrap().args(["-ec", script]).output().unwrap()
    }

    /// Runs a shell script that must succeed, and returns its stdout.
    pub(crate) fn run(&self, host: &str, script: &str) -> String {
        let output = self.sh(host, script);
        assert!(output.status.success(), "{host}: {script}: {output:?}");
        String::from_utf8(output.stdout).unwrap().trim().to_owned()
    }

    /// Asserts that packets from one host arrive at another. Responses are not needed.
    pub(crate) fn assert_reaches(&self, from: &str, to: &str) {
        assert!(self.count_arrivals(from, to, 1, 1) == 1, "packets from {from} arrive at {to}");
    }

    /// Asserts that packets from one host do not arrive at another.
    pub(crate) fn assert_unreachable(&self, from: &str, to: &str) {
        assert!(self.count_arrivals(from, to, 20, 0) == 0, "no packet from {from} arrives at {to}");
    }

    /// Sends packets as fast as possible.
    pub(crate) fn send(&self, from: &str, to: &str, packets: u64, bytes: usize) {
        let here = self.socket(from, to);
        let packet = vec![0; bytes];
        let addr = self.state().unwrap().hosts[to].addr;
        for _ in 0..packets {
            // Errors because of a full queue are expected.
            let _ = here.send_to(&packet, (addr, 9));
        }
    }

    /// A socket on `from` with a static neighbour entry for `to`: with a cut in force, address resolution would fail.
    fn socket(&self, from: &str, to: &str) -> UdpSocket {
        let addr = self.state().unwrap().hosts[to].addr;
        self.run(from, &format!("ip neigh replace {addr} lladdr {} dev eth0", mac(to)));
        run_in_network(self, from, || UdpSocket::bind("0.0.0.0:0").unwrap())
    }

    /// Sends packets and returns how many arrive. Waits until at least `least` have arrived, because a busy kernel
    /// delivers late, and then a moment longer for unexpected ones.
    pub(crate) fn count_arrivals(&self, from: &str, to: &str, packets: usize, least: usize) -> usize {
        let there = run_in_network(self, to, || UdpSocket::bind("0.0.0.0:9").unwrap());
        there.set_nonblocking(true).unwrap();
        let here = self.socket(from, to);
        let addr = self.state().unwrap().hosts[to].addr;
        let mut arrived = 0;
        for _ in 0..packets {
            here.send_to(b"packet", (addr, 9)).unwrap();
            arrived += usize::from(there.recv(&mut [0; 8]).is_ok());
        }
        for wait in [TIMEOUT, Duration::from_millis(20)] {
            let until = Instant::now() + wait;
            while (arrived < least || wait < TIMEOUT) && Instant::now() < until {
                arrived += usize::from(there.recv(&mut [0; 8]).is_ok());
            }
        }
        arrived
    }
}

impl Deref for TestLab {
    type Target = Lab;
    fn deref(&self) -> &Lab {
        &self.0
    }
}

impl Drop for TestLab {
    fn drop(&mut self) {
        Lab::down(self.0.name()).unwrap();
    }
}

/// The permanent hardware address of a host.
fn mac(host: &str) -> String {
    let number: u16 = host[1..].parse().unwrap();
    format!("02:c0:7e:00:{:02x}:{:02x}", number >> 8, number & 0xff)
}

/// Calls `act` on a new thread that has entered the host's network namespace.
fn run_in_network<T: Send>(lab: &Lab, host: &str, act: impl FnOnce() -> T + Send) -> T {
    let pid = lab.processes(host).unwrap()[0];
    let network = std::fs::File::open(format!("/proc/{pid}/ns/net")).unwrap();
    std::thread::scope(|scope| {
        let act = scope.spawn(move || {
            nix::sched::setns(&network, nix::sched::CloneFlags::CLONE_NEWNET).unwrap();
            act()
        });
        act.join().unwrap()
    })
}
