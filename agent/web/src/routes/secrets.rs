//! Secrets. No route reveals a secret's value.

use api::{Secret, calls, documents::secrets::SecretChanged};

use crate::route::{Route, route};

pub(super) fn routes() -> Vec<Route> {
    vec![
        Route::get::<calls::ListSecrets>("/v1/secrets"),
        route!(POST "/v1/secrets/{owner}/{name}", "Creates a secret, or gives it a new value", (
            /// The secret's value, up to 1 MiB.
            value: String,
            /// Whether `value` is base64-encoded.
            base64: bool = false,
        ) -> SecretChanged, |c| {
            let value = if base64 { Secret(value) } else { Secret::encode(value.as_bytes()) };
            calls::SetSecret { secret: c.job()?, value, by_run: false }
        })
        .for_page(),
        Route::delete::<calls::RemoveSecret>("/v1/secrets/{owner}/{name}").for_page(),
    ]
}
