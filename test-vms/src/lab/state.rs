//! The state of a lab between two commands: its hosts and the faults of its network. It has no PIDs, which could be
//! reused: processes are found through the lab's cgroups.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use nix::fcntl::{Flock, FlockArg};
use serde::{Deserialize, Serialize};

use super::{Error, Result, Uplink};

/// The directory of all labs' disks and logs. `/run` is a tmpfs and may be too small for disks.
pub(super) const LABS_DIR: &str = "/var/lib/covey-lab";

/// The resource limits of each host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limits {
    /// Thousandths of a CPU.
    pub cpu_milli: u64,
    /// Memory in bytes, without swap.
    pub memory_bytes: u64,
    /// Size of the data directory in bytes.
    pub disk_bytes: u64,
}

/// One host.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Host {
    /// The address in the lab's network. Behind a router, this is the router's outer address.
    pub addr: Ipv4Addr,
    /// The value of the label `rack`.
    pub rack: String,
    /// Whether the host is powered on.
    pub power: bool,
    /// Whether the host is a virtual machine.
    #[serde(default)]
    pub vm: bool,
    /// How the host is connected.
    #[serde(default)]
    pub uplink: Uplink,
}

impl Host {
    /// The IPv6 address, if the host has one. It ends in the same 16 bits as `addr`.
    pub fn ipv6(&self) -> Option<Ipv6Addr> {
        let [.., high, low] = self.addr.octets();
        let last = u16::from_be_bytes([high, low]);
        self.uplink.has_ipv6().then_some(Ipv6Addr::new(0xfd77, 0, 0, 0, 0, 0, 0, last))
    }

    /// The main address of the host's own network card.
    pub fn own_address(&self) -> IpAddr {
        match (self.uplink, self.ipv6()) {
            (Uplink::Nat(router), _) => router.host_address().into(),
            (Uplink::Ipv6Only, Some(address)) => address.into(),
            _ => self.addr.into(),
        }
    }

    /// The address at which a host with the uplink `from` can connect to this host, if there is one.
    pub fn address_for(&self, from: Uplink) -> Option<IpAddr> {
        match (from, self.uplink) {
            (_, Uplink::Nat(_)) => None,
            (Uplink::Ipv6Only, _) | (_, Uplink::Ipv6Only) => {
                self.ipv6().filter(|_| from.has_ipv6()).map(IpAddr::V6)
            }
            _ => Some(self.addr.into()),
        }
    }
}

/// A network fault: all packets from one set of hosts to another are dropped.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cut {
    /// Senders.
    pub from: Vec<String>,
    /// Receivers.
    pub to: Vec<String>,
}

/// The contents of the state file.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct State {
    /// The version of the file format.
    pub version: u32,
    /// The covey binary of the hosts.
    pub binary: PathBuf,
    /// The covey-lab binary, which virtual machines run as their first process.
    #[serde(default, rename = "tool")]
    pub covey_lab: PathBuf,
    /// The agents' configuration file.
    #[serde(default)]
    pub config: Option<PathBuf>,
    /// Whether new hosts are virtual machines by default.
    #[serde(default)]
    pub vms: bool,
    /// How new hosts are connected by default.
    #[serde(default)]
    pub uplink: Uplink,
    /// The number of racks.
    pub racks: usize,
    /// The limits of each host.
    pub limits: Limits,
    /// The hosts by name.
    pub hosts: BTreeMap<String, Host>,
    /// The cuts that are in force.
    pub cuts: Vec<Cut>,
    /// The percentage of a host's packets that is dropped, by host.
    pub loss: BTreeMap<String, f64>,
    /// The bandwidth limit in each direction in Mbit/s, by host.
    pub rate: BTreeMap<String, u32>,
    /// The delay of packets in each direction in milliseconds, by host.
    #[serde(default)]
    pub delay: BTreeMap<String, u32>,
    /// The delay of each flush in milliseconds, by host.
    #[serde(default)]
    pub slow_disk: BTreeMap<String, u32>,
    /// How many seconds the wall clock of a host is ahead.
    #[serde(default)]
    pub clock: BTreeMap<String, i64>,
}

