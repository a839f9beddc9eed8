//! Where an image comes from: its registry, the registry's mirrors, with or without TLS.

use std::{collections::BTreeMap, net::Ipv4Addr, path::PathBuf, time::Duration};

use oci_image::reference::Reference;
use wire::images::Login;

use super::{Mirror, error::RequestContext};

/// The registry of names without a registry, by Docker's convention.
pub const DOCKER_HUB: &str = "docker.io";

/// The table `registry` of the configuration file. The comments of its keys are the texts of docs/agent-file.md.
#[derive(Debug, Clone, serde::Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Settings {
    /// The registry of image names that have none. Empty: such images are not pulled.
    pub default: Option<String>,
    /// Registries without TLS. localhost never needs it.
    pub insecure: Vec<String>,
    /// The registries from which users may pull, besides admins. Default: all but localhost.
    pub allow: Option<Vec<String>>,
    /// Files with further certificate authorities.
    pub ca: Vec<PathBuf>,
    /// Credentials of this machine, in the format of Docker's `config.json`. Default `/etc/covey/registries.json`.
    pub auth_file: Option<PathBuf>,
    /// Mirrors that are tried first: `"docker.io" = ["mirror.example.org"]`.
    pub mirror: BTreeMap<String, Vec<Mirror>>,
    /// Time limit for a response, and for each further chunk of a blob.
    #[serde(skip)]
    pub response_timeout: Duration,
    /// Time limit for a blob to begin. A pull-through cache may first fetch the whole blob itself.
    #[serde(skip)]
    pub blob_timeout: Duration,
}

impl Default for Settings {
    fn default() -> Settings {
        Settings {
            default: Some(DOCKER_HUB.into()),
            insecure: Vec::new(),
            allow: None,
            ca: Vec::new(),
            mirror: BTreeMap::new(),
            auth_file: None,
            response_timeout: Duration::from_secs(8),
            blob_timeout: Duration::from_secs(120),
        }
    }
}

impl Settings {
    /// Without a default registry: only images whose names have a registry are pulled.
    pub fn named_only() -> Settings {
        Settings { default: None, ..Settings::default() }
    }

    pub(super) fn registry<'a>(&'a self, reference: &'a Reference) -> Option<&'a str> {
        if reference.is_built_here() {
            return None;
        }
        reference.registry().or(self.default.as_deref()).filter(|registry| !registry.is_empty())
    }

    /// Returns the registry's mirrors and the registry itself, in the order in which they are tried.
    pub(super) fn endpoints(&self, reference: &Reference) -> Vec<Endpoint> {
        let Some(registry) = self.registry(reference) else { return Vec::new() };
        let mirror = |mirror: &Mirror| {
            let usual = self.endpoint(&mirror.host);
            Endpoint {
                plain_http: mirror.plain_http.unwrap_or(usual.plain_http),
                mirror_of: Some(registry.to_string()),
                prefix: mirror.prefix.clone(),
                ..usual
            }
        };
        let mirrors = self.mirror.get(registry).into_iter().flatten().map(mirror);
        mirrors.chain([self.endpoint(registry)]).collect()
    }

    /// Whether users who are not admins may make this node send requests to a registry.
    pub(super) fn is_allowed(&self, registry: &str) -> bool {
        match &self.allow {
            Some(allowed) => allowed.iter().any(|allowed| allowed == registry),
            None => !is_localhost(registry) || self.default.as_deref() == Some(registry),
        }
    }

    pub(super) fn endpoint(&self, host: &str) -> Endpoint {
        let plain_http = is_localhost(host) || self.insecure.iter().any(|insecure| insecure == host);
        Endpoint { host: host.to_string(), plain_http, mirror_of: None, prefix: String::new() }
    }
}

fn is_localhost(host: &str) -> bool {
    let name = host.rsplit_once(':').map_or(host, |(name, _)| name);
    name == "localhost" || name.parse().is_ok_and(|address: Ipv4Addr| address.is_loopback())
}

