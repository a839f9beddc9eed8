//! Reads the kernel's tables of TCP and UDP sockets (proc_net(5)). A TCP table lists the listening sockets first.

use std::{
    fs::File,
    io::{BufRead as _, BufReader},
    net::IpAddr,
};

pub(crate) const ESTABLISHED: u8 = 0x01;
pub(crate) const SYN_RECEIVED: u8 = 0x03;
pub(crate) const UDP_UNCONNECTED: u8 = 0x07;
pub(crate) const CLOSE_WAIT: u8 = 0x08;
pub(crate) const LISTENING: u8 = 0x0A;

/// One line of a table. The address and the port are the local ones.
pub(crate) struct Socket {
    pub(crate) address: IpAddr,
    pub(crate) port: u16,
    pub(crate) state: u8,
    /// For a listening socket, the number of connections that the program has not accepted yet.
    pub(crate) queued: u64,
}

/// Reads a table such as `/proc/PID/net/tcp` line by line. A table that cannot be read counts as empty.
pub(crate) fn read(path: &str) -> impl Iterator<Item = Socket> + use<> {
    let lines =
        File::open(path).into_iter().flat_map(|file| BufReader::new(file).lines().map_while(Result::ok));
    lines.filter_map(|line| parse(&line))
}

/// Returns `None` for the first line, which has the names of the columns.
pub(crate) fn parse(line: &str) -> Option<Socket> {
    let words: Vec<&str> = line.split_whitespace().collect();
    let [_, local, _, state, queues, ..] = words[..] else { return None };
    let (address, port) = local.split_once(':')?;
    let (_, queued) = queues.split_once(':')?;
    Some(Socket {
        address: parse_address(address)?,
        port: u16::from_str_radix(port, 16).ok()?,
        state: u8::from_str_radix(state, 16).ok()?,
        queued: u64::from_str_radix(queued, 16).ok()?,
    })
}

/// An address consists of 32-bit words in hex, each in the machine's byte order.
fn parse_address(words: &str) -> Option<IpAddr> {
    let mut bytes: Vec<u8> = Vec::new();
    for start in (0..words.len()).step_by(8) {
        let word = u32::from_str_radix(words.get(start..start + 8)?, 16).ok()?;
        bytes.extend(word.to_ne_bytes());
    }
    match <[u8; 4]>::try_from(bytes.as_slice()) {
        Ok(octets) => Some(IpAddr::from(octets)),
        Err(_) => <[u8; 16]>::try_from(bytes.as_slice()).ok().map(IpAddr::from),
    }
}
