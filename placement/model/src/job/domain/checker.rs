//! The key `auth` of a route: the job that decides whether a request is admitted.

use crate::{
    ids::JobKey,
    job::{
        field::{DocumentError, Field},
        name::is_label,
    },
};

const MAX_URI_BYTES: usize = 200;

/// Where the proxy asks about each request: `JOB[.OWNER][:PORT]/PATH[?QUERY]`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Checker {
    pub job: String,
    /// The job's owner, if it is not the route's.
    pub owner: Option<String>,
    /// The port on the job's service address. If absent, it is chosen like that of a route.
    pub port: Option<u16>,
    /// The path and the query. They cannot contain Caddy's placeholders.
    pub uri: String,
}

impl Checker {
    /// Returns the checker's job, for a route of `route_owner`.
    pub fn key(&self, route_owner: &str) -> JobKey {
        JobKey { owner: self.owner.as_deref().unwrap_or(route_owner).into(), name: self.job.clone() }
    }

    fn parse(text: &str) -> Option<Checker> {
        let (address, uri) = text.split_at(text.find('/')?);
        let (name, port) = match address.split_once(':') {
            Some((name, port)) => (name, Some(port.parse::<u16>().ok().filter(|port| *port > 0)?)),
            None => (address, None),
        };
        let (job, owner) = name.split_once('.').map_or((name, None), |(job, owner)| (job, Some(owner)));
        let is_plain = uri.bytes().all(|b| b.is_ascii_alphanumeric() || b"-._~/?=&,:@%".contains(&b));
        let is_valid = is_label(job) && owner.is_none_or(is_label) && is_plain && uri.len() <= MAX_URI_BYTES;
        is_valid.then(|| Checker { job: job.into(), owner: owner.map(Into::into), port, uri: uri.into() })
    }
}

pub(super) fn read(f: &Field<'_>) -> Result<Checker, DocumentError> {
    let text = f.text("a job and a path such as \"login/oauth2/auth\"")?;
    Checker::parse(text).ok_or_else(|| {
        let hint = "write \"login/oauth2/auth\", or with an owner and a port: \"login.ann:4180/oauth2/auth\"";
        f.hinted(format_args!("must be a job and a path, not `{text}`"), hint)
    })
}
