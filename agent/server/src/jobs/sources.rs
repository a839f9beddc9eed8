//! The Compose files and variables of stacks, and the releases that the cell makes from them. Events and the audit log never
//! contain a variable's value.

mod history;
pub(crate) mod release;
pub(crate) mod retry;
pub(crate) mod seal;
pub(crate) mod words;

use std::collections::BTreeSet;

use agent_images::Images;
use agent_member::secrets;
use api::{
    Secret, calls,
    documents::{
        change::SubmittedAll,
        sources::{
            ListedVariable, StackPlan, StackSource, StackVariable, StackVariables, VariableOrigin, Variables,
        },
    },
};
use jobtext::source::{Recorded, Rejected};
use ledger::{
    Ledger,
    stacks::{Release, Source, Stack, StackKey, variables_secret},
};
use model::{
    error::{ErrorCode, Refusal},
    ids::Principal,
};
use tokio::sync::Mutex;

use self::history::History;
use crate::request::{
    change::{self, ChangeHandler},
    connection::{Decided, Out, Stopped},
    context::Context,
    encoded::Encoded,
    gather,
    handler::{Client, DirectHandler, Responded},
    read::{Query, ReadHandler},
};

/// Serializes the changes that only store variables. Unlike a release, they have no compare-and-set.
static STORING: Mutex<()> = Mutex::const_new(());

/// Checks that a principal may change a stack, which is also the condition for reading its source and its variables.
pub(crate) fn check_access(ledger: &Ledger, principal: &Principal, stack: &StackKey) -> Result<(), Refusal> {
    if !ledger.acts_for(principal, &stack.owner) {
        let who = principal.name();
        let hint = format!("an admin can grant it: covey user grant {who} jobs:{}", stack.owner);
        return Err(Refusal::denied(format!("`{who}` may not change the jobs of `{}`", stack.owner), &hint));
    }
    if ledger.is_stack_within_limit(principal, &stack.name) {
        return Ok(());
    }
    Err(ledger.outside_limit(principal, format!("the stack {stack}")))
}

/// Like [`check_access`], for a change. The cell must also record releases.
fn check_change(cx: &Context<'_>, stack: &StackKey) -> Result<(), Refusal> {
    let ledger = cx.ledger();
    check_access(&ledger, &cx.stamp.principal, stack)?;
    if ledger.has_releases() {
        return Ok(());
    }
    let message = "the cell records no releases and variables until its upgrade is finished";
    Err(Refusal::new(ErrorCode::Unsupported, message, Some("an admin can run `covey cell upgrade --finish`")))
}

fn decode(source: &Source) -> Result<Recorded, Refusal> {
    // The parser's message could quote the source.
    serde_json::from_str(&source.json).map_err(|_| {
        Refusal::invalid("the stored source cannot be read").with_hint("`covey up` stores it again")
    })
}

/// Returns the names of the volumes that the stack's last Compose files call `external`. A copy owns all its volumes.
pub(crate) async fn external_volumes(cx: &Context<'_>, key: &StackKey) -> Result<BTreeSet<String>, Refusal> {
    let ledger = cx.ledger();
    let stack = ledger.stacks.get(key).filter(|stack| stack.copy.is_none());
    let last = stack.and_then(|stack| {
        let release = stack.current().or(stack.releases.last())?;
        Some((release.number, stack.source(release)?))
    });
    let Some((number, source)) = last else { return Ok(BTreeSet::new()) };
    let recorded = decode(source)?;
    let call = calls::ListVariables { stack: release::full_name(key), release: Some(number), show_env: true };
    let variables = gather::read(cx, call).await?.decode()?.into_values();
    let names = web::parse_in_thread(move || recorded.external_volumes(&variables)).await?;
    names.map_err(|errors| {
        let why = Rejected::from(errors).refusal;
        let message = format!("cannot tell which volumes of {key} are external: {}", why.message);
        Refusal::conflict(message, "keep the volumes, and then delete them with `covey volume rm`")
    })
}

fn number_of_latest(stack: &Stack) -> u64 {
    stack.latest().map_or(0, |latest| latest.number)
}

fn release_or_current<'a>(
    key: &StackKey,
    stack: &'a Stack,
    number: Option<u64>,
) -> Result<Option<&'a Release>, Refusal> {
    match number {
        Some(number) => stack.release(number).map(Some).ok_or_else(|| release::unknown(key, number)),
        None => Ok(stack.current()),
    }
}

impl ReadHandler for calls::ShowSource {
    type State = ();

