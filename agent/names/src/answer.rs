//! Builds responses to DNS queries from the cell's zone.

use std::{collections::BTreeSet, io, net::Ipv4Addr};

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
    balance::{Backend, backends},
    meaning::{Domain, JobName, Meaning, Target, searched_tasks},
    sites::{Precedence, Sites},
    zone::{Alias, JobEntry, Stack, TaskEntry},
};

/// How long clients may cache positive and negative responses.
const TTL: Ttl = Ttl::from_secs(5);
const NEGATIVE_TTL: Ttl = Ttl::from_secs(1);
/// The TTL of a task's address, which changes when the task moves.
const TASK_TTL: Ttl = Ttl::from_secs(1);
/// The UDP response size limits without and with EDNS. The maximum is small enough to avoid fragmentation.
pub(crate) const MIN_UDP_BYTES: u16 = 512;
pub(crate) const MAX_UDP_BYTES: u16 = 1232;
/// The size of the EDNS OPT record, in which both sides advertise their UDP limit.
const OPT_BYTES: usize = 11;
pub(crate) const HEADER_BYTES: usize = 12;
/// The most records in a query. Real queries have at most an SOA record, an OPT record and a signature.
const MAX_QUERY_RECORDS: usize = 4;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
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

/// The responses to send if the host's resolver provides none.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Fallback {
    /// A SERVFAIL response.
    pub(crate) failure: Vec<u8>,
    /// Replaces NXDOMAIN, an error or a timeout of the host's resolver. Set if the name may belong to a job.
    pub(crate) if_unknown: Option<Vec<u8>>,
    /// Replaces only NXDOMAIN.
    pub(crate) if_nonexistent: Option<Vec<u8>>,
}

/// The task that sent the query.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Task<'a> {
    pub(crate) owner: &'a str,
    pub(crate) stack: Option<&'a Stack>,
    /// Whether the task's queries must not leave the node.
    pub(crate) is_internal: bool,
    pub(crate) sites: Option<&'a Sites>,
}

/// Decides how to respond to `message`. `task` is `None` if the client is unknown.
pub(crate) fn reply(
    message: &[u8],
    transport: Transport,
    task: Option<Task<'_>>,
    domain: Domain<'_>,
    find: impl Fn(Wanted<'_>) -> io::Result<Option<JobEntry>>,
) -> Reply {
    let Some(query) = parse_query(message) else { return Reply::Nothing };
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
    let lookup = Lookup { writer: &writer, kind, task, find: &find };
    if question.qclass() != Class::IN {
        return lookup.forward(None);
    }
    let labels = question.qname().iter_labels().filter(|label| !label.is_root());
    let labels: Vec<String> =
        labels.map(|label| String::from_utf8_lossy(label.as_slice()).to_ascii_lowercase()).collect();
    lookup.name(&labels).unwrap_or_else(|_| Reply::Answer(writer.error(Rcode::SERVFAIL)))
}

/// Keeps only the header of a query with too many entries, which then counts as malformed. Compression lets one
/// datagram hold hundreds of long names, and reading or echoing those would stall all other clients.
fn parse_query(message: &[u8]) -> Option<&Message<[u8]>> {
    let counts = Message::from_slice(message).ok()?.header_counts();
    let records: usize =
        [counts.ancount(), counts.nscount(), counts.arcount()].into_iter().map(usize::from).sum();
    let is_plausible = counts.qdcount() <= 1 && records <= MAX_QUERY_RECORDS;
    Message::from_slice(if is_plausible { message } else { message.get(..HEADER_BYTES)? }).ok()
}

/// Looks up the name of one query in the zone.
struct Lookup<'a> {
    writer: &'a Writer<'a>,
    kind: Rtype,
    task: Option<Task<'a>>,
    find: &'a dyn Fn(Wanted<'_>) -> io::Result<Option<JobEntry>>,
}

