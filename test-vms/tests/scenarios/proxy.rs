//! Scenarios about the proxy that serves the domains.

mod access;
mod budget;
mod certs;
mod gates;
mod hairpin;
mod page;
mod routes;
mod thousand;
mod upstreams;
