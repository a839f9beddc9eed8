//! The automatic request of a task that is being replaced.

use model::{
    sizing::{Recommendation, Size},
    task::{Report, TaskSpec},
};

/// What a new copy of a task inherits from the copy that it replaces. It keeps that copy's own request, because the
/// largest request of its job might not fit into the room that the copy leaves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Predecessor {
    request: Size,
    recommended: Option<Recommendation>,
}

impl Predecessor {
    /// For a copy that may be replaced on its own node.
    pub fn staying(copy: &Report) -> Predecessor {
        Predecessor { request: Size::of(&copy.request), recommended: copy.sizing.recommended }
    }

    /// For a copy that looks for another node, which should have room for all that it wants.
    pub fn leaving(copy: &Report) -> Predecessor {
        Predecessor { request: copy.sizing.wanted(&copy.request), recommended: copy.sizing.recommended }
    }

    /// Sets the automatic requests of the new copy.
    pub(crate) fn pass_on(self, spec: &mut TaskSpec) {
        if spec.alloc.is_none() && !spec.sizing.automatic.is_empty() {
            spec.sizing.automatic.resize(&mut spec.request, self.request);
            spec.sizing.recommended = self.recommended.or(spec.sizing.recommended);
        }
    }
}
