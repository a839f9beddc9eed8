//! Ranges of IPv4 addresses: the subnets of private networks, and the addresses in them.

use std::net::Ipv4Addr;
use std::str::FromStr;

/// Maximum number of containers in a subnet. A link name has only four hex digits for the address.
const MAX_CONTAINERS: u32 = 0xfff0;

/// A range of IPv4 addresses, such as `10.200.16.0/20`. Its first usable address is the node's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, derive_more::Display)]
#[display("{}/{prefix}", self.base())]
pub struct Subnet {
    base: u32,
    prefix: u8,
}

/// Not a valid subnet for private networks.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "`{0}` is not a valid subnet for private networks: use private addresses such as 10.200.0.0/20, with a prefix of 8 to 29 bits"
)]
pub struct InvalidSubnet(String);

impl Subnet {
    /// The subnet that contains `address`.
    pub fn of(address: Ipv4Addr, prefix: u8) -> Subnet {
        let prefix = prefix.min(32);
        Subnet { base: address.to_bits() & mask(prefix), prefix }
    }

    /// The prefix length.
    pub fn prefix(&self) -> u8 {
        self.prefix
    }

    pub(crate) fn mask(&self) -> Ipv4Addr {
        Ipv4Addr::from_bits(mask(self.prefix))
    }

    pub fn base(&self) -> Ipv4Addr {
        Ipv4Addr::from_bits(self.base)
    }

    /// Returns the address at this offset in the subnet. Offset 0 is the network address.
    pub fn address(&self, number: u16) -> Ipv4Addr {
        Ipv4Addr::from_bits(self.base | u32::from(number) & !mask(self.prefix))
    }

    /// Parses the service address range, which must be a /16 in private or reserved (240.0.0.0/4) address
    /// space.
    ///
    /// # Errors
    /// Returns a message for the user if the range is invalid.
    pub fn parse_service_range(text: &str) -> Result<Subnet, String> {
        let address = text.strip_suffix("/16").and_then(|address| address.parse::<Ipv4Addr>().ok());
        let reserved = |address: &Ipv4Addr| (240..255).contains(&address.octets()[0]);
        let range =
            address.filter(|address| address.is_private() || reserved(address)).map(|a| Subnet::of(a, 16));
        range.filter(|range| Some(range.base()) == address).ok_or_else(|| {
            format!("`{text}` is not a valid range of service addresses: use 240.N.0.0/16 or 10.N.0.0/16")
        })
    }

    /// The node's own address.
    pub fn gateway(&self) -> Ipv4Addr {
        Ipv4Addr::from_bits(self.base + 1)
    }

    /// The number of addresses for containers: all but the first, the node's and the last one.
    pub fn capacity(&self) -> u32 {
        ((u32::MAX >> self.prefix) - 2).min(MAX_CONTAINERS)
    }

    /// All addresses for containers, starting at number `first` (modulo their count).
    pub(crate) fn addresses_from(&self, first: u32) -> impl Iterator<Item = Ipv4Addr> {
        let base = self.base;
        let room = self.capacity();
        (0..room).map(move |n| {
            let at = (u64::from(first) + u64::from(n)) % u64::from(room);
            Ipv4Addr::from_bits(base + 2 + at as u32)
        })
    }

    /// The offset of an address in the subnet.
    pub(crate) fn offset(&self, address: Ipv4Addr) -> u32 {
        address.to_bits().wrapping_sub(self.base)
    }

    fn overlaps(&self, other: &Subnet) -> bool {
        let mask = mask(self.prefix.min(other.prefix));
        self.base & mask == other.base & mask
    }

    /// The first subnet in `taken` that overlaps this one.
    pub(crate) fn find_overlap<'a>(&self, taken: &'a [Subnet]) -> Option<&'a Subnet> {
        taken.iter().find(|other| self.overlaps(other))
    }

    /// A subnet that overlaps none in `taken`. The search begins at a place that depends on the node's id, so that
    /// nodes (and agents on one machine that start at the same time) choose different ones.
    pub(crate) fn choose(node: u64, taken: &[Subnet]) -> Option<Subnet> {
        // Split 10.128.0.0/9 into blocks of 4096 addresses. This range is rarely used, unlike 10.0.0.0,
        // 172.16.0.0 and 192.168.0.0.
        const PARTS: u64 = 1 << 11;
        (0..PARTS)
            .map(|n| node.wrapping_add(n) % PARTS)
            .map(|part| Subnet {
                base: Ipv4Addr::new(10, 128, 0, 0).to_bits() + (part << 12) as u32,
                prefix: 20,
            })
            .find(|subnet| subnet.find_overlap(taken).is_none())
    }
}

fn mask(prefix: u8) -> u32 {
    u32::MAX.checked_shl(32 - u32::from(prefix)).unwrap_or(0)
}

impl FromStr for Subnet {
    type Err = InvalidSubnet;

    fn from_str(text: &str) -> Result<Subnet, InvalidSubnet> {
        let bad = || InvalidSubnet(text.to_string());
        let (address, prefix) = text.split_once('/').ok_or_else(bad)?;
        let address: Ipv4Addr = address.parse().map_err(|_| bad())?;
        let prefix: u8 = prefix.parse().map_err(|_| bad())?;
        let subnet = Subnet::of(address, prefix);
        let private = [(10, 0, 8), (172, 16, 12), (192, 168, 16), (100, 64, 10)]
            .map(|(a, b, prefix)| Subnet::of(Ipv4Addr::new(a, b, 0, 0), prefix));
        let inside = private.iter().any(|range| range.prefix <= prefix && range.overlaps(&subnet));
        match (8..=29).contains(&prefix) && inside && subnet.base() == address {
            true => Ok(subnet),
            false => Err(bad()),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn subnet(text: &str) -> Subnet {
        text.parse().unwrap()
    }

    #[test]
    fn digests_are_computed_and_parsed() {
        let small = subnet("192.168.7.8/29");
        assert_eq!(small.to_string(), "192.168.7.8/29");
        assert_eq!((small.gateway(), small.capacity()), (Ipv4Addr::new(192, 168, 7, 9), 5));
        for bad in
            ["10.0.0.0", "10.0.0.1/24", "8.8.8.0/24", "10.0.0.0/30", "0.0.0.0/0", "172.32.0.0/16", "x/8"]
        {
            assert!(bad.parse::<Subnet>().is_err(), "{bad}");
        }
        assert!("100.64.0.0/10".parse::<Subnet>().is_ok());
    }

    #[test]
    fn addresses_go_round_and_leave_out_the_nodes_own() {
        let all: Vec<String> = subnet("10.9.8.0/29").addresses_from(7).map(|a| a.to_string()).collect();
        assert_eq!(all, ["10.9.8.4", "10.9.8.5", "10.9.8.6", "10.9.8.2", "10.9.8.3"]);
    }

    #[test]
    fn the_chosen_subnet_overlaps_no_route() {
        assert_eq!(Subnet::choose(3, &[]), Some(subnet("10.128.48.0/20")));
        let taken = [subnet("10.128.48.0/24"), subnet("10.128.64.0/18")];
        assert_eq!(Subnet::choose(3, &taken), Some(subnet("10.128.128.0/20")));
        assert_eq!(Subnet::choose(3, &[subnet("10.0.0.0/8")]), None);
        assert_eq!(subnet("10.0.0.0/8").find_overlap(&taken), Some(&taken[0]));
        assert_eq!(subnet("10.128.49.0/24").find_overlap(&taken), None);
    }
}
