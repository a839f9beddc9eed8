//! Calls about secrets. No response contains a value.

use ledger::MAX_SECRET_BYTES;
use model::job::files::MAX_SECRET_NAME;

use super::{
    declaration::calls,
    route::{Change, Direct},
};
use crate::{
    JobName, Secret,
    access::{Audited, Need, Verb},
    bounds::Base64,
    documents::{
        List,
        secrets::{KnownSecret, SecretChanged},
    },
};

calls! {
    /// Calls about secrets. No response contains a value.
    pub enum SecretsCall;

    /// Lists the secrets of the owners whose jobs the caller may read.
    pub struct ListSecrets {} -> List<KnownSecret> {
        route: Direct,
        verb: Verb::new("secret ls", Need::Login, Audited::IfDenied),
    }

    /// Creates a secret, or gives it a new value.
    pub struct SetSecret {
        secret: JobName [MAX_SECRET_NAME],
        value: Secret [Base64 { bytes: MAX_SECRET_BYTES }],
        /// `covey run` sets the secret from a Compose file. `covey down` deletes such a secret.
        #[serde(default)]
        by_run: bool,
    } -> SecretChanged {
        route: Change,
        verb: Verb::new("secret set", Need::Change, Audited::AtEnd),
        action: |call, action| action.on_owned(&call.secret),
        events: ["secret_set"],
        uses_sealed_values: true,
    }

    /// Deletes a secret that no job needs.
    pub struct RemoveSecret {
        secret: JobName [MAX_SECRET_NAME],
    } -> SecretChanged {
        route: Change,
        verb: Verb::new("secret rm", Need::Change, Audited::AtEnd),
        action: |call, action| action.on_owned(&call.secret),
        events: ["secret_removed"],
    }
}
