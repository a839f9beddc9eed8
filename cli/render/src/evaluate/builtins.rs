//! The built-in functions `job`, `merge` and `arg`, plus `render` and `expect` for tests.

use anyhow::{Context as _, anyhow, ensure};
use model::job::document::merge;
use serde_json::{Map, Value as Json};
use starlark::{
    environment::GlobalsBuilder,
    eval::Evaluator,
    starlark_module,
    values::{Value, list::UnpackList, none::NoneType, tuple::UnpackTuple},
};

use crate::{
    arguments::text_of,
    evaluate::{Run, evaluate},
};

pub(crate) fn run<'r>(evaluator: &Evaluator<'_, 'r, '_>) -> anyhow::Result<&'r Run<'r>> {
    evaluator.extra.and_then(|extra| extra.downcast_ref::<Run>()).context("this function needs covey")
}

fn json(value: Value<'_>) -> anyhow::Result<Json> {
    value.to_json_value().map_err(|_| anyhow!("a {} cannot be in a job's document", value.get_type()))
}

fn merged<'v>(parts: UnpackTuple<Value<'v>>, fields: Value<'v>) -> anyhow::Result<Map<String, Json>> {
    let mut all = Json::Null;
    for part in parts.items.into_iter().chain([fields]) {
        let over = json(part)?;
        ensure!(over.is_object(), "must be a dict, not a {}", part.get_type());
        merge(&mut all, over);
    }
    Ok(all.as_object_mut().map(std::mem::take).unwrap_or_default())
}

#[starlark_module]
pub(crate) fn functions(builder: &mut GlobalsBuilder) {
    /// Adds a job, and returns its document.
    fn job<'v>(
        #[starlark(args)] parts: UnpackTuple<Value<'v>>,
        #[starlark(kwargs)] fields: Value<'v>,
        eval: &mut Evaluator<'v, '_, '_>,
    ) -> anyhow::Result<Value<'v>> {
        let run = run(eval)?;
        ensure!(run.is_first.get(), "a file that is loaded cannot add jobs: put job() into a function");
        let document = merged(parts, fields)?;
        let calls: Vec<_> = (0..).map_while(|n| eval.call_stack_nth_location(n)).collect();
        let value = eval.heap().alloc(&document);
        run.add_job(document, &calls)?;
        Ok(value)
    }

    /// Deep-merges dicts into a new one. Later values win, and `None` removes a key.
    fn merge<'v>(
        #[starlark(args)] parts: UnpackTuple<Value<'v>>,
        #[starlark(kwargs)] fields: Value<'v>,
        eval: &mut Evaluator<'v, '_, '_>,
    ) -> anyhow::Result<Value<'v>> {
        Ok(eval.heap().alloc(merged(parts, fields)?))
    }

    /// The value of `--set name=VALUE`.
    fn arg<'v>(
        name: &str,
        default: Option<Value<'v>>,
        among: Option<UnpackList<Value<'v>>>,
        eval: &mut Evaluator<'v, '_, '_>,
    ) -> anyhow::Result<Value<'v>> {
        let among = among.map(|among| among.items.into_iter().map(json).collect::<anyhow::Result<Vec<_>>>());
        let mut state = run(eval)?.state.borrow_mut();
        let value = state.arguments.get(name, default.map(json).transpose()?, among.transpose()?);
        Ok(eval.heap().alloc(value?))
    }

    /// Evaluates a file with the given arguments and returns its jobs by name. For tests.
    fn render<'v>(
        file: &str,
        cell: Option<Value<'v>>,
        #[starlark(kwargs)] fields: Value<'v>,
        eval: &mut Evaluator<'v, '_, '_>,
    ) -> anyhow::Result<Value<'v>> {
        let context = run(eval)?.context;
        let from = eval.call_stack_top_location().map(|span| span.filename().to_owned()).unwrap_or_default();
        let source = context.host.read(file, &from).map_err(|why| anyhow!("cannot read `{file}`: {why}"))?;
        let cell = cell.map(|cell| {
            serde_json::from_value(json(cell)?).map_err(|error| anyhow!("`cell` is not valid: {error}"))
        });
        let Json::Object(fields) = json(fields)? else { return Err(anyhow!("the arguments are not a dict")) };
        let arguments = fields.iter().map(|(name, value)| (name.clone(), text_of(value))).collect();
        let rendered = evaluate(context, source, arguments, cell.transpose()?, false);
        if let Some(problem) = rendered.problems.first() {
            return Err(anyhow!("{file}: {}", problem.message));
        }
        let named = |job: Map<String, Json>| Some((job.get("name")?.as_str()?.to_owned(), job.into()));
        let jobs: Map<String, Json> = rendered.jobs.into_iter().filter_map(named).collect();
        Ok(eval.heap().alloc(jobs))
    }

    /// Fails unless both are equal. For tests.
    fn expect<'v>(got: Value<'v>, wanted: Value<'v>) -> anyhow::Result<NoneType> {
        let is_equal = got.equals(wanted).map_err(starlark::Error::into_anyhow)?;
        ensure!(is_equal, "expected {}, got {}", wanted.to_repr(), got.to_repr());
        Ok(NoneType)
    }
}
