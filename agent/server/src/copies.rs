//! Requests that make, renew and remove copies of stacks (docs/copies.md).

mod plan;
pub(crate) mod removal;

use std::{sync::Arc, time::Duration};

use agent_control::{
    backups::{
        Backups, WORKING_INTERVAL,
        filling::{self, Supply},
    },
    doctor::Examiner,
};
use agent_images::Images;
use api::{
    calls,
    documents::copies::{CopiedData, CopyRemoved, CopyRenewed, StackCopied},
};
use host::clock;
use ledger::{
    Command, Ledger,
    stacks::{COPY_LEASE_MS, CopyState, CopyStep, NewCopy, StackKey, name_in_copy},
};
use model::{
    error::Refusal,
    ids::Principal,
    job::network::{Destination, MAX_DESTINATIONS},
    volume::VolumeKey,
};
use tokio::time::{sleep, timeout};

use self::plan::Plan;
use crate::{
    jobs::sources::{
        release::{self, full_name},
        seal,
    },
    request::{
        change::{self, ChangeHandler},
        connection::{Decided, Out, Stopped},
        context::{Common, Context},
        encoded::Encoded,
        handler::{Client, DirectHandler, Responded},
    },
    storage::{backups::with_progress, on_behalf, submit},
};

const RENEWAL_INTERVAL: Duration = Duration::from_millis(COPY_LEASE_MS / 4);
/// How long a call waits until a copy is gone. Its tasks must stop first.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(60);

/// What is needed to make a copy.
pub(crate) struct Copies {
    pub(crate) common: Common,
    pub(crate) backups: Arc<Backups>,
    pub(crate) examiner: Arc<Examiner>,
    pub(crate) images: Images,
}

/// Checks that a principal may read the original's volumes and secrets, and that the names of the copy are free.
fn check(ledger: &Ledger, by: &Principal, stack: &StackKey, original: &StackKey) -> Result<(), Refusal> {
    if !ledger.acts_for(by, &original.owner) {
        let who = by.name();
        let hint = format!("an admin can grant it: covey user grant {who} jobs:{}", original.owner);
        return Err(Refusal::denied(
            format!("`{who}` may not read the volumes and secrets of {original}"),
            &hint,
        ));
    }
    if stack.owner != original.owner {
        let message = format!("a copy of {original} must have the same owner");
        return Err(Refusal::invalid(message).with_hint(&format!("add --owner {}", original.owner)));
    }
    for (job, _) in ledger.members(original) {
        ledger.authorize_entry(by, job)?;
    }
    ledger.check_new_copy(stack, original).map(drop)
}

fn parse_destinations(texts: &[String]) -> Result<Vec<Destination>, Refusal> {
    if texts.len() > MAX_DESTINATIONS {
        return Err(Refusal::invalid(format!(
            "a copy may be allowed at most {MAX_DESTINATIONS} destinations"
        )));
    }
    let parsed = texts.iter().map(|text| text.parse::<Destination>());
    parsed.collect::<Result<_, _>>().map_err(|why| Refusal::invalid(format!("--allow {why}")))
}

impl DirectHandler for calls::CopyStack {
    type State = Copies;

    async fn respond(self, cx: &Context<'_>, copies: &Copies, client: Client<'_>) -> Responded<Self> {
        let by = &cx.stamp.principal;
        let stack = cx.key(&self.stack);
        let original = cx.key(&self.from);
        cx.cell.catch_up().await;
        // The steps are authorized again when they are proposed, but no data may be touched before.
        let allow = parse_destinations(&self.allow)?;
        let new = NewCopy { original: original.name.clone(), allow, variables: None, steps_until_ms: None };
        for step in [CopyStep::Begin(new), CopyStep::Renew { keep: !self.is_temporary }] {
            cx.ledger().authorize_rehearsal(by, &stack, &step)?;
        }
        check(&cx.ledger(), by, &stack, &original)?;
        if self.at_current_release {
            release::check_can_copy(&cx.ledger(), &original)?;
        }
        let plan = with_progress(client.out, Plan::new(cx, copies, &original, &self)).await?;

        let begin = calls::BeginCopy {
            stack: full_name(&stack),
            from: full_name(&original),
            allow: self.allow.clone(),
            steps_until_ms: self.at_current_release.then(|| plan.oldest_data_ms()),
        };
        submit(&copies.common, by, begin).await?;
        let mut unfinished =
            Unfinished { common: copies.common.clone(), by: by.clone(), stack: Some(stack.clone()) };
        let made = tokio::select! {
            made = Box::pin(make(cx, copies, &self, plan, client.out)) => made,
            lost = keep_renewing(&copies.common, by, &stack) => Err(lost.into()),
        };
        if let Err(Stopped::Refused(_)) = &made {
            // If this fails, the lease runs out.
            let _ = submit(&copies.common, by, calls::RemoveCopy { stack: full_name(&stack) }).await;
            unfinished.stack = None;
            wait_until_gone(cx, &stack, client.out).await?;
        }
        let copied = made?;
        let renewal = calls::RenewCopy { stack: full_name(&stack), keep: !self.is_temporary };
        submit(&copies.common, by, renewal).await?;
        unfinished.stack = None;
        Ok(copied)
    }
}

