//! A cell's authority and its nodes' certificates, for tests.

use std::time::SystemTime;

use gossip::tls::{Authority, Credentials, Key};
use model::ids::CellId;

pub(crate) struct Cell {
    pub(crate) authority: Authority,
    pub(crate) certificate: String,
}

impl Cell {
    pub(crate) fn new(name: &str) -> Cell {
        let made = Authority::create(name).unwrap();
        Cell { authority: Authority::open(&made, name).unwrap(), certificate: made.certificate }
    }

    pub(crate) fn id(&self) -> CellId {
        self.authority.cell().clone()
    }

    pub(crate) fn node(&self, name: &str) -> Credentials {
        self.credentials(&Key::generate().unwrap(), name, SystemTime::now())
    }

    /// Creates credentials with a certificate issued at `now`.
    pub(crate) fn credentials(&self, key: &Key, name: &str, now: SystemTime) -> Credentials {
        let certificate = self.authority.issue(key.public(), name, now).unwrap();
        Credentials::new(&key.pem(), &certificate, &self.certificate).unwrap()
    }
}