/// A registry or a mirror.
#[derive(Debug, Clone)]
pub(super) struct Endpoint {
    pub(super) host: String,
    pub(super) plain_http: bool,
    /// The registry that this endpoint mirrors, if it is a mirror.
    mirror_of: Option<String>,
    /// The path that is prepended to each repository name.
    prefix: String,
}

impl Endpoint {
    pub(super) fn is_mirror(&self) -> bool {
        self.mirror_of.is_some()
    }

    /// The host of the API.
    pub(super) fn api(&self) -> &str {
        if self.host == DOCKER_HUB { "index.docker.io" } else { &self.host }
    }

    /// The repository, and the tag or digest.
    pub(super) fn image(&self, reference: &Reference) -> (String, String) {
        let path = reference.repository();
        // Docker's official images are in the repository `library`, which names omit.
        let of = self.mirror_of.as_deref().unwrap_or(&self.host);
        let library = if of == DOCKER_HUB && !path.contains('/') { "library/" } else { "" };
        let path = format!("{}{library}{path}", self.prefix);
        let tag = || reference.tag().unwrap_or(oci_image::reference::DEFAULT_TAG).to_string();
        (path, reference.digest().map_or_else(tag, ToString::to_string))
    }

    pub(super) fn context(&self, image: String, login: Option<&Login>) -> RequestContext {
        let user = login.map(|login| login.user.clone());
        RequestContext { registry: self.host.clone(), plain_http: self.plain_http, image, user }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn endpoints(settings: &Settings, name: &str) -> Vec<(String, bool)> {
        let reference = name.parse().unwrap();
        let shown = |endpoint: Endpoint| {
            let (repository, version) = endpoint.image(&reference);
            (format!("{}/{repository}:{version}", endpoint.host), endpoint.plain_http)
        };
        settings.endpoints(&reference).into_iter().map(shown).collect()
    }

    #[test]
    fn users_pull_from_localhost_only_if_it_is_allowed() {
        let names = ["docker.io", "localhost:5000", "127.0.0.9:9200"];
        let listed = Settings { allow: Some(vec!["localhost:5000".into()]), ..Settings::default() };
        assert_eq!(names.map(|name| Settings::default().is_allowed(name)), [true, false, false]);
        assert_eq!(names.map(|name| listed.is_allowed(name)), [false, true, false]);
        assert!(!listed.endpoint("127.example.org").plain_http);
    }

    #[test]
    fn a_name_leads_where_users_expect() {
        let settings = Settings {
            insecure: vec!["10.0.0.5:5000".into()],
            mirror: [
                ("docker.io".to_string(), vec!["mirror.example.org".parse().unwrap()]),
                ("quay.io".to_string(), vec!["http://10.0.0.6/quay".parse().unwrap()]),
            ]
            .into(),
            ..Settings::default()
        };
        let tls = |text: &str| (text.to_string(), false);
        let plain_http = |text: &str| (text.to_string(), true);
        let hub = [tls("mirror.example.org/library/nginx:1.27"), tls("docker.io/library/nginx:1.27")];
        assert_eq!(endpoints(&settings, "nginx:1.27"), hub);
        let quay = [plain_http("10.0.0.6/quay/a/b:1"), tls("quay.io/a/b:1")];
        assert_eq!(endpoints(&settings, "quay.io/a/b:1"), quay);
        assert_eq!(endpoints(&settings, "docker.io/team/web")[1], tls("docker.io/team/web:latest"));
        assert_eq!(endpoints(&settings, "localhost:5000/web:1"), [plain_http("localhost:5000/web:1")]);
        assert_eq!(endpoints(&settings, "127.0.0.1:5000/a/b"), [plain_http("127.0.0.1:5000/a/b:latest")]);
        assert_eq!(endpoints(&settings, "10.0.0.5:5000/web:1"), [plain_http("10.0.0.5:5000/web:1")]);
        assert_eq!(endpoints(&settings, "r.example.org/web:1"), [tls("r.example.org/web:1")]);
        assert_eq!(endpoints(&settings, "file/web:0123456789ab"), []);
        assert_eq!(endpoints(&Settings::named_only(), "nginx:1.27"), []);
    }
}