    fn query(self, cx: &Context<'_>) -> Query<Self::Response> {
        let key = cx.key(&self.stack);
        let principal = cx.stamp.principal.clone();
        let asked_node = cx.stamp.node.map(|node| cx.cell.name(node));
        Query::from_ledger(move |seen, _| {
            let ledger = &seen.ledger;
            check_access(ledger, &principal, &key)?;
            let stack = ledger.stacks.get(&key).cloned().unwrap_or_default();
            let shown = release_or_current(&key, &stack, self.release)?;
            // `covey up` must be able to replace a source that cannot be read.
            let recorded = shown.and_then(|release| decode(stack.source(release)?).ok()).unwrap_or_default();
            Ok(StackSource {
                read: number_of_latest(&stack),
                edits: shown.map(|release| ledger.edits_since(&key, &stack, release)).unwrap_or_default(),
                folder: stack.folder().cloned(),
                asked_node,
                files: recorded.source_files(),
                ignored: stack.ignored().iter().cloned().collect(),
                edited_by: recorded.edited_by,
                recreated: recorded.recreated,
                user: principal.name().to_owned(),
                other_owners: other_owners(ledger, &principal, &key),
                has_releases: ledger.has_releases(),
            })
        })
    }
}

/// Returns the owners whose stack the principal may have meant, if `key` itself has no jobs.
fn other_owners(ledger: &Ledger, principal: &Principal, key: &StackKey) -> Vec<String> {
    if ledger.members(key).next().is_some() {
        return Vec::new();
    }
    let namesakes =
        ledger.jobs.iter().filter(|(_, record)| record.released_with() == Some(key.name.as_str()));
    let mut owners: Vec<String> = namesakes.map(|(job, _)| job.owner.clone()).collect();
    owners.dedup();
    owners.retain(|owner| ledger.may_change(principal, owner));
    owners
}

impl ReadHandler for calls::ListVariables {
    type State = ();

    fn query(self, cx: &Context<'_>) -> Query<Self::Response> {
        let key = cx.key(&self.stack);
        let principal = cx.stamp.principal.clone();
        let identity = cx.identity.clone();
        let query = Query::from_ledger(move |seen, _| {
            check_access(&seen.ledger, &principal, &key)?;
            let history = History::open(&identity, &seen.ledger, &key)?;
            let stack = seen.ledger.stacks.get(&key).cloned().unwrap_or_default();
            let release = release_or_current(&key, &stack, self.release)?;
            let set = history.set_of(release);
            let listed = |(name, StackVariable { value, origin, by }): (String, StackVariable)| {
                ListedVariable { name, value: self.show_env.then_some(value), origin, by }
            };
            let mut variables = history.in_effect(set);
            // Each release of a preview thereby gets the variables for previews as they are now.
            if let Some(shared) = seen.ledger.variables_for_preview(&key) {
                let shared = History::open(&identity, &seen.ledger, &shared)?;
                variables.retain(|_, variable| variable.origin != VariableOrigin::Set);
                variables.extend(shared.in_effect(shared.set_of(None)));
            }
            let items = variables.into_iter().map(listed).collect();
            Ok(StackVariables { items, replaced: history.replaced_in(set) })
        });
        // This also gives the placer more time before other nodes respond, which may lack the key.
        query.in_own_thread()
    }
}

impl ChangeHandler for calls::ChangeStack {
    type State = Images;

    /// Only stores the variables. A release reaches the placer as a `RunAll`.
    async fn decide(&self, cx: &Context<'_>) -> Decided<Self::Response> {
        let key = cx.key(&self.stack);
        check_change(cx, &key)?;
        let _storing = STORING.lock().await;
        let ledger = cx.ledger();
        let mut history = History::open(cx.identity, &ledger, &key)?;
        let current = ledger.stacks.get(&key).and_then(|stack| stack.current());
        let variables = changed_variables(self, history.in_effect(history.set_of(current)), cx)?;
        history.replace(self.set.keys().chain(&self.remove), &variables);
        let command =
            secrets::change(cx.cell, cx.identity, variables_secret(&key), &history.encode()?, true)?;
        cx.propose(command).await?;
        let why = match current {
            Some(_) => format!("the cell has no Compose file of {key}"),
            None => format!("there is no stack {key}"),
        };
        let mut notes = vec![match ledger.following(&key) {
            Some(_) => format!("the change is stored for the next commit that {key} releases"),
            None => {
                format!("{why}, so the change is only stored, for the next `covey up` of its Compose file")
            }
        }];
        notes.extend(retry::failed_commits(cx, &key).await?);
        Ok(SubmittedAll { notes, ..SubmittedAll::default() })
    }

    async fn receive(
        self,
        cx: Context<'_>,
        images: &Images,
        _: &mut Out,
    ) -> Result<Encoded<Self::Response>, Stopped> {
        let key = cx.key(&self.stack);
        if makes_release(&cx, &key, &self).await? {
            return Ok(Box::pin(release::edit::change(cx, images, key, self)).await?);
        }
        Ok(change::submit(cx, self).await?)
    }
}

