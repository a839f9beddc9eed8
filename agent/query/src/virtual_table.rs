//! Exposes the tables to SQLite as virtual tables.
//!
//! For each use of a table, SQLite specifies the columns, conditions and order that it needs, and rows are
//! fetched accordingly. SQLite rechecks all conditions, so returning extra rows is harmless.
//!
//! Rows that are read once in any order are streamed page by page. All others are loaded into memory and
//! sorted.

use std::{
    borrow::Cow,
    cell::RefCell,
    collections::BTreeMap,
    ffi::{CStr, CString, c_int},
    ops::Range,
    rc::Rc,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
};

use rusqlite::{
    Connection, Error, Result,
    fallible_streaming_iterator::FallibleStreamingIterator,
    types::ValueRef,
    vtab::{
        Context, DistinctMode, Filters, IndexConstraintOp as Op, IndexInfo, Module, VTab, VTabConnection,
        VTabCursor, sqlite3_vtab, sqlite3_vtab_cursor,
    },
};
use wire::observe::sql::{Condition, Scan};

use crate::{
    message::{Agent, FromChild},
    rows::{Bound, Rows, SortKey},
    tables::{Kind, MAX_CONDITIONS, MAX_TEXT_BYTES, MAX_TEXTS, TABLES, Table},
};

/// Sorted rows are scattered in memory, so this many are prefetched at a time.
const PREFETCHED_ROWS: usize = 64;

/// Adds all tables to a connection.
pub(crate) fn register(db: &Connection, agent: &Arc<dyn Agent>) -> Result<()> {
    const MODULE: Module<VirtualTable> = Module::eponymous_only_module();
    TABLES.iter().try_for_each(|table| db.create_module(table.name, &MODULE, Some((table, agent.clone()))))
}

fn failure(text: &str) -> Error {
    Error::ModuleError(text.into())
}

/// How a column is compared with an argument.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Comparison {
    Equal,
    AtLeast,
    AtMost,
    /// The argument is the list of an `IN`.
    Among,
}

/// Conditions, each with the position of its column in a row.
type Conditions = Vec<(usize, Condition)>;

/// One way in which SQLite may read a table.
#[derive(Default)]
struct Plan {
    /// The indices of the fetched columns. Their positions in a row start at 1, after the id.
    columns: Vec<usize>,
    /// The position in a row of each table column, if it is fetched.
    places: Vec<Option<usize>>,
    arguments: Vec<(usize, Comparison)>,
    order: Vec<SortKey>,
    state: RefCell<State>,
}

/// What a plan has read so far. In a join it is used again for each row of the other table.
#[derive(Default)]
struct State {
    /// The conditions shared by all uses so far, or `None` before the first use.
    common: Option<Conditions>,
    /// The cached rows that satisfy `common`.
    rows: Option<Rc<Rows>>,
    orders: BTreeMap<Vec<SortKey>, Rc<Vec<u32>>>,
}

impl Plan {
    /// Adds a column to those that are fetched, and returns its place.
    fn fetch(&mut self, column: usize) -> usize {
        *self.places[column].get_or_insert_with(|| {
            self.columns.push(column);
            self.columns.len()
        })
    }

