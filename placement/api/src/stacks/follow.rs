//! Prepares a `calls::FollowStack`.

use ledger::stacks::Followed;
use model::{error::Refusal, preview};
use ssh_key::{LineEnding, PrivateKey, private::Ed25519Keypair};

use crate::{
    Secret,
    documents::following::{FollowingShown, PreviewItem},
};

/// The address of a repository.
#[derive(Debug, PartialEq, Eq)]
pub struct Repository {
    /// Contains no credentials.
    pub url: String,
    /// A line in the format of `git credential-store`.
    login: Option<String>,
}

impl Repository {
    /// Separates the credentials from a URL.
    pub fn new(url: &str) -> Repository {
        let split = url.split_once("://").filter(|(scheme, _)| scheme.to_lowercase().starts_with("http"));
        let Some((scheme, (user, place))) =
            split.and_then(|(scheme, rest)| Some((scheme, rest.rsplit_once('@')?)))
        else {
            return Repository { url: url.to_owned(), login: None };
        };
        // A password may contain a `/`. If a host and a port precede the `/`, the `@` belongs to the path.
        let is_host = |text: &str| text.rsplit_once(':').is_none_or(|(_, port)| port.parse::<u16>().is_ok());
        if user.split_once('/').is_some_and(|(first, _)| is_host(first)) {
            return Repository { url: url.to_owned(), login: None };
        }
        let user = user.replace('@', "%40").replace('/', "%2F").replace('#', "%23").replace('?', "%3F");
        let separator = if user.contains(':') { "" } else { ":" };
        let host = place.split('/').next().unwrap_or(place);
        Repository {
            url: format!("{scheme}://{place}"),
            login: Some(format!("{scheme}://{user}{separator}@{host}\n")),
        }
    }

    fn uses_ssh(&self) -> bool {
        self.url.starts_with("ssh://") || !self.url.contains("://")
    }

    /// Returns the URL's credentials, or for ssh a deploy key from the random `seed`. A stack keeps the key that it
    /// already has for this URL.
    ///
    /// # Errors
    /// Fails if the key cannot be encoded.
    pub fn credential(
        &self,
        stack: &str,
        shown: &FollowingShown,
        seed: &[u8; 32],
    ) -> Result<Credential, Refusal> {
        let before = shown.following.as_ref().filter(|before| before.source.url == self.url);
        if self.uses_ssh() && before.is_none_or(|before| before.public_key.is_none()) {
            return deploy_key(stack, seed)
                .map_err(|why| Refusal::failed(format!("cannot create a deploy key: {why}")));
        }
        let secret = self.login.as_ref().map(|line| Secret::encode(line.as_bytes()));
        Ok(Credential { secret, public_key: None })
    }
}

/// What a follower logs in with. Without a secret, the cell keeps the stored one.
#[derive(Debug)]
pub struct Credential {
    pub secret: Option<Secret>,
    /// Set if the secret is a new deploy key.
    pub public_key: Option<String>,
}

/// Returns both halves of a key, in the formats of OpenSSH.
fn deploy_key(stack: &str, seed: &[u8; 32]) -> Result<Credential, ssh_key::Error> {
    let key = PrivateKey::from(Ed25519Keypair::from_seed(seed));
    let private = key.to_openssh(LineEnding::LF)?;
    let public = key.public_key().to_openssh()?;
    Ok(Credential {
        secret: Some(Secret::encode(private.as_bytes())),
        public_key: Some(format!("{public} covey-{stack}")),
    })
}

/// Returns the previews that are deleted with their volumes if the stack follows `source` from now on.
pub fn dropped_previews(shown: &FollowingShown, source: &Followed) -> Vec<PreviewItem> {
    let has_same_url = shown.following.as_ref().is_some_and(|before| before.source.url == source.url);
    let previews = source.previews.as_ref().filter(|_| has_same_url);
    let keeps_preview = |branch: &String| {
        source.branch.as_ref() != Some(branch)
            && previews.is_some_and(|it| preview::matches(&it.pattern, branch))
    };
    shown.previews.iter().filter(|it| !keeps_preview(&it.branch)).cloned().collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use ledger::stacks::Following;

    use super::*;

    #[test]
    fn credentials_leave_the_url() {
        for (user, stored) in [("ann:pw", "ann:pw"), ("token", "token:"), ("ann:a/b@c", "ann:a%2Fb%40c")] {
            let repository = Repository::new(&format!("https://{user}@host:8443/shop.git"));
            assert_eq!(repository.url, "https://host:8443/shop.git");
            assert_eq!(repository.login, Some(format!("https://{stored}@host:8443\n")));
        }
        for url in ["https://host/@ann/shop", "https://host:8443/a@b", "ssh://git@host/shop", "git@host:shop"]
        {
            assert_eq!(Repository::new(url), Repository { url: url.to_owned(), login: None });
        }
    }

    #[test]
    fn an_ssh_url_gets_one_deploy_key() {
        let repository = Repository::new("git@host:shop");
        let mut shown = FollowingShown::default();
        let Credential { secret, public_key } = repository.credential("shop", &shown, &[7; 32]).unwrap();
        let private = PrivateKey::from_openssh(secret.unwrap().decode().unwrap()).unwrap();
        assert_eq!(public_key, Some(private.public_key().to_openssh().unwrap() + " covey-shop"));

        let source = Followed { url: repository.url.clone(), ..Followed::default() };
        shown.following = Some(Following { source, public_key, ..Following::default() });
        assert_eq!(repository.credential("shop", &shown, &[8; 32]).unwrap().secret, None);
    }
}
