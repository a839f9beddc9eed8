//! Messages as released versions write them: later versions must read them. `tests/releases/VERSION` is written once, when the
//! version is released (a copy of `tests/golden`), and never changed.

use std::{fs, path::Path};

use gossip::membership::StateSync;
use serde::{Serialize, de::DeserializeOwned};
use serde_json::Value;
use wire::{
    Call, FromAgent, Reply, Request, ToAgent, Welcome,
    backup::MissedBackup,
    join::{JoinCredentials, JoinRequest, JoinResponse},
    peer_request::{ForwardedRequest, PeerRequest, PeerResponse},
    rotation::RenewedLogin,
    snapshot::{SavedSecret, SavedSecrets},
    standby::{FirstReport, Greeting},
};

/// Whether the message is read as a `T` that keeps all that it says.
fn is<T: DeserializeOwned + Serialize>(message: &Value) -> bool {
    let read = serde_json::from_value::<T>(message.clone()).ok();
    read.and_then(|read| serde_json::to_value(read).ok()).is_some_and(|again| keeps(&again, message))
}

/// Whether `new` has every field and value of `old`. It may have more.
fn keeps(new: &Value, old: &Value) -> bool {
    match (new, old) {
        (Value::Object(new), Value::Object(old)) => {
            old.iter().all(|(key, old)| new.get(key).is_some_and(|new| keeps(new, old)))
        }
        (Value::Array(new), Value::Array(old)) => {
            new.len() == old.len() && new.iter().zip(old).all(|(new, old)| keeps(new, old))
        }
        _ => new == old,
    }
}

#[test]
fn messages_of_released_versions_are_read() {
    let kinds: [fn(&Value) -> bool; 19] = [
        is::<Request>,
        is::<Reply>,
        is::<Greeting>,
        is::<FirstReport>,
        is::<Welcome>,
        is::<ToAgent>,
        is::<FromAgent>,
        is::<StateSync>,
        is::<JoinRequest>,
        is::<JoinResponse>,
        is::<ForwardedRequest>,
        is::<PeerRequest>,
        is::<PeerResponse>,
        is::<Call>,
        is::<JoinCredentials>,
        is::<RenewedLogin>,
        is::<MissedBackup>,
        is::<SavedSecrets>,
        is::<SavedSecret>,
    ];
    let mut count = 0;
    for release in fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/releases")).unwrap() {
        for file in fs::read_dir(release.unwrap().path()).unwrap() {
            let path = file.unwrap().path();
            for line in fs::read_to_string(&path).unwrap().lines() {
                let message: Value = serde_json::from_str(line).unwrap();
                assert!(kinds.iter().any(|is| is(&message)), "{}: {line}", path.display());
                count += 1;
            }
        }
    }
    assert!(count >= 120, "{count} messages");
}