impl Lookup<'_> {
    fn name(&self, labels: &[String]) -> io::Result<Reply> {
        let domain = self.writer.domain;
        let Some(Task { owner, .. }) = self.task else {
            return self.resolve(Meaning::of(labels, domain, None), labels);
        };
        // An alias can be any name, even one with dots.
        let whole = JobName { owner: owner.into(), job: labels.join("."), ..JobName::default() };
        if self.alias(&whole).is_some() {
            return self.resolve(Meaning::Job(whole), labels);
        }
        // Compose's names may be followed by a network, as in `web.shop_default`.
        if let Some(stack) = self.task.and_then(|task| task.stack)
            && let Some((network, start)) = labels.split_last()
            && stack.has_network(network)
        {
            let name = JobName { job: start.join("."), ..whole };
            if self.alias(&name).is_some() || self.container(&name).is_some() {
                return self.resolve(Meaning::Job(name), labels);
            }
        }
        let reply = self.resolve(Meaning::of(labels, domain, Some(owner)), labels)?;
        // After a negative response for `3.web`, resolvers go through the search list. Peers that wait for
        // each other must not depend on the host's resolver for that.
        if matches!(reply, Reply::Forward(_))
            && let Some(name) = searched_tasks(labels, domain, owner)
            && self.job(&name)?.is_some()
        {
            return Ok(Reply::Answer(self.unknown()));
        }
        Ok(reply)
    }

    fn resolve(&self, meaning: Meaning, labels: &[String]) -> io::Result<Reply> {
        Ok(match meaning {
            Meaning::World => self.site(labels).unwrap_or_else(|| self.forward(None)),
            Meaning::Nothing => Reply::Answer(self.unknown()),
            Meaning::Domain if self.kind == Rtype::SOA => self.exists(Records::Soa),
            Meaning::Domain => self.exists(Records::None),
            Meaning::Address(address) => match (self.find)(Wanted::Address(address))? {
                Some(job) if self.kind == Rtype::PTR => self.exists(Records::Pointer(&job, address)),
                Some(_) => self.exists(Records::None),
                None => self.forward(None),
            },
            Meaning::Job(name) => Reply::Answer(self.answer(&name)?.unwrap_or_else(|| self.unknown())),
            Meaning::OwnJob(name) | Meaning::OwnTasks(name) | Meaning::WorldOrJob(name)
                if self.alias(&name).is_some() =>
            {
                self.resolve(Meaning::Job(name), labels)?
            }
            Meaning::OwnJob(name) => match self.answer(&name)? {
                Some(answer) => Reply::Answer(answer),
                None if self.is_internal() => self.forward(None),
                None => self.forward(Some(self.unknown())),
            },
            Meaning::OwnTasks(name) => match self.answer(&name)? {
                Some(answer) => Reply::Answer(answer),
                // If the owner has no job `bob`, then `tasks.bob` may be bob's job `tasks`.
                None => self.resolve(Meaning::of(labels, self.writer.domain, None), labels)?,
            },
            Meaning::WorldOrJob(name) => match self.answer(&name)? {
                Some(answer) => self.forward(Some(answer)),
                None => self.resolve(Meaning::World, labels)?,
            },
        })
    }

    /// Handles a name that may resolve to the cell's proxy for this client.
    fn site(&self, labels: &[String]) -> Option<Reply> {
        let task = self.task?;
        let sites = task.sites?;
        let precedence = sites.precedence(&labels.join("."), task.owner, self.writer.domain.host_search)?;
        let records = match self.kind {
            Rtype::A => Records::Address(sites.proxy),
            Rtype::AAAA => Records::None,
            _ => return None,
        };
        let answer = self.writer.write(Rcode::NOERROR, records);
        Some(match precedence {
            Precedence::Always => Reply::Answer(answer),
            Precedence::IfUnknown => self.forward(Some(answer)),
            Precedence::IfNonexistent => match self.forward(None) {
                Reply::Forward(fallback) => {
                    Reply::Forward(Fallback { if_nonexistent: Some(answer), ..fallback })
                }
                other => other,
            },
        })
    }

    /// Builds the response if the name belongs to a job, or else is the host name of an existing task.
    fn answer(&self, name: &JobName) -> io::Result<Option<Vec<u8>>> {
        if let Some(job) = self.job(name)? {
            return Ok(Some(self.writer.job(&job, name, self.kind)));
        }
        let host = self.container(name).or_else(|| name.as_host_name());
        let Some(host) = host.filter(|_| self.alias(name).is_none()) else { return Ok(None) };
        let has_task = |job: &JobEntry| job.tasks.iter().any(|task| host.target == Target::Task(task.index));
        Ok(self.job(&host)?.filter(has_task).map(|job| self.writer.job(&job, &host, self.kind)))
    }

    /// Reads the name as that of a Compose container in the client's stack.
    fn container(&self, name: &JobName) -> Option<JobName> {
        let task = self.task.filter(|task| task.owner == name.owner && name.target == Target::Service)?;
        let (job, index) = task.stack?.container(&name.job)?;
        Some(JobName { job: job.into(), target: Target::Task(index), ..name.clone() })
    }

    /// Finds a job by its alias or its name.
    fn job(&self, name: &JobName) -> io::Result<Option<JobEntry>> {
        let alias = self.alias(name);
        let wanted = Wanted::Name { owner: &name.owner, job: alias.map_or(&name.job, |alias| &alias.job) };
        let address = alias.and_then(|alias| alias.address);
        Ok((self.find)(wanted)?.map(|job| JobEntry { address: address.unwrap_or(job.address), ..job }))
    }

    /// The search list expands `db` to `db.ann.prod.covey.internal`, so aliases also apply to full names.
    fn alias(&self, name: &JobName) -> Option<&Alias> {
        self.task.filter(|task| task.owner == name.owner)?.stack?.aliases.get(&name.job)
    }

    /// Forwards the query, unless the client is internal.
    fn forward(&self, if_unknown: Option<Vec<u8>>) -> Reply {
        let failure = self.writer.error(Rcode::SERVFAIL);
        if self.is_internal() {
            return Reply::Answer(if_unknown.unwrap_or(failure));
        }
        Reply::Forward(Fallback { failure, if_unknown, if_nonexistent: None })
    }

    fn is_internal(&self) -> bool {
        self.task.is_some_and(|task| task.is_internal)
    }

    fn exists(&self, records: Records<'_>) -> Reply {
        Reply::Answer(self.writer.write(Rcode::NOERROR, records))
    }

    fn unknown(&self) -> Vec<u8> {
        self.writer.write(Rcode::NXDOMAIN, Records::None)
    }
}

