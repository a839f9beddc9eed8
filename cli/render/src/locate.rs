//! Maps an error in a job document back to its location in the source.

use model::job::{DocumentError, PathSegment};
use starlark::{
    codemap::{FileSpan, Span},
    syntax::{
        AstModule, Dialect,
        ast::{ArgumentP, AstExpr, AstLiteral, ExprP},
    },
};

use crate::message::Place;

/// A keyword argument, dict entry or list item, with the path of keys that leads to it.
struct Entry {
    trail: Vec<PathSegment>,
    key: Span,
    value: Span,
}

/// Returns the location of the error and the calls that led there. `calls` is the call stack, starting at
/// `job()`.
///
/// This looks for an entry whose trail ends like the error's path, first within each call from the innermost
/// outwards, and then in the whole file. It falls back to the call itself. A computed value may originate
/// elsewhere, in which case the nearest key is reported.
pub(crate) fn locate(calls: &[FileSpan], error: &DocumentError) -> (Option<Place>, Vec<Place>) {
    let Some(job) = calls.first() else { return (None, Vec::new()) };
    let places = || calls.iter().map(place);
    for (number, call) in calls.iter().enumerate() {
        if let Some(found) = find(call, Some(call.span), error) {
            return (Some(found), places().skip(number + 1).collect());
        }
    }
    let found = find(job, None, error).unwrap_or_else(|| place(job));
    (Some(found), places().skip(1).collect())
}

fn find(call: &FileSpan, within: Option<Span>, error: &DocumentError) -> Option<Place> {
    // This text has already been parsed successfully once.
    let module = AstModule::parse(call.filename(), call.file.source().to_owned(), &Dialect::Extended).ok()?;
    let mut entries = Vec::new();
    module.statement().visit_expr(|expr| collect(expr, &[], &mut entries));
    entries.retain(|entry| within.is_none_or(|call| call.intersects(entry.key)));
    let common = |entry: &Entry| {
        entry.trail.iter().rev().zip(error.path.iter().rev()).take_while(|(a, b)| a == b).count()
    };
    let longest = entries.iter().map(common).max().filter(|len| *len > 0)?;
    let entry = entries.iter().find(|entry| common(entry) == longest)?;
    let span = if error.about_key { entry.key } else { entry.value };
    Some(place(&module.file_span(span)))
}

/// Adds all entries in an expression.
fn collect(expr: &AstExpr, trail: &[PathSegment], entries: &mut Vec<Entry>) {
    match &expr.node {
        ExprP::Call(function, arguments) => {
            for argument in &arguments.args {
                match &argument.node {
                    ArgumentP::Named(name, value) => {
                        add(PathSegment::Key(name.node.clone()), name.span, value, trail, entries);
                    }
                    other => collect(other.expr(), trail, entries),
                }
            }
            collect(function, trail, entries);
        }
        ExprP::Dict(pairs) => {
            for (key, value) in pairs {
                match &key.node {
                    ExprP::Literal(AstLiteral::String(name)) => {
                        add(PathSegment::Key(name.node.clone()), key.span, value, trail, entries);
                    }
                    _ => collect(value, trail, entries),
                }
            }
        }
        ExprP::List(items) => {
            for (index, item) in items.iter().enumerate() {
                add(PathSegment::Index(index), item.span, item, trail, entries);
            }
        }
        other => other.visit_expr(|expr| collect(expr, trail, entries)),
    }
}

/// Adds an entry, and those in its value.
fn add(step: PathSegment, key: Span, value: &AstExpr, trail: &[PathSegment], entries: &mut Vec<Entry>) {
    let trail = [trail, &[step]].concat();
    entries.push(Entry { trail: trail.clone(), key, value: value.span });
    collect(value, &trail, entries);
}

pub(crate) fn place(span: &FileSpan) -> Place {
    Place {
        file: span.filename().to_owned(),
        start: span.span.begin().get() as usize,
        end: span.span.end().get() as usize,
    }
}
