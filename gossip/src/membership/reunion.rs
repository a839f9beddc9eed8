//! Announcements and state syncs, by which members find each other and complete their member lists.

use std::{collections::BTreeSet, net::SocketAddr, time::Duration};

use foca::{Member, State};

use super::{Health, InvalidMessage, MemberState, Membership, Output, timing};
use crate::peer::Peer;

impl Membership {
    /// Announces this node to a few random known or former members.
    pub(super) fn announce(&mut self, now: Duration) {
        let mut who: Vec<Peer> = self.foca.iter_membership_state().map(|m| *m.id()).collect();
        who.extend(self.seeds.iter().map(|addr| Peer::unknown_at(*addr)));
        let me = self.me();
        who.retain(|peer| peer.addr != me.addr && peer.id != me.id);
        for _ in 0..timing::MAX_ANNOUNCED.min(who.len()) {
            let to = who.swap_remove(self.below(who.len()));
            // Announcements are repeated on every tick until a member responds.
            let _ = self.call_foca(now, |foca, effects| foca.announce(to, effects));
        }
    }

    /// Announces this node to a known address that no live member has. After a full restart, the cell may be
    /// split into groups that do not know each other.
    pub(super) fn announce_to_partition(&mut self, now: Duration) {
        let taken = |addr| addr == self.me().addr || self.alive.values().any(|peer| peer.addr == addr);
        let free: Vec<SocketAddr> = self.seeds.iter().copied().filter(|addr| !taken(*addr)).collect();
        if !free.is_empty() {
            let to = Peer::unknown_at(free[self.below(free.len())]);
            // A failed announcement is retried at a later partition check.
            let _ = self.call_foca(now, |foca, effects| foca.announce(to, effects));
        }
    }

    pub(super) fn sync_state(&mut self, now: Duration) {
        if self.alive.is_empty() {
            return;
        }
        let nth = self.below(self.alive.len());
        self.out.extend(self.alive.values().nth(nth).map(|with| Output::SyncState { with: *with }));
        self.sync_at = now + timing::SYNC_INTERVAL;
    }

    /// Brings the next sync forward, because members often join in groups and gossip misses some of them.
    pub(super) fn sync_soon(&mut self, now: Duration) {
        let soon = now + timing::MIN_SYNC_INTERVAL.mul_f64(1.0 + self.below(1000) as f64 / 1000.0);
        self.sync_at = self.sync_at.min(soon);
    }

    /// Merges another member's list.
    pub(super) fn apply_state(&mut self, mut seen: Vec<MemberState>, now: Duration) {
        let many = seen.len();
        let me = self.me();
        let before = self.digest();
        seen.retain(|one| one.peer.known_id().is_some());
        for one in seen.iter_mut().filter(|one| one.health == Health::Suspect && one.peer != me) {
            // Do not adopt the suspicion. The suspect would not hear of it, and so could not refute it.
            one.health = Health::Alive;
        }
        self.announce_to_survivors(&seen, now);
        let (doubtful, members): (Vec<_>, Vec<_>) =
            seen.into_iter().map(Member::from).partition(|update| self.is_doubtful(update, now));
        // Do not gossip these updates, because a burst would crowd out others. The other members run their
        // own syncs.
        let result = self.call_foca(now, |foca, e| foca.apply_many(members.into_iter(), false, e));
        if let Err(error) = result {
            self.out.push(Output::InvalidMessage(InvalidMessage::State(many, error.to_string())));
        }
        self.verify(&doubtful, now);
        self.detect_duplicate();
        if self.digest() != before {
            self.sync_soon(now);
        }
    }

    /// Announces this node to members that are dead here but alive in `seen`. If they respond, foca tells
    /// them to rejoin.
    fn announce_to_survivors(&mut self, seen: &[MemberState], now: Duration) {
        let dead = self.foca.iter_membership_state().filter(|member| member.state() == State::Down);
        let dead: BTreeSet<Peer> = dead.map(|member| *member.id()).collect();
        let survivors = seen.iter().filter(|one| one.health == Health::Alive && dead.contains(&one.peer));
        for one in survivors.take(timing::MAX_CHECKS) {
            // A failed announcement is retried after the next sync.
            let _ = self.call_foca(now, |foca, effects| foca.announce(one.peer, effects));
            self.sync_soon(now);
        }
    }
}