impl DirectHandler for calls::PlanStack {
    type State = Images;

    async fn respond(self, cx: &Context<'_>, images: &Images, _: Client<'_>) -> Responded<Self> {
        let calls::PlanStack { stack, set, remove, files, read } = self;
        let key = cx.key(&stack);
        let call = calls::ChangeStack { stack, set, remove, files, read, message: None };
        if makes_release(cx, &key, &call).await? {
            return Ok(Box::pin(release::edit::plan(cx.clone(), images, key, call)).await?);
        }
        let note = format!("{key} has no Compose file, so the variables are only stored");
        let read = cx.ledger().stacks.get(&key).map_or(0, |stack| number_of_latest(stack));
        Ok(StackPlan { notes: vec![note.into()], read, ..StackPlan::default() })
    }
}

/// Checks a change, and returns whether it makes a release. Otherwise it only stores variables.
async fn makes_release(cx: &Context<'_>, key: &StackKey, call: &calls::ChangeStack) -> Result<bool, Refusal> {
    cx.cell.catch_up().await;
    check_change(cx, key)?;
    let ledger = cx.ledger();
    if ledger.preview(key).is_some() && !(call.set.is_empty() && call.remove.is_empty()) {
        let message = format!("{key} is a preview, and has no variables of its own");
        return Err(Refusal::conflict(message, &ledger.set_variable_hint(key)));
    }
    let latest = ledger.stacks.get(key).map_or(0, |stack| number_of_latest(stack));
    // A repeated request has made that release itself, and gets its earlier response from the ledger.
    if call.read.is_some_and(|read| read != latest) && ledger.previous_answer(&cx.stamp).is_none() {
        if call.read == Some(0) {
            let message = format!("the stack {key} exists already");
            return Err(Refusal::conflict(message, "edit that stack, or choose another name"));
        }
        let message = format!("{key} has changed in the meantime: its latest release is {latest}");
        return Err(Refusal::conflict(message, "compare your change with that release"));
    }
    let is_possible = release::is_possible(&ledger, key);
    if call.files.is_empty() {
        return Ok(is_possible);
    }
    ledger.check_not_preview(key)?;
    let is_new = latest == 0 && ledger.members(key).next().is_none() && ledger.following(key).is_none();
    if is_possible || is_new {
        return Ok(true);
    }
    let message = format!("{key} exists, but has no stored Compose file");
    Err(Refusal::conflict(message, "deploy it with `covey up`, or choose another name"))
}

/// Applies the call's `set` and `remove` to the variables.
fn changed_variables(
    call: &calls::ChangeStack,
    mut variables: Variables,
    cx: &Context<'_>,
) -> Result<Variables, Refusal> {
    for name in &call.remove {
        match variables.remove(name).map(|removed| removed.origin) {
            None => {
                let message = format!("{} has no variable {name}", call.stack);
                return Err(Refusal::not_found(message, "`covey env ls` lists them"));
            }
            Some(VariableOrigin::EnvFileLine) => {
                let hint = "delete the line there, and run `covey up`";
                return Err(Refusal::conflict(format!("{name} is a line of an `env_file`"), hint));
            }
            Some(_) => {}
        }
    }
    for (name, Secret(value)) in &call.set {
        let is_valid =
            !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || "_.-".contains(c));
        if !is_valid || ["PWD", "COMPOSE_PROJECT_NAME"].contains(&name.as_str()) {
            let hint = "use letters, digits and _ . -; PWD and COMPOSE_PROJECT_NAME cannot be set";
            return Err(Refusal::invalid("the name of a variable is not valid").with_hint(hint));
        }
        let by = Some(cx.stamp.principal.name().to_owned());
        variables.insert(
            name.clone(),
            StackVariable { by, ..StackVariable::new(value.clone(), VariableOrigin::Set) },
        );
    }
    Ok(variables)
}

impl ChangeHandler for calls::RollBackStack {
    type State = Images;

    async fn decide(&self, _: &Context<'_>) -> Decided<Self::Response> {
        Err(Refusal::invalid("a rollback must reach the placer as a submission of jobs").into())
    }

    async fn receive(
        self,
        cx: Context<'_>,
        images: &Images,
        _: &mut Out,
    ) -> Result<Encoded<Self::Response>, Stopped> {
        let key = cx.key(&self.stack);
        cx.cell.catch_up().await;
        check_change(&cx, &key)?;
        Ok(Box::pin(release::roll_back(cx, images, key, self.release)).await?)
    }
}