impl State {
    /// Adds a host that is powered off, and assigns its address and rack.
    pub(super) fn add_host(&mut self, name: &str, vm: bool, uplink: Uplink) -> Result<()> {
        if vm && uplink != Uplink::Ipv4 {
            return Err(Error::NotForVm("a router or an IPv6 address"));
        }
        let number = host_number(name)?;
        let addr = default_addr(number);
        self.check_address(name, addr)?;
        let rack = format!("r{}", (number as usize - 1) % self.racks + 1);
        self.hosts.insert(name.to_owned(), Host { addr, rack, power: false, vm, uplink });
        Ok(())
    }

    /// Checks that an address is valid, and that no host other than `name` has it.
    pub(super) fn check_address(&self, name: &str, addr: Ipv4Addr) -> Result<()> {
        let is_taken = self.hosts.iter().any(|(other, host)| other != name && host.addr == addr);
        if is_taken || !is_valid_host_address(addr) {
            return Err(Error::BadAddress(addr.to_string()));
        }
        Ok(())
    }
}

/// The paths of a lab's files.
#[derive(Clone, Debug)]
pub(super) struct Files {
    dir: PathBuf,
}

/// Keeps the last lab from removing the shared directory and cgroup while a new lab is being created in them.
/// The lock is on the parent of [`LABS_DIR`], which always exists.
pub(super) fn lock_all_labs() -> Result<File> {
    let parent = Path::new(LABS_DIR).with_file_name("");
    let locked = File::open(&parent).and_then(|directory| directory.lock().map(|()| directory));
    locked.map_err(Error::file("lock", &parent))
}

impl Files {
    pub(super) fn of(lab: &str) -> Self {
        Self { dir: Path::new(LABS_DIR).join(lab) }
    }

    pub(super) fn dir(&self) -> &Path {
        &self.dir
    }

    /// The `/etc/hosts` file with the names of all hosts of the lab.
    pub(super) fn hosts_file(&self) -> PathBuf {
        self.dir.join("hosts")
    }

    /// The initramfs of the lab's virtual machines.
    pub(super) fn initramfs(&self) -> PathBuf {
        self.dir.join("initramfs")
    }

    pub(super) fn host(&self, host: &str) -> PathBuf {
        self.dir.join(host)
    }

    /// Creates the lab's directory and locks it. Fails if the directory exists.
    pub(super) fn create(&self, lab: &str) -> Result<Lock> {
        let _all_labs = lock_all_labs()?;
        fs::create_dir_all(LABS_DIR).map_err(Error::file("create", LABS_DIR))?;
        match fs::create_dir(&self.dir) {
            Err(why) if why.kind() == std::io::ErrorKind::AlreadyExists => {
                return Err(Error::Exists { name: lab.to_owned(), dir: self.dir.clone() });
            }
            made => made.map_err(Error::file("create", &self.dir))?,
        }
        self.lock(lab)
    }

    /// Waits until no other command changes this lab. The kernel releases the lock of a process that ends.
    pub(super) fn lock(&self, lab: &str) -> Result<Lock> {
        let directory = File::open(&self.dir).map_err(|why| match why.kind() {
            std::io::ErrorKind::NotFound => Error::NoLab(lab.to_owned()),
            _ => Error::file("open", &self.dir)(why),
        })?;
        Flock::lock(directory, FlockArg::LockExclusive)
            .map(Lock)
            .map_err(|(_, errno)| Error::file("lock", &self.dir)(errno.into()))
    }

