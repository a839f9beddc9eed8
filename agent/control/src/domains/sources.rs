//! Stores the certificates that need no ACME server. This has its own loop, so that it never waits for an order.

use std::collections::BTreeSet;

use agent_core::network::domains::{
    Domains,
    sources::{self, Due, PROXY_PASSWORD, SITE_AUTHORITY},
};
use agent_member::{journal::of_job, secrets};
use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use host::clock;
use ledger::{Certificate, Command, DomainStep};
use model::{error::Refusal, job::domain::Tls};
use ring::rand::{SecureRandom as _, SystemRandom};

use super::{CHECK_INTERVAL, Keeper, RETRY_STEP, acme::Issued, failed, site_authority, supplied, with_hint};

pub(super) const STORE_WARNING: &str = "cannot store a domain's certificate";

impl Keeper {
    /// Stores certificates from the site authority and from secrets, as long as the agent runs.
    pub async fn store_certificates(mut self) {
        let mut last = Domains::default();
        let mut reported = BTreeSet::new();
        let mut within = CHECK_INTERVAL;
        loop {
            last = self.changed(&last, within).await;
            let failure = self.store_due(&last, &mut reported).await.err();
            within = if failure.is_some() { RETRY_STEP } else { CHECK_INTERVAL };
            self.journal.warn_while(STORE_WARNING, failure.map(with_hint));
        }
    }

    /// `reported` holds the failures of the previous pass, which already have an event.
    async fn store_due(&self, domains: &Domains, reported: &mut BTreeSet<String>) -> Result<(), Refusal> {
        for name in sources::unused(domains) {
            self.propose(Command::Domain(name.clone(), DomainStep::Forget)).await?;
        }
        let now_ms = clock::now().wall_ms;
        if let Some((name, value)) = self.missing_secret(domains, now_ms)? {
            // The new secret changes the domains, which starts the next pass.
            return self.store(name, value.as_bytes()).await;
        }
        let mut failures = BTreeSet::new();
        for (name, route) in domains.names() {
            let Some(due) = sources::due(domains, route, now_ms) else { continue };
            match self.obtain(domains, due, now_ms) {
                Ok(certificate) => self.store_issued(name, &route.job, certificate).await?,
                Err(why) => {
                    let text = format!("{name} got no certificate: {}", why.message);
                    if !reported.contains(&text) {
                        self.journal.add(of_job("certificate_failed", &route.job, text.clone()));
                    }
                    failures.insert(text);
                }
            }
        }
        *reported = failures;
        Ok(())
    }

    /// Returns the name and a new value of one of covey's secrets that the routes need, if it is absent or lost.
    fn missing_secret(
        &self,
        domains: &Domains,
        now_ms: u64,
    ) -> Result<Option<(&'static str, String)>, Refusal> {
        let wanted: Vec<Tls> = domains.routes.iter().map(|it| it.route.tls_or_default()).collect();
        if wanted.contains(&Tls::Cell) && self.read(SITE_AUTHORITY)?.is_none() {
            return Ok(Some((SITE_AUTHORITY, site_authority::create(now_ms)?)));
        }
        if wanted.iter().any(|tls| matches!(tls, Tls::Secret(_))) && self.read(PROXY_PASSWORD)?.is_none() {
            let mut bytes = [0_u8; 32];
            SystemRandom::new().fill(&mut bytes).map_err(|_| failed("the system has no random numbers"))?;
            return Ok(Some((PROXY_PASSWORD, BASE64_URL_SAFE_NO_PAD.encode(bytes))));
        }
        Ok(None)
    }

    fn obtain(&self, domains: &Domains, due: Due<'_>, now_ms: u64) -> Result<Certificate, Refusal> {
        let Due { route, secret, server } = due;
        let record = domains.secrets.get(&secret).ok_or_else(|| Refusal::no_secret(&secret))?;
        let value = secrets::open(&self.identity, &record.sealed)?;
        let name = &route.route.name;
        let Issued { chain, key, from_ms, until_ms } = match route.route.tls_or_default() {
            Tls::Cell => site_authority::issue(&value, name, now_ms)?,
            _ => supplied::read(&value, name, now_ms)
                .map_err(|why| failed(format!("cannot use the secret {secret}: {why}")))?,
        };
        let key = secrets::seal(&self.identity, key.as_bytes())?;
        Ok(Certificate { chain, key, server, from_ms, until_ms })
    }
}
