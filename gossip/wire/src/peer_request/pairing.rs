//! Pairs each request between nodes with the type of its response.

use super::{PeerRequest, PeerResponse};

/// A request that gets a single response of a known type.
pub trait Ask: Clone + Send + Sync + 'static {
    type Response: Send + 'static;

    /// The request as it is sent.
    fn request(&self) -> PeerRequest;

    /// Returns `None` if `response` belongs to a different request.
    fn response(response: PeerResponse) -> Option<Self::Response>;
}

/// For a request that is chosen at run time. Any response is accepted.
impl Ask for PeerRequest {
    type Response = PeerResponse;

    fn request(&self) -> PeerRequest {
        self.clone()
    }

    fn response(response: PeerResponse) -> Option<PeerResponse> {
        Some(response)
    }
}

/// Declares an enum of requests. A variant that gets a single response names it after `->`, in the way in which the
/// enum of responses declares it. Such a variant also becomes a struct in the module `ask`, which implements [`Ask`].
macro_rules! requests {
    (
        $(#[$attribute:meta])*
        pub enum $requests:ident -> $responses:ident, sent as $wrap:path {$(
            $(#[$doc:meta])*
            $name:ident $(($payload:ty))? $({$(
                $(#[doc = $field_doc:literal])*
                $(#[serde $serde:tt])?
                $field:ident: $type:ty
            ),* $(,)?})?
            $(-> $response:ident $(($($tuple:tt)*))? $({$($named:tt)*})?)?,
        )*}
    ) => {
        $(#[$attribute])*
        pub enum $requests {$(
            $(#[$doc])*
            $name $(($payload))? $({$($(#[doc = $field_doc])* $(#[serde $serde])? $field: $type),*})?,
        )*}

        /// The requests that get a single response, each as a type of its own.
        pub mod ask {
            #[allow(unused_imports, reason = "some requests have only fields of primitive types")]
            use super::*;

            $($crate::peer_request::pairing::request_struct! {
                [$($response)?]
                $(#[$doc])*
                $name $((pub $payload);)? $({$($(#[doc = $field_doc])* pub $field: $type),*})?
            })*
        }

        $($crate::peer_request::pairing::impl_ask! {
            $wrap, $requests::$name [$(($payload))? $({$($field)*})?]
            $(-> $responses::$response $(($($tuple)*))? $({$($named)*})?)?
        })*
    };
}

/// Declares the struct of a request, if the request has a response.
macro_rules! request_struct {
    ([] $($request:tt)*) => {};
    ([$response:ident] $(#[$doc:meta])* $name:ident) => {
        $crate::peer_request::pairing::request_struct! { [$response] $(#[$doc])* $name; }
    };
    ([$response:ident] $(#[$doc:meta])* $name:ident $($body:tt)+) => {
        $(#[$doc])*
        #[derive(Debug, Clone)]
        pub struct $name $($body)+
    };
}

/// Implements [`Ask`] for the struct of a request, if the request has a response.
macro_rules! impl_ask {
    ($wrap:path, $requests:ident::$name:ident $fields:tt) => {};
    ($wrap:path, $requests:ident::$name:ident $fields:tt -> $($response:tt)+) => {
        impl $crate::peer_request::pairing::Ask for ask::$name {
            fn request(&self) -> $crate::peer_request::PeerRequest {
                $wrap($crate::peer_request::pairing::impl_ask!(@request self, $requests::$name $fields))
            }

            $crate::peer_request::pairing::impl_ask!(@response $($response)+);
        }
    };
    (@request $this:ident, $requests:ident::$name:ident [$({$($field:ident)*})?]) => {
        $requests::$name $({$($field: Clone::clone(&$this.$field)),*})?
    };
    (@request $this:ident, $requests:ident::$name:ident [($payload:ty)]) => {
        $requests::$name(Clone::clone(&$this.0))
    };
    (@response $responses:ident::$name:ident) => {
        $crate::peer_request::pairing::impl_ask!(@extract (), $responses::$name => ());
    };
    (@response $responses:ident::$name:ident($type:ty)) => {
        $crate::peer_request::pairing::impl_ask!(@extract $type, $responses::$name(value) => value);
    };
    (@response $responses:ident::$name:ident { $field:ident: $type:ty }) => {
        $crate::peer_request::pairing::impl_ask!(@extract $type, $responses::$name { $field } => $field);
    };
    (@extract $type:ty, $pattern:pat => $value:expr) => {
        type Response = $type;

        fn response(response: $crate::peer_request::PeerResponse) -> Option<$type> {
            match $crate::peer_request::pairing::narrow(response)? {
                $pattern => Some($value),
                _ => None,
            }
        }
    };
}

/// Converts a response to the enum of its family, which may be `PeerResponse` itself.
pub(crate) fn narrow<Family: TryFrom<PeerResponse>>(response: PeerResponse) -> Option<Family> {
    Family::try_from(response).ok()
}

pub(crate) use {impl_ask, request_struct, requests};
