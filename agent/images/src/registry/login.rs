//! Credentials for registries. They are the same on all nodes.

use api::documents::images::RegistryLogin;
use host::clock;
use model::{
    error::{ErrorCode, Refusal},
    ids::NodeId,
};
use wire::images::{Credential, ImageRequest, ImageResponse, Login};

use crate::{Images, invalid, registry};

impl Images {
    /// Checks the credentials at the registry, and sends them to all nodes.
    pub async fn login(&self, registry: &str, login: Login) -> Result<RegistryLogin, Refusal> {
        let registry = host(registry)?;
        self.inner.registries.try_login(&registry, &login).await?;
        let user = login.user.clone();
        self.change_login(registry, Some(login), user).await
    }

    /// Removes the credentials for a registry from all nodes.
    pub async fn logout(&self, registry: &str) -> Result<RegistryLogin, Refusal> {
        let registry = host(registry)?;
        let Some(Login { user, .. }) = self.credential_for(&registry).and_then(|known| known.login) else {
            let message = format!("the cell has no credentials for {registry}");
            return Err(Refusal::new(ErrorCode::NotFound, message, None));
        };
        self.change_login(registry, None, user).await
    }

    fn credential_for(&self, registry: &str) -> Option<Credential> {
        self.inner.registries.credentials().into_iter().find(|credential| credential.registry == registry)
    }

    async fn change_login(
        &self,
        registry: String,
        login: Option<Login>,
        user: String,
    ) -> Result<RegistryLogin, Refusal> {
        let done = if login.is_some() { "logged in to" } else { "logged out of" };
        let known = self.credential_for(&registry);
        // Make the credentials newer than the known ones, even if this node's clock is behind.
        let set_ms = known.map_or(0, |credential| credential.set_ms + 1).max(clock::now().wall_ms);
        let credential = Credential { registry: registry.clone(), login, set_ms };
        let changed = self.merge_credentials(vec![credential])?;
        self.inner.journal.node_for(
            Some(ledger::ROOT.to_owned()),
            "registry_login",
            format!("{done} registry {registry} as {user}"),
        );
        let (mut nodes, missing) = self.send_credentials(self.other_nodes()).await;
        nodes.push(self.node_name(self.inner.cell.me()));
        nodes.sort();
        Ok(RegistryLogin { registry, user: Some(user), changed, nodes, missing })
    }

    /// Sends all of this node's credentials to `nodes`, which keep the newest for each registry. Returns the
    /// names of the nodes that responded and of those that did not.
    pub(crate) async fn send_credentials(&self, nodes: Vec<NodeId>) -> (Vec<String>, Vec<String>) {
        let registries = self.inner.registries.credentials();
        if registries.is_empty() || nodes.is_empty() {
            return (Vec::new(), Vec::new());
        }
        let mut answered = Vec::new();
        let mut unanswered = Vec::new();
        for (node, answer) in self.request_each(nodes, ImageRequest::Credentials { registries }).await {
            let name = self.node_name(node);
            match answer {
                Ok(ImageResponse::Changed { .. }) => answered.push(name),
                Ok(_) => unanswered.push(name),
                Err(error) => {
                    tracing::info!("cannot send the registries' credentials to {name}: {error}");
                    unanswered.push(name);
                }
            }
        }
        unanswered.sort();
        (answered, unanswered)
    }

    pub(crate) fn merge_credentials(&self, credentials: Vec<Credential>) -> Result<bool, Refusal> {
        self.inner.registries.merge(credentials).map_err(invalid)
    }
}

fn host(registry: &str) -> Result<String, Refusal> {
    let host = registry::host(registry);
    // The host is valid if it is valid in an image reference.
    match format!("{host}/x").parse::<oci_image::reference::Reference>() {
        Ok(reference) if reference.registry() == Some(host) || host == registry::DOCKER_HUB => {
            Ok(host.to_string())
        }
        _ => Err(invalid(format!(
            "{registry:?} is not a registry's host[:port], for instance registry.example.org:5000"
        ))),
    }
}
