//! The positions of a document's parts in its text, for errors.

use std::ops::Range;

use model::job::PathSegment;

/// The position of a value, and of the values in it.
#[derive(Debug)]
pub(super) struct SpanTree {
    span: Range<usize>,
    is_table: bool,
    children: Vec<Child>,
}

/// A child's path segment, the position of its key (or of the item itself in a list), and its subtree.
type Child = (PathSegment, Range<usize>, SpanTree);

impl SpanTree {
    pub(super) fn leaf(span: Range<usize>) -> Self {
        SpanTree::array(span, Vec::new())
    }

    pub(super) fn array(span: Range<usize>, items: Vec<SpanTree>) -> Self {
        let child = |(index, item): (usize, SpanTree)| (PathSegment::Index(index), item.span.clone(), item);
        SpanTree { span, is_table: false, children: items.into_iter().enumerate().map(child).collect() }
    }

    pub(super) fn table(span: Range<usize>, children: Vec<Child>) -> Self {
        SpanTree { span, is_table: true, children }
    }

    /// The position of `path`: of its last key if `key` is set, otherwise of its value. If the path does not exist, the position of
    /// the nearest table around it.
    pub(super) fn locate(&self, path: &[PathSegment], key: bool) -> Range<usize> {
        let mut here = self;
        let mut name = self.span.start..self.span.start;
        for step in path {
            let Some((_, at, tree)) = here.children.iter().find(|(to, ..)| to == step) else { return name };
            here = tree;
            name = at.clone();
        }
        // The span of a table is its header or its whole content, so the key is the better position.
        if key || here.is_table { name } else { here.span.clone() }
    }
}
