//! The labels that a node detects by itself.

use std::{collections::BTreeMap, fs, net::IpAddr, path::Path};

use model::resources::{CPU, MEMORY, Resources};

/// Detects `arch`, `kernel`, `os`, `cgroup`, `cpu` (the model), and the agent's capacity: `cores`, and
/// `memory` in GiB.
pub fn detect(capacity: &Resources) -> BTreeMap<String, String> {
    let mut labels = BTreeMap::new();
    if let Ok(uname) = nix::sys::utsname::uname() {
        labels.insert("arch".into(), uname.machine().to_string_lossy().into_owned());
        labels.insert("kernel".into(), kernel_version(&uname.release().to_string_lossy()));
    }
    labels.extend(os().map(|os| ("os".into(), os)));
    labels.insert("cgroup".into(), cgroup().into());
    if let Some(model) = fs::read_to_string("/proc/cpuinfo").ok().as_deref().and_then(model) {
        labels.insert("cpu".into(), model);
    }
    labels.insert("cores".into(), tenths(capacity.get(CPU), 1000));
    labels.insert("memory".into(), tenths(capacity.get(MEMORY), 1 << 30));
    labels
}

/// Detects `disk.rotating` for the disk that holds the data directory.
pub fn of_disk(data: &Path) -> Option<(String, String)> {
    let disk = oci::cgroup::Disk::containing(data)?;
    let flag = fs::read_to_string(format!("/sys/dev/block/{disk}/queue/rotational")).ok()?;
    Some(("disk.rotating".into(), (flag.trim() == "1").to_string()))
}

/// Detects `net.speed` (in Mbit/s, for the interface with the node's address), `net.public`, and the first
/// public address of each family.
pub fn of_network(own: IpAddr) -> BTreeMap<String, String> {
    let addresses = nix::ifaddrs::getifaddrs().into_iter().flatten().filter_map(|interface| {
        let address = interface.address?;
        let v4 = address.as_sockaddr_in().map(|v4| IpAddr::from(v4.ip()));
        Some((v4.or(address.as_sockaddr_in6().map(|v6| v6.ip().into()))?, interface.interface_name))
    });
    let addresses: BTreeMap<IpAddr, String> = addresses.collect();
    let mut labels = BTreeMap::new();
    for ip in [&own].into_iter().chain(addresses.keys()).filter(|ip| is_public(**ip)) {
        labels.entry(format!("net.public.ipv{}", if ip.is_ipv4() { 4 } else { 6 })).or_insert(ip.to_string());
    }
    labels.insert("net.public".into(), (!labels.is_empty()).to_string());
    // Unlike `net.public`, the `public` label can also be set by operators. The domain proxy runs on the
    // nodes that have it.
    labels
        .extend(labels.get("net.public").filter(|is| *is == "true").map(|is| ("public".into(), is.clone())));
    // Virtual interfaces report -1 or nothing.
    let speed =
        addresses.get(&own).and_then(|name| fs::read_to_string(format!("/sys/class/net/{name}/speed")).ok());
    let speed = speed.and_then(|text| text.trim().parse::<u32>().ok());
    labels.extend(speed.map(|mbit| ("net.speed".into(), mbit.to_string())));
    labels
}

/// Whether the address is routable on the internet.
fn is_public(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(ip) => {
            let is_reserved = matches!(
                ip.octets(),
                [0 | 127 | 224..=255, ..] | [100, 64..=127, ..] | [198, 18 | 19, ..] | [192, 0, 0, _]
            );
            !(is_reserved || ip.is_private() || ip.is_link_local() || ip.is_documentation())
        }
        IpAddr::V6(ip) => {
            matches!(ip.segments(), [first @ 0x2000..0x3fff, second, ..] if (first, second) != (0x2001, 0xdb8))
        }
    }
}

/// The part of a kernel's release that can be compared as a version.
fn kernel_version(release: &str) -> String {
    let end = release.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(release.len());
    release[..end].trim_end_matches('.').to_string()
}

/// The model of the first processor. Some architectures do not report it.
fn model(cpuinfo: &str) -> Option<String> {
    let line = cpuinfo.lines().find(|line| line.starts_with("model name"))?;
    let (_, name) = line.split_once(':')?;
    value(name)
}

/// Converts a name into a valid label value. Returns `None` if no valid characters remain.
pub(crate) fn value(name: &str) -> Option<String> {
    let word = |c: char| c.is_ascii_alphanumeric() || "._/+".contains(c);
    let words: Vec<&str> = name.split(|c| !word(c)).filter(|part| !part.is_empty()).collect();
    (!words.is_empty()).then(|| words.join("-"))
}

/// The amount in units of `one`, rounded down to a tenth, so that it can be compared as a version.
fn tenths(amount: u64, one: u64) -> String {
    match (amount / one, amount % one * 10 / one) {
        (whole, 0) => whole.to_string(),
        (whole, tenth) => format!("{whole}.{tenth}"),
    }
}

fn os() -> Option<String> {
    let text = fs::read_to_string("/etc/os-release").ok()?;
    let id = text.lines().find_map(|line| line.strip_prefix("ID="))?;
    Some(id.trim_matches('"').to_string())
}

fn cgroup() -> &'static str {
    if Path::new("/sys/fs/cgroup/cgroup.controllers").exists() {
        "v2"
    } else if Path::new("/sys/fs/cgroup/unified/cgroup.procs").exists() {
        "hybrid"
    } else if Path::new("/sys/fs/cgroup/memory").exists() {
        "v1"
    } else {
        "none"
    }
}

#[cfg(test)]
mod tests {
    use model::node::DETECTED_LABELS;

    use super::*;

    #[test]
    fn a_release_is_cut_to_its_version() {
        assert_eq!(kernel_version("6.1.0-18-cloud-amd64"), "6.1.0");
        assert_eq!(kernel_version("6.18.44"), "6.18.44");
        assert_eq!(kernel_version("5.15.-rc1"), "5.15");
    }

    #[test]
    fn only_routed_addresses_are_public() {
        let public = |all: &str| all.split(' ').filter(|ip| ip.parse().is_ok_and(is_public)).count();
        assert_eq!(
            public("10.0.0.1 127.0.0.1 100.64.0.1 169.254.0.1 240.1.0.1 ::1 fe80::1 fd00::1 2001:db8::1"),
            0
        );
        assert_eq!(public("100.128.0.1 172.32.0.1 2a01::1"), 3);
        let labels = of_network([100, 128, 0, 1].into());
        assert_eq!([&labels["net.public"], &labels["net.public.ipv4"]], ["true", "100.128.0.1"]);
    }

    #[test]
    fn machines_are_told_apart() {
        let text = "processor\t: 0\nmodel name\t: Intel(R) Xeon(R) CPU @ 2.20GHz\nflags\t: fpu\n";
        assert_eq!(model(text).as_deref(), Some("Intel-R-Xeon-R-CPU-2.20GHz"));
        assert_eq!(model("processor : 0\nBogoMIPS : 50.00\n"), None);
        assert_eq!([tenths(4000, 1000), tenths(500, 1000)], ["4", "0.5"]);
        assert_eq!(tenths((8 << 30) - 1, 1 << 30), "7.9");
        let labels = detect(&Resources::new(2000, 4 << 30));
        assert_eq!((labels["cores"].as_str(), labels["memory"].as_str()), ("2", "4"));
        assert!(labels.keys().all(|label| DETECTED_LABELS.contains(&label.as_str())), "{labels:?}");
        let fits = model::job::name::is_node_label;
        assert!(labels.iter().all(|(label, value)| fits(label) && fits(value)), "{labels:?}");
    }
}
