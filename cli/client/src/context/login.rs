//! The credentials with which a command connects. They change when the cell's authority is replaced.

use api::rotation::RenewedLogin;
use gossip::tls::ClientCredentials;
use parking_lot::Mutex;

use super::{Context, ContextError, ContextStore};

/// The login of one context.
pub(crate) struct Login {
    /// `None` if the login is kept only in memory.
    store: Option<ContextStore>,
    name: String,
    context: Mutex<Context>,
}

impl Login {
    /// Wraps the `context` that is stored under `name`.
    pub(crate) fn new(store: ContextStore, name: String, context: Context) -> Login {
        Login { store: Some(store), name, context: Mutex::new(context) }
    }

    /// Wraps credentials that last for one command.
    pub(crate) fn in_memory(context: Context) -> Login {
        Login { store: None, name: context.cell_name.clone(), context: Mutex::new(context) }
    }

    /// Replaces the stored node list if `change` returns a new one.
    pub(crate) fn change_nodes(
        &self,
        change: impl FnOnce(&[String]) -> Option<Vec<String>>,
    ) -> Result<(), ContextError> {
        let Some(store) = &self.store else { return Ok(()) };
        let context = store.load(&self.name)?;
        change(&context.nodes).map_or(Ok(()), |nodes| store.save(&self.name, &Context { nodes, ..context }))
    }

    pub(crate) fn credentials(&self) -> Result<ClientCredentials, ContextError> {
        self.context.lock().credentials(&self.name)
    }

    /// Switches to a renewed certificate from a node, and stores it. Returns false if the certificate is not
    /// for this user.
    pub(crate) fn renew(&self, RenewedLogin { certificate, authority }: RenewedLogin) -> bool {
        let mut context = self.context.lock();
        let checked = ClientCredentials::new(&context.key, &certificate, &authority);
        let Some(new) = checked.ok().filter(|new| new.principal == context.principal) else { return false };
        if new.cell == context.cell {
            return true;
        }
        *context = Context { cell: new.cell, certificate, authority, ..context.clone() };
        let Some(store) = &self.store else { return true };
        let stored = store.load(&self.name).and_then(|stored| match stored.key == context.key {
            true => store.save(&self.name, &Context { nodes: stored.nodes, ..context.clone() }),
            // The user has logged in again meanwhile.
            false => Ok(()),
        });
        if let Err(why) = stored {
            say!(
                "covey: warning: the cell has a new authority, and your new certificate is not stored: {why}"
            );
        }
        true
    }

    /// Picks up credentials that another command has stored for this user. Returns whether they come from a
    /// different authority.
    pub(crate) fn reload(&self) -> bool {
        let mut context = self.context.lock();
        let stored = self.store.as_ref().and_then(|store| store.load(&self.name).ok());
        let newer = stored.filter(|it| it.principal == context.principal && it.cell != context.cell);
        newer.map(|newer| *context = newer).is_some()
    }
}
