//! The `calls!` macro, and the traits that it implements.

use std::any::Any;

use model::error::Refusal;
use schemars::JsonSchema;
use serde::{Serialize, de::DeserializeOwned};

use super::{
    Call,
    route::{Kind, Route},
};
use crate::{
    JobDocument, TooLong, WhatIfCall,
    access::{Action, Verb},
};

/// The types of a call.
pub trait Declaration: Rules + Clone + Into<Call> {
    /// The document that the call's handler returns.
    type Response: Serialize + Send + 'static;
    /// Which node handles the call.
    type Route: Route;
    /// The call's doc comment, as one line.
    const ABOUT: &'static str;

    /// Passes each field's name, doc comment and type to `visitor`.
    fn visit_fields(visitor: &mut impl FieldVisitor);

    /// Builds the call from the values of its fields.
    ///
    /// # Errors
    /// Returns the error for the first field that is missing or invalid.
    fn from_fields(source: &impl FieldSource) -> Result<Self, Refusal>;
}

/// Receives the declarations of a call's fields. The HTTP API derives the parameters of a route from them.
pub trait FieldVisitor {
    /// Receives a field of the type `T`.
    fn visit_field<T: DeserializeOwned + JsonSchema + 'static>(
        &mut self,
        name: &'static str,
        about: &'static str,
    );
}

/// Supplies the values of a call's fields, for example from an HTTP request.
pub trait FieldSource {
    /// Returns the value of a field.
    ///
    /// # Errors
    /// Fails if the value is missing or is not a `T`.
    fn field<T: DeserializeOwned + 'static>(&self, name: &str) -> Result<T, Refusal>;
}

/// The parts of a declaration that do not depend on the call's fields.
#[derive(Debug)]
pub struct Metadata {
    /// The name of the call's struct, for logs.
    pub name: &'static str,
    /// Which node handles the call.
    pub route: Kind,
    /// The right that the call needs, and when it is audited.
    pub verb: Verb,
    /// The verbs that [`Rules::describe`] may choose instead.
    pub other_verbs: &'static [Verb],
    /// Kinds of events that the call's handler records. `covey report events --kind` accepts them.
    pub events: &'static [&'static str],
}

/// What a node must know about a call before it runs the handler.
pub trait Rules: Any + Send + Sync {
    /// The parts of the declaration that do not depend on the call's fields.
    fn metadata(&self) -> &'static Metadata;

    /// Checks the length of each text and list.
    ///
    /// # Errors
    /// Returns the first field that is too long.
    fn check_bounds(&self) -> Result<(), TooLong>;

    /// Adds the job that the call names, and the arguments for the audit log. Rights are checked against that job's owner.
    fn describe(&self, action: Action) -> Action {
        action
    }

    /// The question that predicts the effect of this change, for `dry_run` in the HTTP API.
    fn dry_run(&self) -> Option<WhatIfCall> {
        None
    }

    /// Whether root on a worker may make the call, because it concerns only that node.
    fn on_worker(&self) -> bool {
        false
    }

    /// Whether a node still handles the call after it was removed from its cell.
    fn on_removed_node(&self) -> bool {
        self.metadata().route == Kind::Read
    }

    /// Whether the response can take so much memory that a user may have only a few such calls open.
    fn is_large(&self) -> bool {
        false
    }

    /// The images that the call can make a node fetch. The receiving node checks that the caller may use their registries.
    fn images(&self) -> NamedImages<'_> {
        NamedImages::None
    }

    /// Whether the change may create or reuse a ciphertext of the ledger. The placer then delays any step of a key rotation
    /// until the change is committed.
    fn uses_sealed_values(&self) -> bool {
        false
    }
}