/// Fills the volumes of a recorded copy, and makes its first release if the call asks for that.
async fn make(
    cx: &Context<'_>,
    copies: &Copies,
    call: &calls::CopyStack,
    plan: Plan,
    out: &mut Out,
) -> Result<StackCopied, Stopped> {
    let by = &cx.stamp.principal;
    let stack = cx.key(&call.stack);
    let original = cx.key(&call.from);
    let mut data = Vec::new();
    for (offer, node) in plan.fills {
        let job = stack.sibling(&name_in_copy(&offer.source.job.name, &original.name, &stack.name));
        let target = VolumeKey { job, index: offer.source.index };
        let what = format!("copying the data of {}", offer.source);
        out.progress(&what, 0, 0).await?;
        let is_live = matches!(offer.supply, Supply::Live(_));
        let age_ms = if is_live { 0 } else { clock::now().wall_ms.saturating_sub(offer.time_ms) };
        let work = Box::pin(filling::fill(&copies.backups, by, &offer, &target, node));
        let filled = out.during(&what, WORKING_INTERVAL, work).await?;
        filled.map_err(|why| plan::cannot_copy(&offer.source, why))?;
        data.push(CopiedData {
            job: offer.source.job.name,
            index: offer.source.index,
            names: offer.names,
            bytes: offer.bytes,
            is_live,
            age_ms,
        });
    }
    let mut submitted = None;
    if call.at_current_release {
        cx.cell.catch_up().await;
        let own = on_behalf(&copies.common, by, call.clone().into())?;
        let work = release::copy(own, &copies.images, original, stack.clone());
        submitted = Some(with_progress(out, work).await?.decode()?);
    }
    Ok(StackCopied { owner: stack.owner, stack: stack.name, data, left_out: plan.left_out, submitted })
}

/// Renews the lease of a copy until that fails.
async fn keep_renewing(common: &Common, by: &Principal, stack: &StackKey) -> Refusal {
    loop {
        sleep(RENEWAL_INTERVAL).await;
        if let Err(why) = submit(common, by, calls::RenewCopy { stack: full_name(stack), keep: false }).await
        {
            return why;
        }
    }
}

/// Removes a copy when its request is cancelled, so that its name is free before the lease runs out.
struct Unfinished {
    common: Common,
    by: Principal,
    /// `None` once there is nothing to remove.
    stack: Option<StackKey>,
}

impl Drop for Unfinished {
    fn drop(&mut self) {
        let Some(stack) = self.stack.take() else { return };
        let common = self.common.clone();
        let by = self.by.clone();
        tokio::spawn(async move {
            // If this fails, the lease runs out.
            let _ = submit(&common, &by, calls::RemoveCopy { stack: full_name(&stack) }).await;
        });
    }
}

/// Returns whether the copy has gone in time.
async fn wait_until_gone(cx: &Context<'_>, stack: &StackKey, out: &mut Out) -> Result<bool, Stopped> {
    cx.cell.catch_up().await;
    let is_gone = || cx.ledger().stack_copy(stack).is_none();
    let waiting = timeout(REMOVAL_TIMEOUT, cx.cell.wait_until(is_gone));
    let waited = out.during("removing the copy", WORKING_INTERVAL, waiting).await?;
    Ok(waited.is_ok() && is_gone())
}

impl ChangeHandler for calls::BeginCopy {
    type State = ();

    async fn decide(&self, cx: &Context<'_>) -> Decided<Self::Response> {
        let stack = cx.key(&self.stack);
        let original = cx.key(&self.from);
        if cx.ledger().previous_answer(&cx.stamp).is_none() {
            check(&cx.ledger(), &cx.stamp.principal, &stack, &original)?;
        }
        let new = NewCopy {
            allow: parse_destinations(&self.allow)?,
            variables: seal::variables_for_copy(cx, &original, &stack)?,
            steps_until_ms: self.steps_until_ms,
            original: original.name,
        };
        cx.propose(Command::Copy { stack, step: CopyStep::Begin(new) }).await?;
        Ok(CopyRenewed { lease_ms: Some(COPY_LEASE_MS) })
    }
}

impl ChangeHandler for calls::RenewCopy {
    type State = ();

    async fn decide(&self, cx: &Context<'_>) -> Decided<Self::Response> {
        let stack = cx.key(&self.stack);
        cx.propose(Command::Copy { stack: stack.clone(), step: CopyStep::Renew { keep: self.keep } }).await?;
        let is_permanent = cx.ledger().stack_copy(&stack).is_some_and(|it| it.state == CopyState::Permanent);
        Ok(CopyRenewed { lease_ms: (!is_permanent).then_some(COPY_LEASE_MS) })
    }
}

impl ChangeHandler for calls::RemoveCopy {
    type State = ();

    async fn decide(&self, cx: &Context<'_>) -> Decided<Self::Response> {
        cx.propose(Command::Copy { stack: cx.key(&self.stack), step: CopyStep::End }).await?;
        Ok(CopyRemoved { is_gone: false })
    }

    async fn receive(
        self,
        cx: Context<'_>,
        _: &(),
        out: &mut Out,
    ) -> Result<Encoded<Self::Response>, Stopped> {
        let stack = cx.key(&self.stack);
        let response = change::submit(cx.clone(), self).await?;
        let is_gone = wait_until_gone(&cx, &stack, out).await?;
        Ok(response.map(|_| CopyRemoved { is_gone })?)
    }
}
