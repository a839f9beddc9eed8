//! Builds responses to DNS queries from the cell's zone.

use std::{io, net::Ipv4Addr};

use domain::{
    base::{
        Message, MessageBuilder, Name, Record, Rtype, Serial, StaticCompressor, ToName, Ttl,
        iana::{Class, Opcode, Rcode},
        message_builder::AnswerBuilder,
        name::ToLabelIter as _,
    },
    rdata::{A, Ptr, Soa, Srv},
};

use crate::{
    meaning::{Domain, JobName, Meaning},
    zone::{JobEntry, Stack, TaskEntry},
};

/// How long clients may cache positive and negative responses.
const TTL: Ttl = Ttl::from_secs(5);
const NEGATIVE_TTL: Ttl = Ttl::from_secs(1);
/// The UDP response size limits without and with EDNS. The maximum is small enough to avoid fragmentation.
const MIN_UDP_BYTES: u16 = 512;
const MAX_UDP_BYTES: u16 = 1232;
/// The size of the EDNS OPT record, in which both sides advertise their UDP limit.
const OPT_BYTES: usize = 11;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Transport {
    Udp,
    Tcp,
}

/// The job to look up for a query.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Wanted<'a> {
    Name { owner: &'a str, job: &'a str },
    Address(Ipv4Addr),
}

/// What to do with a message.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Reply {
    Answer(Vec<u8>),
    /// Forward the query to the host's resolver.
    Forward(Fallback),
    /// Ignore the message, because it is not a valid query.
    Nothing,
}

/// The response to send if the host's resolver provides none.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Fallback {
    pub(crate) answer: Vec<u8>,
    /// Whether the fallback also replaces an NXDOMAIN response. Set if the name may belong to a job.
    pub(crate) replaces_unknown: bool,
}

/// The task that sent the query.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Task<'a> {
    pub(crate) owner: &'a str,
    pub(crate) stack: Option<&'a Stack>,
}

/// Decides how to respond to `message`. `task` is `None` if the client is unknown.
pub(crate) fn reply(
    message: &[u8],
    transport: Transport,
    task: Option<Task<'_>>,
    domain: Domain<'_>,
    find: impl Fn(Wanted<'_>) -> io::Result<Option<JobEntry>>,
) -> Reply {
    let Ok(query) = Message::from_slice(message) else { return Reply::Nothing };
    if query.header().qr() {
        return Reply::Nothing;
    }
    let writer = Writer { query, transport, domain };
    if query.header().opcode() != Opcode::QUERY {
        return Reply::Answer(writer.error(Rcode::NOTIMP));
    }
    let Ok(question) = query.sole_question() else { return Reply::Answer(writer.error(Rcode::FORMERR)) };
    let kind = question.qtype();
    if kind == Rtype::AXFR || kind == Rtype::IXFR {
        return Reply::Answer(writer.error(Rcode::REFUSED));
    }
    let world =
        || Reply::Forward(Fallback { answer: writer.error(Rcode::SERVFAIL), replaces_unknown: false });
    if question.qclass() != Class::IN {
        return world();
    }
    let labels = question.qname().iter_labels().filter(|label| !label.is_root());
    let labels: Vec<String> =
        labels.map(|label| String::from_utf8_lossy(label.as_slice()).to_ascii_lowercase()).collect();
    let meaning = Meaning::of(&labels, domain, task.map(|task| task.owner));
    let aliased = task.and_then(|task| meaning.in_stack(&labels, task.owner, task.stack?));
    let (meaning, address) = aliased.map_or((meaning, None), |(name, at)| (Meaning::Job(name), at));
    let about_job = |name: &JobName| -> io::Result<Option<Vec<u8>>> {
        let job = find(Wanted::Name { owner: &name.owner, job: &name.job })?;
        let job = job.map(|job| JobEntry { address: address.unwrap_or(job.address), ..job });
        Ok(job.map(|job| writer.job(&job, name, kind)))
    };
    let unknown = || writer.write(Rcode::NXDOMAIN, Records::None);
    let exists = |records: Records<'_>| Reply::Answer(writer.write(Rcode::NOERROR, records));
    let world_or = |answer| Reply::Forward(Fallback { answer, replaces_unknown: true });
    let found = match meaning {
        Meaning::World => return world(),
        Meaning::Nothing => Ok(Reply::Answer(unknown())),
        Meaning::Domain if kind == Rtype::SOA => Ok(exists(Records::Soa)),
        Meaning::Domain => Ok(exists(Records::None)),
        Meaning::Address(address) => find(Wanted::Address(address)).map(|job| match job {
            Some(job) if kind == Rtype::PTR => exists(Records::Pointer(&job)),
            Some(_) => exists(Records::None),
            None => world(),
        }),
        Meaning::Job(name) => about_job(&name).map(|answer| Reply::Answer(answer.unwrap_or_else(unknown))),
        Meaning::OwnJob(name) => {
            about_job(&name).map(|answer| answer.map_or_else(|| world_or(unknown()), Reply::Answer))
        }
        Meaning::WorldOrJob(name) => about_job(&name).map(|answer| answer.map_or_else(world, world_or)),
    };
    found.unwrap_or_else(|_| Reply::Answer(writer.error(Rcode::SERVFAIL)))
}

/// The records of a response.
enum Records<'a> {
    None,
    Soa,
    Address(Ipv4Addr),
    Pointer(&'a JobEntry),
    Ports(&'a JobEntry, Vec<(&'a TaskEntry, u16)>),
}

struct Writer<'a> {
    query: &'a Message<[u8]>,
    transport: Transport,
    domain: Domain<'a>,
}