    /// Builds the conditions for the given arguments. An argument whose type differs from its column's is
    /// left to SQLite. Returns `None` if no row can match.
    fn conditions(&self, table: &Table, values: &Filters<'_>) -> Result<Option<Conditions>> {
        let text = |value: ValueRef<'_>| {
            value.as_str().ok().filter(|text| text.len() <= MAX_TEXT_BYTES).map(str::to_owned)
        };
        let mut all = Vec::new();
        for (number, (&(place, comparison), value)) in self.arguments.iter().zip(values.iter()).enumerate() {
            let condition = match (table.columns[self.columns[place - 1]].kind, comparison, value) {
                (_, Comparison::Among, _) => {
                    let mut list = values.in_values(number)?;
                    let mut texts = Vec::new();
                    while texts.len() <= MAX_TEXTS
                        && let Some(value) = list.next()?
                    {
                        texts.push(text(value.into()));
                    }
                    let texts: Option<Vec<String>> = texts.into_iter().collect();
                    texts.filter(|texts| texts.len() <= MAX_TEXTS).map(Condition::OneOf)
                }
                (_, _, ValueRef::Null) => return Ok(None),
                (Kind::Text, _, value) => text(value).map(|text| Condition::OneOf(vec![text])),
                (_, Comparison::Equal, ValueRef::Integer(it)) => Some(Condition::Between(it, it)),
                (_, Comparison::AtLeast, ValueRef::Integer(it)) => Some(Condition::Between(it, i64::MAX)),
                (_, Comparison::AtMost, ValueRef::Integer(it)) => Some(Condition::Between(i64::MIN, it)),
                _ => None,
            };
            all.extend(condition.map(|condition| (place, condition)));
        }
        Ok(Some(all))
    }

    /// Returns the search bounds for the cached rows: exact values first, then one range if no order is
    /// required. Returns `None` if no row can match.
    fn bounds<'a>(
        &self,
        rows: &Rows,
        conditions: impl Iterator<Item = &'a (usize, Condition)>,
    ) -> Option<Vec<Bound>> {
        let mut bounds = Vec::new();
        let mut range = None::<Bound>;
        for (place, condition) in conditions {
            match *condition {
                Condition::OneOf(ref texts) => {
                    if let [text] = texts.as_slice() {
                        bounds.push(rows.cell_of(text).map(|cell| (*place, cell, cell))?);
                    }
                }
                Condition::Between(min, max) if min == max => bounds.push((*place, min, max)),
                Condition::Between(min, max) => {
                    let range = range.get_or_insert((*place, min, max));
                    if range.0 == *place {
                        *range = (*place, range.1.max(min), range.2.min(max));
                    }
                }
            }
        }
        bounds.extend(range.filter(|_| self.order.is_empty()));
        Some(bounds)
    }
}

/// An open scan.
struct Pages {
    agent: Arc<dyn Agent>,
    number: u32,
    kinds: Vec<Kind>,
    /// The ids of the rows are unique in the cell.
    has_unique_ids: bool,
}

impl Pages {
    fn next(&self) -> Result<Option<Rows>> {
        let Some((file, page)) = self.agent.next_page(self.number) else { return Ok(None) };
        let rows = Rows::from_page(page, &self.kinds, (!self.has_unique_ids).then_some(file));
        rows.map(Some).ok_or_else(|| failure("a node sent invalid rows"))
    }
}

impl Drop for Pages {
    fn drop(&mut self) {
        self.agent.send(FromChild::Close(self.number));
    }
}

#[repr(C)]
struct VirtualTable {
    /// SQLite requires this to be the first field.
    base: sqlite3_vtab,
    table: &'static Table,
    agent: Arc<dyn Agent>,
    plans: RefCell<Vec<Rc<Plan>>>,
}

// SAFETY: the connection owns the table and its cursors, which have all clones of its `Rc`s. `engine::run` keeps it in one thread.
unsafe impl Send for VirtualTable {}

impl VirtualTable {
    fn scan(&self, plan: &Plan, conditions: &Conditions) -> Pages {
        static SCANS: AtomicU32 = AtomicU32::new(0);
        let name = |column: &usize| self.table.columns[*column].name.to_owned();
        let conditions = conditions.iter().map(|(place, it)| (name(&plan.columns[place - 1]), it.clone()));
        let columns: Vec<String> = plan.columns.iter().map(name).collect();
        let number = SCANS.fetch_add(1, Relaxed);
        let kinds = self.table.kinds(&columns);
        let scan = Scan { table: self.table.name.into(), columns, conditions: conditions.collect() };
        self.agent.send(FromChild::Open(number, scan));
        Pages { agent: self.agent.clone(), number, kinds, has_unique_ids: self.table.newest_by.is_some() }
    }

    fn load(&self, plan: &Plan, conditions: &Conditions) -> Result<Rows> {
        let pages = self.scan(plan, conditions);
        let mut rows = Rows::join(&pages.kinds, || pages.next())?;
        if let Some(place) = self.newest_by().and_then(|column| plan.places[column]) {
            rows.keep_newest(place);
        }
        Ok(rows)
    }

    fn newest_by(&self) -> Option<usize> {
        self.table.columns.iter().position(|column| Some(column.name) == self.table.newest_by)
    }

