//! `covey report whatif`.

use std::path::PathBuf;

use api::{JobDocument, MoreOf, WhatIfCall, calls};
use model::error::ErrorCode;
use placement::whatif::MAX_NEW_NODES;
use serde_json::json;

use crate::{
    args::{
        observe::whatif::{Change, FileOptions, WhatIf},
        values::names::parse_job,
    },
    failure::Failure,
    input::{configuration, files::snapshot_file},
    jobfile::DocumentOverride,
    output,
    runtime::{self, Need},
    session::Session,
};

pub(crate) async fn whatif(args: WhatIf, session: &Session) -> Result<(), Failure> {
    check_options(&args)?;
    let WhatIf { change, targets, snapshot, like, capacity, label, files } = args;
    let Some(change) = change else {
        let path = snapshot
            .ok_or_else(|| Failure::Arguments("name a change: crash, drain, add, run or more".into()))?;
        let answer = runtime::get(Need::Placer)?.whatif_on_snapshot(snapshot_file::read(&path)?, None)?;
        return session.out.print(&json!(answer), output::whatif);
    };
    let change = match change {
        Change::Crash => WhatIfCall::Crash { nodes: targets },
        Change::Drain => WhatIfCall::Drain { nodes: targets },
        Change::Add => {
            let capacity = capacity.map(|capacity| capacity.0).unwrap_or_default();
            let labels = label.into_iter().map(|label| (label.0, label.1)).collect();
            WhatIfCall::Add { count: node_count(&targets)?, like, capacity, labels }
        }
        Change::Run => {
            let FileOptions { set, allow_read, owner } = files;
            WhatIfCall::Run { documents: documents(&targets, &allow_read, &set, session).await?, owner }
        }
        Change::More => {
            let [source] = targets.as_slice() else {
                return Err(Failure::Arguments("`more` takes one job or file".into()));
            };
            let of = more(source.clone(), files, session).await?;
            let answer = match snapshot {
                Some(path) => {
                    json!(runtime::get(Need::Placer)?.more_on_snapshot(snapshot_file::read(&path)?, &of)?)
                }
                None => session.ask(calls::PredictMore { of }).await?,
            };
            return session.out.print(&answer, output::more);
        }
    };
    let answer = match snapshot {
        Some(path) => {
            json!(runtime::get(Need::Placer)?.whatif_on_snapshot(snapshot_file::read(&path)?, Some(change))?)
        }
        None => session.ask(calls::Predict { change }).await?,
    };
    session.out.print(&answer, output::whatif)
}

/// Rejects the options that the change would ignore, and a change that lacks its target.
fn check_options(args: &WhatIf) -> Result<(), Failure> {
    let FileOptions { set, allow_read, owner } = &args.files;
    let describes_nodes = args.like.is_some() || args.capacity.is_some() || !args.label.is_empty();
    let describes_jobs = !set.is_empty() || !allow_read.is_empty() || owner.is_some();
    let message = if describes_nodes && args.change != Some(Change::Add) {
        "--like, --capacity and --label need `add`"
    } else if describes_jobs && !matches!(args.change, Some(Change::Run | Change::More)) {
        "--set, --allow-read and --owner need `run` or `more`"
    } else if args.targets.is_empty() && !matches!(args.change, None | Some(Change::Add)) {
        match args.change {
            Some(Change::Run) => "name the files to run",
            Some(Change::More) => "name the job or the file to add tasks of",
            _ => "name the nodes that the change applies to",
        }
    } else {
        return Ok(());
    };
    Err(Failure::Arguments(message.into()))
}

fn node_count(targets: &[String]) -> Result<u32, Failure> {
    let count = match targets {
        [] => Some(1),
        [count] => count.parse::<u32>().ok().filter(|count| (1..=MAX_NEW_NODES).contains(count)),
        _ => None,
    };
    count
        .ok_or_else(|| Failure::Arguments(format!("`add` takes a number of nodes from 1 to {MAX_NEW_NODES}")))
}

async fn more(
    source: String,
    FileOptions { set, allow_read, owner }: FileOptions,
    session: &Session,
) -> Result<MoreOf, Failure> {
    let (message, hint) = match parse_job(&source) {
        Ok(job) if set.is_empty() && owner.is_none() => return Ok(MoreOf::Existing { job }),
        Ok(_) => ("--set and --owner need a file, and this is the name of a job", "write a file as ./NAME"),
        Err(_) => match <[JobDocument; 1]>::try_from(documents(&[source], &allow_read, &set, session).await?)
        {
            Ok([document]) => return Ok(MoreOf::New { document, owner }),
            Err(_) => ("the file must describe exactly one job", "`covey job render FILE` prints its jobs"),
        },
    };
    Err(Failure::new(ErrorCode::Invalid, message, Some(hint)))
}

async fn documents(
    files: &[String],
    allowed: &[PathBuf],
    sets: &[DocumentOverride],
    session: &Session,
) -> Result<Vec<JobDocument>, Failure> {
    let jobs = configuration::read(files, allowed, sets, session).await?;
    Ok(jobs.into_iter().map(|job| job.file.document.into()).collect())
}