/// The images that a call names.
#[derive(Debug)]
pub enum NamedImages<'a> {
    /// The call contacts no registry on the caller's behalf.
    None,
    /// An image that is fetched only if the cell does not have it.
    Used(&'a str),
    /// An image that is always fetched from its registry.
    Pulled(&'a str),
    /// All images that these jobs use.
    OfJobs(Vec<&'a JobDocument>),
}

/// Code that is generic over calls, such as the agent's dispatcher.
pub trait Visitor {
    /// The result of a visit.
    type Output;
}

/// A visitor that supports the call `C`.
pub trait Visit<C>: Visitor {
    /// Processes the call.
    fn visit(self, call: C) -> Self::Output;
}

/// An enum of calls. It accepts only visitors that support all of its calls.
pub trait Accept<V: Visitor> {
    /// Passes the call's struct to the visitor.
    fn accept(self, visitor: V) -> V::Output;
}

/// Declares the calls of one feature, and an enum of them.
///
/// ```text
/// /// Moves a job to a node.
/// pub struct Pin {
///     job: JobName,
///     node: String [MAX_NAME],
/// } -> Changed {
///     route: Change,
///     verb: Verb::new("pin", Need::Change, Audited::AtEnd),
///     action: |call, action| action.on(&call.job, None).with(&call.node),
/// }
/// ```
///
/// All fields are public. A text or a list does not compile without a limit in brackets: see `bounds::Bounded`. The doc
/// comments of the fields, and the first sentence of the call's, also appear in the description of the HTTP API.
///
/// `route` and `verb` are required. The optional keys follow in this order: `other_verbs`, `action`, `events`, `dry_run`,
/// `on_worker`, `on_removed_node`, `is_large`, `images`, `uses_sealed_values`. [`Metadata`] and [`Rules`] explain them;
/// `action` becomes [`Rules::describe`].
macro_rules! calls {
    (
        $(#[$group_attribute:meta])*
        pub enum $group:ident;
        $(
            $(#[doc = $about:literal])+
            pub struct $name:ident {
                $(
                    $(#[doc = $field_about:literal])*
                    $(#[serde $field_serde:tt])*
                    $field:ident: $type:ty $([$limit:expr])?,
                )*
            } -> $response:ty {
                route: $route:ty,
                verb: $verb:expr,
                $(other_verbs: [$($other_verb:expr),*],)?
                $(action: |$action_call:pat_param, $action:ident| $described:expr,)?
                $(events: [$($event:literal),*],)?
                $(dry_run: |$dry_run_call:pat_param| $dry_run:expr,)?
                $(on_worker: |$worker_call:pat_param| $on_worker:expr,)?
                $(on_removed_node: $on_removed_node:literal,)?
                $(is_large: $is_large:literal,)?
                $(images: |$images_call:pat_param| $images:expr,)?
                $(uses_sealed_values: $uses_sealed_values:literal,)?
            }
        )*
    ) => {
        $(#[$group_attribute])*
        #[derive(Debug, Clone, PartialEq, serde::Serialize, serde::Deserialize, schemars::JsonSchema)]
        #[serde(rename_all = "snake_case")]
        pub enum $group {
            $($name($name),)*
        }

        impl $group {
            pub(super) const ALL: &[super::Metadata] = &[$($name::METADATA),*];

            pub(super) fn rules(&self) -> &dyn super::Rules {
                match self {
                    $($group::$name(call) => call,)*
                }
            }

            pub(super) fn rules_mut(&mut self) -> &mut dyn super::Rules {
                match self {
                    $($group::$name(call) => call,)*
                }
            }
        }

        impl<V: super::Visitor $(+ super::Visit<$name>)*> super::Accept<V> for $group {
            fn accept(self, visitor: V) -> V::Output {
                match self {
                    $($group::$name(call) => visitor.visit(call),)*
                }
            }
        }

        $(
            $(#[doc = $about])+
            #[derive(Debug, Clone, PartialEq, serde::Serialize, serde::Deserialize, schemars::JsonSchema)]
            pub struct $name {
                $($(#[doc = $field_about])* $(#[serde $field_serde])* pub $field: $type,)*
            }

            impl $name {
                /// The right that this call needs, and when it is audited.
                pub const VERB: $crate::access::Verb = $verb;

                const METADATA: super::Metadata = super::Metadata {
                    name: stringify!($name),
                    route: <$route as super::route::Route>::KIND,
                    verb: Self::VERB,
                    other_verbs: &[$($($other_verb),*)?],
                    events: &[$($($event),*)?],
                };
            }

            impl From<$name> for super::Call {
                fn from(call: $name) -> Self {
                    $group::$name(call).into()
                }
            }

            #[allow(unused_variables, reason = "some calls have no fields")]
            impl super::Declaration for $name {
                type Response = $response;
                type Route = $route;
                const ABOUT: &'static str = concat!($($about),+);

                fn visit_fields(visitor: &mut impl super::FieldVisitor) {
                    $(visitor.visit_field::<$type>(stringify!($field), concat!($($field_about),*));)*
                }

                fn from_fields(source: &impl super::FieldSource) -> Result<Self, model::error::Refusal> {
                    Ok(Self { $($field: source.field(stringify!($field))?,)* })
                }
            }

            impl super::Rules for $name {
                fn metadata(&self) -> &'static super::Metadata {
                    &Self::METADATA
                }

                // For a field without a limit, the parentheses become `()`.
                #[allow(unused_parens, clippy::double_parens)]
                fn check_bounds(&self) -> $crate::bounds::Checked {
                    $($crate::bounds::Bounded::check(&self.$field, stringify!($field), ($($limit)?))?;)*
                    Ok(())
                }

                $(fn describe(&self, $action: $crate::access::Action) -> $crate::access::Action {
                    let $action_call = self;
                    $described
                })?

                $(fn dry_run(&self) -> Option<$crate::WhatIfCall> {
                    let $dry_run_call = self;
                    Some($dry_run)
                })?

                $(fn on_worker(&self) -> bool {
                    let $worker_call = self;
                    $on_worker
                })?

                $(fn on_removed_node(&self) -> bool {
                    $on_removed_node
                })?

                $(fn is_large(&self) -> bool {
                    $is_large
                })?

                $(fn images(&self) -> super::NamedImages<'_> {
                    let $images_call = self;
                    $images
                })?

                $(fn uses_sealed_values(&self) -> bool {
                    $uses_sealed_values
                })?
            }
        )*
    };
}
pub(super) use calls;
