//! Where the rows of a statement come from. Each history file is read from one holder: its node, or else the keeper of the most
//! complete copy. If a holder fails, the next one continues with the next page.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex},
    time::Duration,
};

use history::History;
use placement::ids::NodeId;
use query::{message::NextPage, tables::Table};
use tokio::{task::JoinSet, time::timeout};
use wire::{
    history::{FileId, Query},
    peer_request::{PeerRequest, PeerResponse},
    sql::{Page, PageRequest, Scan},
};

use crate::{
    peers::{AskError, Peers},
    server::{Services, past},
    sync::locked,
};

/// The files of which a scan fetches a page at a time.
const MAX_FETCHING: usize = 8;
const PAGE_TIMEOUT: Duration = Duration::from_secs(20);
/// A node that has not sent a page after the first time gets a ping, and is given up if it does not answer that within the second.
const PING_AFTER: Duration = Duration::from_millis(500);
const PING_TIMEOUT: Duration = Duration::from_secs(2);

/// A history file, or the daily sums of a node.
#[derive(Clone)]
struct Source {
    /// Tells its rows from those of other files.
    number: u16,
    file: Option<FileId>,
    /// The best first.
    holders: Vec<NodeId>,
}

/// What all scans of a statement share.
struct Fetcher {
    peers: Peers,
    history: History,
    /// Nodes that do not answer, and those of which a file could not be read.
    missing: Mutex<BTreeSet<NodeId>>,
    /// Those that do not answer. They are not asked again.
    silent: Mutex<BTreeSet<NodeId>>,
}

/// The sources of one statement.
pub(super) struct Sources<'a> {
    services: &'a Services,
    /// Those whose jobs the user may see. None: all.
    owners: Option<BTreeSet<String>>,
    fetcher: Arc<Fetcher>,
    /// The files, and the full nodes that have answered. Known from the first scan on.
    known: Option<(Vec<Source>, BTreeSet<NodeId>)>,
}

impl<'a> Sources<'a> {
    pub(super) fn new(services: &'a Services, owners: Option<BTreeSet<String>>) -> Sources<'a> {
        let peers = services.cell.peers.clone();
        let history = services.journal.history().clone();
        let fetcher =
            Arc::new(Fetcher { peers, history, missing: Mutex::default(), silent: Mutex::default() });
        Sources { services, owners, fetcher, known: None }
    }

    /// By name.
    pub(super) fn missing(&self) -> Vec<String> {
        let names = locked(&self.fetcher.missing).iter().map(|node| self.services.cell.name(*node)).collect();
        BTreeSet::<String>::into_iter(names).collect()
    }

    /// Asks all nodes which files and copies they have.
    async fn list(&self) -> (Vec<Source>, BTreeSet<NodeId>) {
        let cell = &self.services.cell;
        let members: Vec<NodeId> = cell.state().roster.keys().copied().collect();
        let alive: Vec<NodeId> = members.iter().copied().filter(|node| cell.peers.is_alive(*node)).collect();
        let answer = past::answer_query(self.services, &Query::Files, &alive, None).await;
        locked(&self.fetcher.missing).extend(members.into_iter().filter(|node| !answer.nodes.contains(node)));
        let mut files: BTreeMap<FileId, Vec<NodeId>> =
            answer.files.iter().map(|id| (*id, vec![id.node])).collect();
        answer.copies.iter().for_each(|copy| files.entry(copy.file).or_default().push(copy.keeper));
        let source = |(number, (file, holders))| Source { number, file: Some(file), holders };
        // Daily sums are read from full nodes: a worker could forge those of others.
        let holders = answer.nodes.into_iter().filter(|node| !cell.peers.is_worker(*node)).collect();
        ((0..=u16::MAX).zip(files).map(source).collect(), holders)
    }

    /// None: the scan is not valid.
    pub(super) async fn open(&mut self, scan: Scan) -> Option<OpenScan> {
        let table = Table::of(&scan)?;
        if self.known.is_none() {
            self.known = Some(self.list().await);
        }
        let (files, nodes) = self.known.as_ref()?;
        let waiting = match table.newest_by {
            None => files.clone(),
            Some(_) => {
                nodes.iter().map(|node| Source { number: 0, file: None, holders: vec![*node] }).collect()
            }
        };
        let request = PageRequest { scan, owners: self.owners.clone(), file: None, from: None };
        Some(OpenScan { fetcher: self.fetcher.clone(), request, waiting, fetching: JoinSet::new() })
    }
}

/// The pages of one scan. Of each source, it fetches the next page while the process works on the last.
pub(super) struct OpenScan {
    fetcher: Arc<Fetcher>,
    request: PageRequest,
    waiting: Vec<Source>,
    fetching: JoinSet<(Source, Option<Page>)>,
}

impl OpenScan {
    fn fetch(&mut self, mut source: Source, from: Option<i64>) {
        let fetcher = self.fetcher.clone();
        let request = PageRequest { file: source.file, from, ..self.request.clone() };
        self.fetching.spawn(async move {
            let page = fetcher.fetch(&mut source.holders, request).await;
            (source, page)
        });
    }

    pub(super) async fn next(&mut self) -> NextPage {
        loop {
            while self.fetching.len() < MAX_FETCHING
                && let Some(source) = self.waiting.pop()
            {
                self.fetch(source, None);
            }
            let Ok((source, Some(page))) = self.fetching.join_next().await? else { continue };
            let number = source.number;
            if page.next.is_some() {
                self.fetch(source, page.next);
            }
            if !page.cells.is_empty() {
                return Some((number, page));
            }
        }
    }
}

impl Fetcher {
    /// A page from the first holder that sends one. Those before it are removed.
    async fn fetch(&self, holders: &mut Vec<NodeId>, request: PageRequest) -> Option<Page> {
        while let Some(&holder) = holders.first() {
            let is_silent = locked(&self.silent).contains(&holder);
            if !is_silent && let Some(page) = self.ask(holder, &request).await {
                return Some(page);
            }
            // The next copy may lack the last minute.
            locked(&self.missing).insert(request.file.map_or(holder, |file| file.node));
            holders.remove(0);
        }
        None
    }

    async fn ask(&self, node: NodeId, request: &PageRequest) -> Option<Page> {
        if node == self.peers.me() {
            return timeout(PAGE_TIMEOUT, self.history.page(request.clone())).await.ok()?.ok();
        }
        let question = PeerRequest::ReadPage(Box::new(request.clone()));
        tokio::select! {
            biased;
            answer = self.peers.ask_within(node, &question, PAGE_TIMEOUT) => match answer {
                // A node must not keep the scan at one place.
                Ok(PeerResponse::Page(page)) if page.next.is_none() || page.next > request.from => return Some(page),
                Ok(_) | Err(AskError::Refused { .. }) => return None,
                Err(error) => tracing::debug!("a page of the history: {error}"),
            },
            () = self.peers.fails_ping(node, PING_AFTER, PING_TIMEOUT) => {}
        }
        locked(&self.silent).insert(node);
        locked(&self.missing).insert(node);
        None
    }
}
