//! Secrets. No route reveals a secret's value.

use api::{
    Secret, calls,
    documents::{
        List,
        secrets::{KnownSecret, SecretChanged},
    },
};

use crate::route::{Route, route};

pub(super) fn routes() -> Vec<Route> {
    vec![
        route!(GET "/v1/secrets", "Lists secrets, without their values", () -> List<KnownSecret>, |_| calls::ListSecrets {}),
        route!(POST "/v1/secrets/{owner}/{name}", "Creates a secret, or gives it a new value", (
            /// The secret's value, up to 1 MiB.
            value: String,
            /// Whether `value` is base64-encoded.
            base64: bool = false,
        ) -> SecretChanged, |c| {
            let value = if base64 { Secret(value) } else { Secret::encode(value.as_bytes()) };
            calls::SetSecret { secret: c.job()?, value, by_run: false }
        }),
        route!(DELETE "/v1/secrets/{owner}/{name}", "Deletes a secret that no job needs", () -> SecretChanged,
            |c| calls::RemoveSecret { secret: c.job()? }),
    ]
}