/// The records of a response.
enum Records<'a> {
    None,
    Soa,
    Address(Ipv4Addr),
    TaskAddresses(Vec<Ipv4Addr>),
    /// The name of the job, or of its task, that has this address.
    Pointer(&'a JobEntry, Ipv4Addr),
    Ports(&'a JobEntry, Vec<(&'a TaskEntry, u16)>),
    /// The tasks that the proxy chooses from.
    Backends(&'a JobEntry, Vec<Backend>),
    /// A port of the job's service address.
    ServicePort(&'a JobEntry, u16),
}

struct Writer<'a> {
    query: &'a Message<[u8]>,
    transport: Transport,
    domain: Domain<'a>,
}

impl Writer<'_> {
    /// Builds the response for an existing job.
    fn job(&self, job: &JobEntry, name: &JobName, kind: Rtype) -> Vec<u8> {
        let ready = job.ready.iter().filter(|task| match name.target {
            Target::Version(version) => task.version == version,
            Target::Backend(backend) => backend.belongs_to(task),
            _ => false,
        });
        let ready: BTreeSet<Ipv4Addr> = ready.map(|task| task.address).collect();
        let wants_ready = matches!(name.target, Target::Version(_) | Target::Backend(_));
        let tasks = || {
            job.tasks.iter().filter(|task| match name.target {
                Target::Task(index) => task.index == index,
                _ => !wants_ready || ready.contains(&task.address),
            })
        };
        let exists = match name.target {
            Target::Proxy { port, is_retry } => {
                let records =
                    if kind == Rtype::SRV { self.for_proxy(job, port, is_retry) } else { Records::None };
                return self.write(Rcode::NOERROR, records);
            }
            Target::Task(_) => tasks().next().is_some(),
            // The proxy resolves this name for each connection, so its cache cannot open one to a task that has left.
            Target::Backend(_) => !ready.is_empty(),
            Target::Service | Target::AllTasks | Target::Version(_) => true,
        };
        if !exists {
            return self.write(Rcode::NXDOMAIN, Records::None);
        }
        let records = match kind {
            Rtype::A | Rtype::ANY if name.port.is_some() => Records::None,
            Rtype::A | Rtype::ANY if name.target == Target::Service => Records::Address(job.address),
            Rtype::A | Rtype::ANY if wants_ready => Records::TaskAddresses(ready.iter().copied().collect()),
            Rtype::A | Rtype::ANY => {
                // Tasks on a node's network share their address.
                let addresses: BTreeSet<Ipv4Addr> = tasks().map(|task| task.address).collect();
                Records::TaskAddresses(addresses.into_iter().collect())
            }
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

    /// Returns the records from which the proxy chooses. Retries go to the service address, because the packet rules
    /// learn of changes before the zone does, and hold connections while a task is starting.
    fn for_proxy<'j>(&self, job: &'j JobEntry, port: u16, is_retry: bool) -> Records<'j> {
        let chosen = backends(job, port, self.query.header().id().into());
        if is_retry || chosen.is_empty() {
            Records::ServicePort(job, port)
        } else {
            Records::Backends(job, chosen)
        }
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
            Records::TaskAddresses(mut addresses) if !addresses.is_empty() => {
                self.rotate(&mut addresses);
                for address in addresses {
                    if answer.push((name, TASK_TTL, A::new(address))).is_err() {
                        answer.header_mut().set_tc(self.transport == Transport::Udp);
                        break;
                    }
                }
            }
            Records::Pointer(job, address) => {
                let domain = self.job_domain(job)?;
                match job.tasks.iter().find(|task| task.address == address) {
                    Some(task) => {
                        answer.push((name, TASK_TTL, Ptr::new(task_domain(task, &domain)?))).ok()?
                    }
                    None => answer.push((name, TTL, Ptr::new(domain))).ok()?,
                }
            }
            // Add as many SRV records as fit. Each target is a task name that resolves to an address.
            Records::Ports(job, mut ports) if !ports.is_empty() => {
                let domain = self.job_domain(job)?;
                self.rotate(&mut ports);
                for (task, port) in ports {
                    let target = task_domain(task, &domain)?;
                    if answer.push((name, TTL, Srv::new(0, 1, port, target))).is_err() {
                        answer.header_mut().set_tc(self.transport == Transport::Udp);
                        break;
                    }
                }
            }
            Records::Backends(job, chosen) => {
                let domain = self.job_domain(job)?;
                for backend in chosen {
                    let target: Name<Vec<u8>> = format!("{}.{domain}", backend.labels()).parse().ok()?;
                    if answer.push((name, TTL, Srv::new(0, 1, backend.socket.port(), target))).is_err() {
                        answer.header_mut().set_tc(self.transport == Transport::Udp);
                        break;
                    }
                }
            }
            Records::ServicePort(job, port) => {
                answer.push((name, TTL, Srv::new(0, 1, port, self.job_domain(job)?))).ok()?
            }
            Records::None | Records::TaskAddresses(_) | Records::Ports(..) => {
                return Some(self.finish(answer, Some(self.soa(&name))));
            }
        }
        Some(self.finish(answer, None))
    }

    /// Rotates records by the query's id, so that the same tasks are not always first or always cut off.
    fn rotate<T>(&self, records: &mut [T]) {
        records.rotate_left(usize::from(self.query.header().id()) % records.len().max(1));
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
        let Domain { cell, suffix, .. } = self.domain;
        format!("{}.{}.{cell}.{suffix}", job.name, job.owner).parse().ok()
    }

    /// Builds the SOA record that sets the negative caching TTL. Its owner name must be a suffix of `name`.
    fn soa(&self, name: &impl ToName) -> SoaRecord {
        let Domain { cell, suffix, .. } = self.domain;
        let domains = [format!("{cell}.{suffix}"), suffix.to_string()];
        let mut domains = domains.iter().filter_map(|text| text.parse::<Name<Vec<u8>>>().ok());
        let zone = domains.find(|domain| name.ends_with(domain)).unwrap_or_else(Name::root_vec);
        let [refresh, retry, expire] = [3600, 600, 86400].map(Ttl::from_secs);
        let data = Soa::new(zone.clone(), zone.clone(), Serial(1), refresh, retry, expire, NEGATIVE_TTL);
        Record::new(zone, Class::IN, NEGATIVE_TTL, data)
    }
}

/// Returns a task's full domain name, such as `3.web.ann.prod.covey.internal`.
fn task_domain(task: &TaskEntry, job_domain: &Name<Vec<u8>>) -> Option<Name<Vec<u8>>> {
    format!("{}.{job_domain}", task.index).parse().ok()
}

type SoaRecord = Record<Name<Vec<u8>>, Soa<Name<Vec<u8>>>>;

#[cfg(test)]
mod tests;