    /// Returns the column and comparison of SQLite's constraint `number`, or `None` if it cannot be pushed
    /// down to the nodes.
    fn comparison(&self, info: &IndexInfo, number: usize) -> Option<(usize, Comparison)> {
        let constraint = info.constraints().nth(number).filter(|constraint| constraint.is_usable())?;
        let column = usize::try_from(constraint.column()).ok()?;
        let is_list = info.is_in_constraint(number).ok()?;
        let comparison = match (self.table.columns.get(column)?.kind, constraint.operator()) {
            (Kind::Text, Op::SQLITE_INDEX_CONSTRAINT_EQ) if is_list => Comparison::Among,
            (Kind::Real, _) => return None,
            _ if is_list => return None,
            (_, Op::SQLITE_INDEX_CONSTRAINT_EQ) => Comparison::Equal,
            (Kind::Text, _) => return None,
            (_, Op::SQLITE_INDEX_CONSTRAINT_GE | Op::SQLITE_INDEX_CONSTRAINT_GT) => Comparison::AtLeast,
            (_, Op::SQLITE_INDEX_CONSTRAINT_LE | Op::SQLITE_INDEX_CONSTRAINT_LT) => Comparison::AtMost,
            _ => return None,
        };
        info.collation(number).ok()?.eq_ignore_ascii_case("binary").then_some((column, comparison))
    }
}

// SAFETY: it has `repr(C)`, and `sqlite3_vtab` as its first field.
unsafe impl VTab for VirtualTable {
    type Aux = (&'static Table, Arc<dyn Agent>);
    type Cursor<'a> = Cursor<'a>;

    fn connect(
        _: &mut VTabConnection,
        aux: Option<&Self::Aux>,
        _: &str,
        _: &str,
        _: &str,
        _: &[&str],
    ) -> Result<(Cow<'static, CStr>, Self)> {
        let (table, agent) = aux.cloned().ok_or_else(|| failure("the table is not registered"))?;
        let columns: Vec<_> =
            table.columns.iter().map(|it| format!("{} {}", it.name, it.kind.name())).collect();
        let schema = CString::new(format!("CREATE TABLE x ({})", columns.join(", ")))?;
        Ok((
            schema.into(),
            VirtualTable { base: sqlite3_vtab::default(), table, agent, plans: RefCell::default() },
        ))
    }

    fn best_index(&self, info: &mut IndexInfo) -> Result<bool> {
        let count = self.table.columns.len();
        let mut plan = Plan { places: vec![None; count], ..Plan::default() };
        for column in (0..count).filter(|column| (info.col_used() >> column) & 1 == 1).chain(self.newest_by())
        {
            plan.fetch(column);
        }
        let mut rows = self.table.usual_rows;
        for number in 0..info.constraints().count() {
            let usable = self.comparison(info, number).filter(|_| plan.arguments.len() < MAX_CONDITIONS);
            let Some((column, comparison)) = usable else { continue };
            let place = plan.fetch(column);
            plan.arguments.push((place, comparison));
            info.constraint_usage(number).set_argv_index(plan.arguments.len() as c_int);
            if comparison == Comparison::Among {
                info.set_in_constraint(number, true)?;
            }
            rows /= if comparison == Comparison::Equal { 10.0 } else { 3.0 };
        }
        // Leave sorting to SQLite for LIMIT and DISTINCT, where it needs less memory than loading all rows.
        let has_limit =
            info.constraints().any(|it| matches!(it.operator(), Op::SQLITE_INDEX_CONSTRAINT_LIMIT));
        let sorts = !has_limit && matches!(info.distinct(), DistinctMode::Ordered | DistinctMode::Grouped);
        let order =
            info.order_bys().map(|it| Some((usize::try_from(it.column()).ok()?, it.is_order_by_desc())));
        let order: Option<Vec<SortKey>> = order.collect();
        if let Some(order) = order.filter(|order| sorts && !order.is_empty()) {
            plan.order = order.into_iter().map(|(column, descends)| (plan.fetch(column), descends)).collect();
            info.set_order_by_consumed(true);
        }
        info.set_estimated_rows(rows.max(2.0) as i64);
        info.set_estimated_cost(rows.max(2.0));
        let mut plans = self.plans.borrow_mut();
        info.set_idx_num(plans.len() as c_int);
        plans.push(Rc::new(plan));
        Ok(true)
    }

    fn open<'a>(&'a self) -> Result<Cursor<'a>> {
        let base = sqlite3_vtab_cursor::default();
        let plan = Rc::default();
        let rows = Rc::default();
        Ok(Cursor { base, table: self, plan, rows, order: None, left: 0..0, pages: None })
    }
}

