//! The format of requests about images. `UPDATE=1` rewrites the golden file.

use api::Secret;
use wire::{
    images::{Credential, ImageName, ImageRequest, ImageResponse, IncomingBlob, Login, StoredBlob},
    peer_request::{PeerRequest, PeerResponse},
};

use crate::golden::{frozen, lines};

fn name() -> ImageName {
    ImageName {
        config: None,
        reference: "web:1".into(),
        digest: format!("sha256:{}", "0a".repeat(32)),
        variants: None,
        set_ms: 1_700_000_000_000,
        made: false,
        loaded: true,
        size_bytes: Some(41_943_040),
        layers: Some(3),
    }
}

fn questions() -> Vec<PeerRequest> {
    let digest = || name().digest;
    [
        ImageRequest::Have { digests: vec![digest()] },
        ImageRequest::Blob { digest: digest(), from: 262_144 },
        ImageRequest::Names { reference: None },
        ImageRequest::Names { reference: Some("web:1".into()) },
        ImageRequest::Copy { name: name() },
        ImageRequest::Remove { reference: "web:1".into() },
        ImageRequest::Loaded { name: name() },
        ImageRequest::Prune { unused_ms: 604_800_000, loaded: true },
        ImageRequest::Credentials {
            registries: vec![
                Credential {
                    registry: "r.example.org:5000".into(),
                    login: Some(Login { user: "ann".into(), password: Secret("very secret".into()) }),
                    set_ms: 1_700_000_000_000,
                },
                Credential { registry: "docker.io".into(), login: None, set_ms: 1_700_000_000_001 },
            ],
        },
        ImageRequest::IsShared { reference: "web:1".into(), digest: digest() },
        ImageRequest::HaveInImages { manifests: vec![digest()], digests: vec![digest()] },
        ImageRequest::Resolution { reference: "web:1".into() },
    ]
    .map(PeerRequest::Image)
    .into()
}

fn told() -> Vec<PeerResponse> {
    [
        ImageResponse::Blobs {
            blobs: vec![StoredBlob { digest: name().digest, size: 1_234 }],
            coming: Vec::new(),
        },
        ImageResponse::Blobs {
            blobs: Vec::new(),
            coming: vec![IncomingBlob { digest: name().digest, begun: true }],
        },
        ImageResponse::Blob { size: 1_234 },
        ImageResponse::Names {
            names: vec![name(), ImageName { made: true, size_bytes: None, layers: None, ..name() }],
        },
        ImageResponse::Copying { done: 1_024, total: 4_096 },
        ImageResponse::Changed { changed: true },
        ImageResponse::Collected {
            images: vec!["web:1".into()],
            freed_bytes: 1_234,
            trouble: None,
            kept: vec!["app:1".into()],
        },
        ImageResponse::Shared { shared: true },
        ImageResponse::Resolution { pinned: Some(name().digest) },
    ]
    .map(PeerResponse::Image)
    .into()
}

#[test]
fn the_wire_is_as_it_was() {
    frozen("image", &[lines(questions()), lines(told())].concat());
}

#[test]
fn a_password_is_not_shown() {
    let shown = format!("{:?}", questions());
    assert!(shown.contains("ann") && !shown.contains("secret"), "{shown}");
}