    pub(super) fn load(&self, lab: &str) -> Result<State> {
        let path = self.dir.join("state.json");
        let text = fs::read(&path).map_err(|why| match why.kind() {
            // A directory without a state file is an incomplete lab: `up` was killed before it wrote the file.
            std::io::ErrorKind::NotFound if self.dir.exists() => {
                Error::Exists { name: lab.to_owned(), dir: self.dir.clone() }
            }
            std::io::ErrorKind::NotFound => Error::NoLab(lab.to_owned()),
            _ => Error::file("read", &path)(why),
        })?;
        serde_json::from_slice(&text).map_err(|why| Error::file("read", &path)(why.into()))
    }

    pub(super) fn save(&self, state: &State) -> Result<()> {
        let path = self.dir.join("state.json");
        let new = self.dir.join("state.json.new");
        let text = serde_json::to_vec_pretty(state).map_err(|why| Error::file("write", &new)(why.into()))?;
        fs::write(&new, text).map_err(Error::file("write", &new))?;
        fs::rename(&new, &path).map_err(Error::file("write", &path))?;
        self.save_hosts_file(state)
    }

    /// Writes `/etc/hosts` in place: every host has this file bind-mounted.
    fn save_hosts_file(&self, state: &State) -> Result<()> {
        let mut text = String::from("127.0.0.1 localhost\n");
        for (name, host) in &state.hosts {
            text.push_str(&format!("{} {name}\n", host.own_address()));
        }
        let path = self.hosts_file();
        fs::write(&path, text).map_err(Error::file("write", &path))
    }
}

/// The exclusive lock that is held while a lab is changed.
#[derive(Debug)]
pub(super) struct Lock(Flock<File>);

impl Lock {
    /// Whether the locked directory is still the lab's: another process may have removed the lab before the lock was
    /// granted.
    pub(super) fn is_current(&self, files: &Files) -> bool {
        let both = (self.0.metadata(), fs::metadata(files.dir()));
        matches!(both, (Ok(a), Ok(b)) if a.ino() == b.ino() && a.dev() == b.dev())
    }
}

/// The number in a host name such as `h12`.
pub(super) fn host_number(host: &str) -> Result<u32> {
    let digits = host
        .strip_prefix('h')
        .filter(|rest| rest.bytes().all(|b| b.is_ascii_digit()) && !rest.starts_with('0'));
    let number = digits.and_then(|digits| digits.parse().ok()).filter(|number| (1..=65_000).contains(number));
    number.ok_or_else(|| Error::BadHost(host.to_owned()))
}

/// The default address of a host: 10.77.0.12 for `h12`.
pub(super) fn default_addr(number: u32) -> Ipv4Addr {
    Ipv4Addr::from(u32::from(Ipv4Addr::new(10, 77, 0, 0)) + number)
}

/// Whether a host may have this address: it is in the lab's network, and neither the first nor the last one.
pub(super) fn is_valid_host_address(addr: Ipv4Addr) -> bool {
    let [a, b, ..] = addr.octets();
    (a, b) == (10, 77) && ![0, 0xffff].contains(&(u32::from(addr) & 0xffff))
}

pub(super) fn check_name(lab: &str) -> Result<()> {
    let letters = lab.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-');
    let begins = lab.bytes().next().is_some_and(|b| b.is_ascii_lowercase());
    if letters && begins && lab.len() <= 32 { Ok(()) } else { Err(Error::BadName(lab.to_owned())) }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn host_names_have_numbers() {
        assert_eq!(host_number("h12").unwrap(), 12);
        for bad in ["h0", "h", "h012", "12", "x1", "h65001", "h1/..", "h+1"] {
            assert!(host_number(bad).is_err(), "{bad}");
        }
        assert_eq!(default_addr(300), Ipv4Addr::new(10, 77, 1, 44));
    }

    #[test]
    fn lab_names_are_valid_directory_names() {
        assert!(check_name("lab-2").is_ok());
        for bad in ["", "..", "a/b", "2nd", "Lab", &"a".repeat(33)] {
            assert!(check_name(bad).is_err(), "{bad}");
        }
    }
}
