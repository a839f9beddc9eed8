//! The domain at which the proxy serves the cell's web page and HTTP API.

use model::{
    error::Refusal,
    ids::JobKey,
    job::{domain::Route, eligibility::PROXY_JOB},
};
use serde_json::json;

use super::domains::JobRoute;
use crate::{
    Answer, Ledger, ROOT,
    answer::{CHANGED, UNCHANGED},
    context::Context,
    wording::excerpt,
};

impl Ledger {
    /// Returns `https://DOMAIN`, if the proxy serves the page.
    pub fn page_origin(&self) -> Option<String> {
        self.page_domain.as_ref().map(|name| format!("https://{name}"))
    }

    /// Returns the page's domain as a route of the proxy's job, so that it gets a certificate like any other.
    pub(super) fn page_route(&self) -> Option<JobRoute> {
        let name = self.page_domain.clone()?;
        let job = JobKey { owner: ROOT.into(), name: PROXY_JOB.into() };
        let proxy_changed_ms = self.jobs.get(&job).map_or(0, |record| record.changed_ms);
        Some(JobRoute {
            route: Route { name, ..Route::default() },
            job,
            is_page: true,
            is_stopped: false,
            may_sleep: false,
            port: None,
            checker_port: None,
            changed_ms: self.page_changed_ms.max(proxy_changed_ms),
        })
    }

    pub(crate) fn set_page_domain(
        &mut self,
        at: &Context<'_>,
        text: Option<&str>,
    ) -> Result<Answer, Refusal> {
        let name = text.map(parse_name).transpose()?;
        if name == self.page_domain {
            return Ok(UNCHANGED);
        }
        if let Some(name) = &name {
            self.check_page_can_have(name)?;
        }
        self.page_domain = name;
        self.page_changed_ms = at.ms;
        // Whoever serves the old name next could read the keys that browsers have stored for it.
        self.sign_out_all_browsers();
        Ok(CHANGED)
    }

    fn check_page_can_have(&self, name: &str) -> Result<(), Refusal> {
        if let Some(JobRoute { job, .. }) = self.routes().iter().find(|it| it.route.name == name) {
            let message = format_args!("the job {job} has the domain {name}");
            return Err(Refusal::conflict(message, "choose a name that no job uses, even if it is stopped"));
        }
        for (job, record) in self.jobs.iter().filter(|(_, record)| !record.stopped) {
            if let Some(port) = record.held_ports().find(|it| !it.udp && [80, 443].contains(&it.port)) {
                let message =
                    format_args!("job {job} publishes the port {}, which the domain proxy needs", port.port);
                return Err(Refusal::conflict(message, "give that job a `domain` instead, or stop it"));
            }
        }
        Ok(())
    }

    /// Rejects a job's route at the page's domain. A script under any of its paths could read the browsers' keys.
    pub(super) fn check_not_page(&self, route: &Route) -> Result<(), Refusal> {
        if self.page_domain.as_ref() != Some(&route.name) {
            return Ok(());
        }
        let message = format_args!("the domain {} belongs to the cell's web page", route.name);
        Err(Refusal::conflict(message, "choose another name"))
    }
}

/// Returns the name in lower case.
fn parse_name(text: &str) -> Result<String, Refusal> {
    let invalid = |hint: &str| {
        Refusal::invalid(format_args!("`{}` cannot be the page's domain", excerpt(text))).with_hint(hint)
    };
    let route = Route::parse(text).map_err(invalid)?;
    if route.is_wildcard() || !route.path.is_empty() || route.port.is_some() {
        return Err(invalid("the page needs one whole name, such as covey.example.org"));
    }
    // Only the parser of documents checks Punycode. A bad name would make Caddy reject all domains.
    if Route::all_in(&json!({ "domain": route.name })).next().is_none() {
        return Err(invalid("what follows `xn--` must be valid Punycode"));
    }
    Ok(route.name)
}
