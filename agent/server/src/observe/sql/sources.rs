//! Fetches the rows for a statement. Each history file is read from one holder: the node that wrote it, or
//! else the keeper of the most complete copy. If a holder fails, the scan continues with the next page from
//! the next holder.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex},
    time::Duration,
};

use agent_member::cell::peers::{AskError, Peers};
use history::History;
use host::sync::locked;
use ledger::Ledger;
use model::ids::{NodeId, Principal};
use query::{
    message::NextPage,
    tables::{RELEASES, Table},
};
use tokio::{task::JoinSet, time::timeout};
use wire::{
    observe::{
        history::{FileId, Query},
        sql::{Page, PageRequest, Scan},
    },
    peer_request::ask,
};

use super::releases;
use crate::observe::cell_history::{self, Queries};

/// The maximum number of files from which a scan fetches pages concurrently.
const MAX_FETCHING: usize = 8;
const PAGE_TIMEOUT: Duration = Duration::from_secs(20);
/// A node that has not sent a page within this time is pinged. The scan gives up on the node if the ping
/// exceeds `PING_TIMEOUT`.
const PING_AFTER: Duration = Duration::from_millis(500);
const PING_TIMEOUT: Duration = Duration::from_secs(2);

/// A history file, or the daily sums of a node.
#[derive(Clone)]
struct Source {
    /// Distinguishes this source's rows from those of other files.
    number: u16,
    file: Option<FileId>,
    /// The nodes that have this source, in order of preference.
    holders: Vec<NodeId>,
}

/// State shared by all scans of a statement.
struct Fetcher {
    peers: Peers,
    history: History,
    /// Nodes that did not respond, or that have a file that could not be read.
    missing: Mutex<BTreeSet<NodeId>>,
    /// Nodes that did not respond. They are not queried again.
    silent: Mutex<BTreeSet<NodeId>>,
}

/// The sources of one statement.
pub(super) struct Sources<'a> {
    queries: &'a Queries,
    /// The ledger as it was when the statement began, so that all its scans see the same releases.
    ledger: Arc<Ledger>,
    /// The owners whose jobs the user may see, or `None` for all owners.
    owners: Option<BTreeSet<String>>,
    /// See [`PageRequest::hidden_before`].
    hidden_before: BTreeMap<String, u64>,
    fetcher: Arc<Fetcher>,
    /// The files, and the full nodes that responded. Filled in by the first scan.
    known: Option<(Vec<Source>, BTreeSet<NodeId>)>,
}

impl<'a> Sources<'a> {
    pub(super) fn new(queries: &'a Queries, reader: &Principal) -> Sources<'a> {
        let ledger = queries.cell.state();
        let owners = ledger.readable_owners(reader);
        let hidden_before = ledger.events_hidden_before(reader);
        let peers = queries.cell.peers.clone();
        let history = queries.journal.history().clone();
        let fetcher =
            Arc::new(Fetcher { peers, history, missing: Mutex::default(), silent: Mutex::default() });
        Sources { queries, ledger, owners, hidden_before, fetcher, known: None }
    }

    /// Returns the sorted names of the nodes whose data may be missing.
    pub(super) fn missing(&self) -> Vec<String> {
        let names = locked(&self.fetcher.missing).iter().map(|node| self.queries.cell.name(*node)).collect();
        BTreeSet::<String>::into_iter(names).collect()
    }

    /// Asks all nodes which files and copies they have.
    async fn list(&self) -> (Vec<Source>, BTreeSet<NodeId>) {
        let cell = &self.queries.cell;
        let members: Vec<NodeId> = cell.state().roster.keys().copied().collect();
        let alive: Vec<NodeId> = members.iter().copied().filter(|node| cell.peers.is_alive(*node)).collect();
        let answer = cell_history::answer_query(self.queries, &Query::Files, &alive, None).await;
        locked(&self.fetcher.missing).extend(members.into_iter().filter(|node| !answer.nodes.contains(node)));
        let mut files: BTreeMap<FileId, Vec<NodeId>> =
            answer.files.iter().map(|id| (*id, vec![id.node])).collect();
        answer.copies.iter().for_each(|copy| files.entry(copy.file).or_default().push(copy.keeper));
        let source = |(number, (file, holders))| Source { number, file: Some(file), holders };
        // Daily sums are read only from full nodes, because a worker could forge other nodes' sums.
        let holders = answer.nodes.into_iter().filter(|node| !cell.peers.is_worker(*node)).collect();
        ((0..=u16::MAX).zip(files).map(source).collect(), holders)
    }

    /// Starts a scan. Returns `None` if the scan is invalid.
    pub(super) async fn open(&mut self, scan: Scan) -> Option<OpenScan> {
        let table = Table::of(&scan)?;
        let (ready, waiting) = match table.name {
            RELEASES => {
                (releases::pages(&self.ledger, self.owners.as_ref(), table, &scan.columns), Vec::new())
            }
            _ => (Vec::new(), self.sources_of(table).await?),
        };
        let request = PageRequest {
            scan,
            owners: self.owners.clone(),
            hidden_before: self.hidden_before.clone(),
            file: None,
            from: None,
        };
        Some(OpenScan { fetcher: self.fetcher.clone(), request, ready, waiting, fetching: JoinSet::new() })
    }

    async fn sources_of(&mut self, table: &Table) -> Option<Vec<Source>> {
        if self.known.is_none() {
            self.known = Some(self.list().await);
        }
        let (files, nodes) = self.known.as_ref()?;
        Some(match table.newest_by {
            None => files.clone(),
            Some(_) => {
                nodes.iter().map(|node| Source { number: 0, file: None, holders: vec![*node] }).collect()
            }
        })
    }
}

/// The pages of one scan. Each source's next page is prefetched while the process works on the previous one.
pub(super) struct OpenScan {
    fetcher: Arc<Fetcher>,
    request: PageRequest,
    /// The pages that need not be fetched.
    ready: Vec<Page>,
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
        if let Some(page) = self.ready.pop() {
            return Some((0, page));
        }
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
    /// Fetches a page from the first holder that can supply it. Holders that fail are removed from `holders`.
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
        let question = ask::ReadPage(Box::new(request.clone()));
        tokio::select! {
            biased;
            answer = self.peers.ask_within(node, &question, PAGE_TIMEOUT) => match answer {
                // Require the cursor to advance, so that a node cannot stall the scan.
                Ok(page) if page.next.is_none() || page.next > request.from => return Some(page),
                Ok(_) | Err(AskError::Refused { .. }) => return None,
                Err(error) => tracing::debug!("cannot fetch a history page: {error}"),
            },
            () = self.peers.fails_ping(node, PING_AFTER, PING_TIMEOUT) => {}
        }
        locked(&self.silent).insert(node);
        locked(&self.missing).insert(node);
        None
    }
}
