//! Finds and undoes what other programs have done to the node's table.

use std::io;

use netlink_packet_core::NLM_F_ACK;
use strum::VariantArray as _;

use super::{FAMILY, GET_RULES, Table};
use crate::{
    error::Error,
    netlink::{Raw, attribute},
    nftables::{
        elements::{Change, Set},
        rules::Layout,
    },
};

const GET_TABLES: u16 = 10 << 8 | 1;
const GET_GENERATION: u16 = 10 << 8 | 16;

/// Whether the elements of a set stay until the agent removes them.
fn is_lasting(set: Set) -> bool {
    !set.is_filled_by_kernel() && set != Set::Waiting
}

impl Table {
    /// Rewrites the table if it was removed, replaced by another with the same name, or damaged. Returns whether
    /// that was necessary.
    pub(crate) fn restore(&mut self) -> Result<bool, Error> {
        let Some(layout) = self.layout.clone() else { return Ok(false) };
        if self.find().map_err(Error::step("list the tables of packet rules"))? != self.handle {
            return self.replace(layout, self.elements.clone()).map(|()| true);
        }
        if self.is_intact(&layout).map_err(Error::step("read the packet rules"))? {
            return Ok(false);
        }
        let added = self.elements.all().filter(|(set, ..)| is_lasting(*set)).collect();
        // Adopt the table anew, which unlike replacing it loses no packet.
        self.layout = None;
        let written = self.write(layout.clone(), &Change { removed: Vec::new(), added });
        self.layout = Some(layout);
        written.map(|()| true)
    }

    /// Whether the table is active, has the right number of rules, and lacks no elements.
    fn is_intact(&mut self, layout: &Layout) -> io::Result<bool> {
        let generation = self.generation()?;
        if generation.is_some() && generation == self.intact_at {
            return Ok(true);
        }
        let name = self.name.clone();
        let mut is_active = false;
        self.list(FAMILY, GET_TABLES, &[], |table| {
            let is_own =
                attribute(table, &[1]).and_then(|it| it.strip_suffix(b"\0")) == Some(name.as_bytes());
            is_active |= is_own && number(table, 2) == Some(0);
        })?;
        let mut rules = 0;
        self.list(FAMILY, GET_RULES, &[&name], |_| rules += 1)?;
        let mut is_intact = is_active && rules == layout.rules().len();
        for &set in Set::VARIANTS.iter().filter(|set| is_lasting(**set)) {
            let found = self.read_set(set)?;
            is_intact &= found.of(set, &[]).count() >= self.elements.of(set, &[]).count();
        }
        self.intact_at = generation.filter(|_| is_intact);
        Ok(is_intact)
    }

    /// Returns a number that changes with each change of any table.
    fn generation(&mut self) -> io::Result<Option<u32>> {
        let mut generation = None;
        self.socket.ask(Raw { kind: GET_GENERATION, content: vec![0; 4] }, NLM_F_ACK, |answer| {
            generation = number(answer.content.get(4..).unwrap_or_default(), 1);
        })?;
        Ok(generation)
    }
}

fn number(attributes: &[u8], kind: u16) -> Option<u32> {
    Some(u32::from_be_bytes(*attribute(attributes, &[kind])?.first_chunk()?))
}