impl Writer<'_> {
    /// Builds the response for an existing job.
    fn job(&self, job: &JobEntry, name: &JobName, kind: Rtype) -> Vec<u8> {
        let tasks = || job.tasks.iter().filter(|task| name.index.is_none_or(|index| task.index == index));
        let address = match (name.index, tasks().next()) {
            (None, _) => job.address,
            (Some(_), Some(task)) => task.node,
            (Some(_), None) => return self.write(Rcode::NXDOMAIN, Records::None),
        };
        let records = match kind {
            Rtype::A | Rtype::ANY if name.port.is_none() => Records::Address(address),
            Rtype::SRV => {
                let asked =
                    |port: &str| name.port.as_ref().is_none_or(|asked| port.eq_ignore_ascii_case(asked));
                let ports = tasks().flat_map(|task| task.ports.iter().map(move |port| (task, port)));
                let ports = ports.filter(|(_, (name, _))| asked(name)).map(|(task, (_, port))| (task, *port));
                Records::Ports(job, ports.collect())
            }
            // A missing AAAA record must not be an error, or musl would discard the IPv4 address too.
            _ => Records::None,
        };
        self.write(Rcode::NOERROR, records)
    }

    /// Builds an error response without records.
    fn error(&self, code: Rcode) -> Vec<u8> {
        let Ok(builder) = MessageBuilder::from_target(StaticCompressor::new(Vec::new()));
        let mut answer = builder.start_error(self.query, code);
        answer.header_mut().set_ra(true);
        self.finish(answer, None)
    }

    fn write(&self, code: Rcode, records: Records<'_>) -> Vec<u8> {
        self.try_write(code, records).unwrap_or_else(|| self.error(Rcode::SERVFAIL))
    }

    /// Builds a response. Returns `None` if a name is too long or the response cannot fit.
    fn try_write(&self, code: Rcode, records: Records<'_>) -> Option<Vec<u8>> {
        let Ok(mut builder) = MessageBuilder::from_target(StaticCompressor::new(Vec::with_capacity(512)));
        builder.set_push_limit(self.max_bytes() - OPT_BYTES);
        let mut answer = builder.start_answer(self.query, code).ok()?;
        answer.header_mut().set_aa(true);
        answer.header_mut().set_ra(true);
        let name = self.query.sole_question().ok()?.into_qname();
        match records {
            Records::Soa => answer.push(self.soa(&name)).ok()?,
            Records::Address(address) => answer.push((name, TTL, A::new(address))).ok()?,
            Records::Pointer(job) => answer.push((name, TTL, Ptr::new(self.job_domain(job)?))).ok()?,
            // Add as many SRV records as fit. Each target is a task name that resolves to an address.
            Records::Ports(job, mut ports) if !ports.is_empty() => {
                let domain = self.job_domain(job)?;
                // Rotate the list, so that truncation does not always drop the same tasks.
                let first = usize::from(self.query.header().id()) % ports.len();
                ports.rotate_left(first);
                for (task, port) in ports {
                    let target: Name<Vec<u8>> = format!("{}.{domain}", task.index).parse().ok()?;
                    if answer.push((name, TTL, Srv::new(0, 1, port, target))).is_err() {
                        answer.header_mut().set_tc(self.transport == Transport::Udp);
                        break;
                    }
                }
            }
            Records::None | Records::Ports(..) => return Some(self.finish(answer, Some(self.soa(&name)))),
        }
        Some(self.finish(answer, None))
    }

    fn finish(&self, answer: AnswerBuilder<StaticCompressor<Vec<u8>>>, soa: Option<SoaRecord>) -> Vec<u8> {
        let mut authority = answer.authority();
        if let Some(soa) = soa {
            // If the SOA record does not fit, the client merely repeats its query sooner.
            let _ = authority.push(soa);
        }
        let mut additional = authority.additional();
        if let Some(asked) = self.query.opt() {
            additional.clear_push_limit();
            // Room for the OPT record was reserved, and the response is usable without it.
            let _ = additional.opt(|opt| {
                opt.set_udp_payload_size(MAX_UDP_BYTES);
                opt.set_dnssec_ok(asked.dnssec_ok());
                Ok(())
            });
        }
        additional.finish().into_target()
    }

    fn max_bytes(&self) -> usize {
        match self.transport {
            Transport::Tcp => u16::MAX.into(),
            Transport::Udp => {
                let asked = self.query.opt().map_or(0, |opt| opt.udp_payload_size());
                asked.clamp(MIN_UDP_BYTES, MAX_UDP_BYTES).into()
            }
        }
    }

    /// Returns a job's full domain name, such as `web.ann.prod.covey.internal`.
    fn job_domain(&self, job: &JobEntry) -> Option<Name<Vec<u8>>> {
        let Domain { cell, suffix } = self.domain;
        format!("{}.{}.{cell}.{suffix}", job.name, job.owner).parse().ok()
    }

    /// Builds the SOA record that sets the negative caching TTL. Its owner name must be a suffix of `name`.
    fn soa(&self, name: &impl ToName) -> SoaRecord {
        let Domain { cell, suffix } = self.domain;
        let domains = [format!("{cell}.{suffix}"), suffix.to_string()];
        let mut domains = domains.iter().filter_map(|text| text.parse::<Name<Vec<u8>>>().ok());
        let zone = domains.find(|domain| name.ends_with(domain)).unwrap_or_else(Name::root_vec);
        let [refresh, retry, expire] = [3600, 600, 86400].map(Ttl::from_secs);
        let data = Soa::new(zone.clone(), zone.clone(), Serial(1), refresh, retry, expire, NEGATIVE_TTL);
        Record::new(zone, Class::IN, NEGATIVE_TTL, data)
    }
}

type SoaRecord = Record<Name<Vec<u8>>, Soa<Name<Vec<u8>>>>;

#[cfg(test)]
mod tests;