#[repr(C)]
struct Cursor<'a> {
    /// SQLite requires this to be the first field.
    base: sqlite3_vtab_cursor,
    table: &'a VirtualTable,
    plan: Rc<Plan>,
    rows: Rc<Rows>,
    /// The row indices in output order, or `None` for the stored order.
    order: Option<Rc<Vec<u32>>>,
    /// The remaining positions in `order`, starting with the current row.
    left: Range<usize>,
    /// Where further rows come from.
    pages: Option<Pages>,
}

impl Cursor<'_> {
    fn row(&self) -> usize {
        self.order.as_ref().map_or(self.left.start, |order| order[self.left.start] as usize)
    }

    /// Fetches pages until one has a row.
    fn fill(&mut self) -> Result<()> {
        while self.left.is_empty()
            && let Some(pages) = &self.pages
        {
            match pages.next()? {
                Some(rows) => (self.left, self.rows) = (0..rows.count(), Rc::new(rows)),
                None => self.pages = None,
            }
        }
        Ok(())
    }

    /// Searches the plan's cached rows, refetching them if the cache does not cover `wanted`.
    fn search(&mut self, state: &mut State, wanted: &Conditions) -> Result<()> {
        let common = state.common.get_or_insert_with(|| wanted.clone());
        if !common.iter().all(|condition| wanted.contains(condition)) {
            // Equality conditions that were constant so far may also come from the joined table. After a
            // second miss, drop them all to avoid further refetches.
            let is_second_time = state.rows.take().is_some();
            let is_range = |it: &Condition| matches!(it, Condition::Between(min, max) if min != max);
            common.retain(|it| wanted.contains(it) && (!is_second_time || is_range(&it.1)));
            state.orders.clear();
        }
        self.rows = match state.rows.clone() {
            Some(rows) => rows,
            None => state.rows.insert(Rc::new(self.table.load(&self.plan, common)?)).clone(),
        };
        let others = wanted.iter().filter(|it| !common.contains(it));
        let Some(bounds) = self.plan.bounds(&self.rows, others) else { return Ok(()) };
        let keys = bounds.iter().map(|(place, ..)| (*place, false)).chain(self.plan.order.iter().copied());
        let order =
            state.orders.entry(keys.collect()).or_insert_with_key(|keys| Rc::new(self.rows.sorted(keys)));
        self.left = self.rows.find(order, &bounds);
        self.order = Some(order.clone());
        Ok(())
    }
}

// SAFETY: it has `repr(C)`, and `sqlite3_vtab_cursor` as its first field.
unsafe impl VTabCursor for Cursor<'_> {
    fn filter(&mut self, plan: c_int, _: Option<&CStr>, values: &Filters<'_>) -> Result<()> {
        let plan = self.table.plans.borrow().get(plan as usize).cloned();
        let plan = plan.ok_or_else(|| failure("SQLite uses a plan that it was not given"))?;
        self.plan = plan.clone();
        self.rows = Rc::default();
        self.order = None;
        self.left = 0..0;
        self.pages = None;
        let Some(wanted) = plan.conditions(self.table.table, values)? else { return Ok(()) };
        let mut state = plan.state.borrow_mut();
        if state.common.is_some() || !plan.order.is_empty() || self.table.table.newest_by.is_some() {
            return self.search(&mut state, &wanted);
        }
        self.pages = Some(self.table.scan(&plan, &wanted));
        state.common = Some(wanted);
        self.fill()
    }

    fn next(&mut self) -> Result<()> {
        self.left.start += 1;
        if let Some(order) = self.order.as_ref().filter(|_| self.left.start.is_multiple_of(PREFETCHED_ROWS)) {
            let left = order.get(self.left.clone()).unwrap_or_default();
            self.rows.prefetch(&left[..left.len().min(PREFETCHED_ROWS)]);
        }
        self.fill()
    }

    fn eof(&self) -> bool {
        self.left.is_empty()
    }

    fn column(&self, context: &mut Context, column: c_int) -> Result<()> {
        let place = self.plan.places.get(column as usize).copied().flatten().filter(|_| !self.eof());
        let place = place.ok_or_else(|| failure("SQLite read a value that it did not request"))?;
        context.set_result(self.rows.value(self.row(), place))
    }

    fn rowid(&self) -> Result<i64> {
        let id = (!self.eof()).then(|| self.rows.cell(self.row(), 0));
        id.ok_or_else(|| failure("SQLite reads beyond the last row"))
    }
}
