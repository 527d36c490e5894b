//! Ties each request to the type of its reply, for the caller and for the handler.
//!
//! On the wire a request is a variant of its protocol's enum. [`requests!`](crate::requests) declares that enum, a struct
//! for each variant, which callers send, and a second enum, which handlers match on.

use crate::error::RpcError;
use crate::frame::{decode, encode};
use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::marker::PhantomData;

/// The wire form of all requests to one recipient.
pub trait Protocol: Sized + Send + 'static {
    /// The wire form of all replies.
    type Response: Send + 'static;
    /// A request as its handler sees it: the fields, and a [`ReplyTo`].
    type Incoming;

    fn into_incoming(self) -> Self::Incoming;
}

pub trait Request: Clone + Send + Sync + 'static {
    /// Between nodes, the protocol [names the service](crate::PeerProtocol::SERVICE).
    type Protocol: Protocol;
    type Reply: Send + 'static;

    fn into_message(self) -> Self::Protocol;
    fn write_reply(reply: Self::Reply) -> <Self::Protocol as Protocol>::Response;
    /// Fails if the response is no reply to this request.
    fn read_reply(response: <Self::Protocol as Protocol>::Response) -> Result<Self::Reply, RpcError>;
}

/// A response that any request of the protocol may get in place of its reply.
pub trait CommonRefusal<P: Protocol> {
    fn into_response(self) -> P::Response;
}

/// Accepts only the reply type of `R`.
pub struct ReplyTo<R>(PhantomData<fn(R)>);

impl<R: Request> ReplyTo<R> {
    #[doc(hidden)]
    pub const FOR_MACRO: Self = ReplyTo(PhantomData);

    pub fn with(self, reply: R::Reply) -> Replied<R::Protocol> {
        Replied(R::write_reply(reply))
    }
}

/// What a handler returns. It comes from the request's [`ReplyTo`], so it has the right type.
pub struct Replied<P: Protocol>(P::Response);

impl<P: Protocol> Replied<P> {
    pub fn refusal(refusal: impl CommonRefusal<P>) -> Self {
        Replied(refusal.into_response())
    }

    pub fn into_response(self) -> P::Response {
        self.0
    }
}

/// The response of a protocol whose replies are encoded without an enum around them.
pub struct BareReply(pub(crate) Bytes);

impl BareReply {
    pub fn write<T: Serialize>(reply: &T) -> BareReply {
        BareReply(encode(reply))
    }

    pub fn read<T: DeserializeOwned>(&self) -> Result<T, RpcError> {
        decode(&self.0)
    }
}

/// Declares a [`Protocol`] and its [`Request`]s. Rows are the variants of the wire enum, so only append them.
///
/// ```text
/// requests! {
///     #[derive(Serialize, Deserialize)]
///     pub enum StoreRequest -> StoreResponse, handled as IncomingStore {
///         Get(key: u64) as GetValue -> String => Value,
///         Put { key: u64, value: String } as PutValue -> bool => { true = Done, false = Full },
///     }
/// }
/// ```
///
/// A caller sends `GetValue(7)` and gets a `String`. The handler matches `IncomingStore::Get { key, reply }` and returns
/// `reply.with(value)`.
///
/// After `=>` stands the variant of the response that holds the reply, or a table of replies and their variants. Each
/// side of that table serves as pattern and as expression; a reply of several tokens needs parentheses. With
/// [`BareReply`] as the response, rows have no `=>`. A row that carries the request of an inner protocol has that
/// protocol's response in its reply, or ends with `=> _` if both share their response.
///
/// `requests!(Message -> Reply)` makes an existing type a protocol with one request.
#[macro_export]
macro_rules! requests {
    ($message:ident -> $reply:ty) => {
        impl $crate::Protocol for $message {
            type Response = $crate::BareReply;
            type Incoming = (Self, $crate::ReplyTo<Self>);

            fn into_incoming(self) -> Self::Incoming {
                (self, $crate::ReplyTo::FOR_MACRO)
            }
        }

        impl $crate::Request for $message {
            type Protocol = Self;
            type Reply = $reply;

            fn into_message(self) -> Self {
                self
            }

            $crate::requests!(@replies BareReply);
        }
    };
    (@struct $vis:vis $name:ident $($body:tt)*) => {
        // Some requests come only from earlier releases.
        #[allow(dead_code)]
        #[derive(Clone)]
        $vis struct $name $($body)*
    };
    (@request $vis:vis $name:ident { $($fields:tt)* }) => {
        $crate::requests!(@struct $vis $name { $($fields)* });
    };
    (@request $vis:vis $name:ident $($items:tt)?) => {
        $crate::requests!(@struct $vis $name $($items)?;);
    };
    (@replies $response:ident) => {
        fn write_reply(reply: Self::Reply) -> $crate::BareReply {
            $crate::BareReply::write(&reply)
        }

        fn read_reply(response: $crate::BareReply) -> ::std::result::Result<Self::Reply, $crate::RpcError> {
            response.read()
        }
    };
    (@replies $response:ident _) => {
        fn write_reply(reply: $response) -> $response {
            reply
        }

        fn read_reply(response: $response) -> ::std::result::Result<$response, $crate::RpcError> {
            Ok(response)
        }
    };
    (@replies $response:ident $variant:ident) => {
        $crate::requests!(@replies $response { value = $variant(value) });
    };
    (@replies $response:ident {
        $($value:tt = $variant:ident $(($($items:tt)*))? $({ $($fields:tt)* })?),+ $(,)?
    }) => {
        #[allow(unused_parens)]
        fn write_reply(reply: Self::Reply) -> $response {
            match reply {
                $($value => $response::$variant $(($($items)*))? $({ $($fields)* })?,)+
            }
        }

        #[allow(unused_parens, unreachable_patterns, clippy::double_parens)]
        fn read_reply(response: $response) -> ::std::result::Result<Self::Reply, $crate::RpcError> {
            match response {
                $($response::$variant $(($($items)*))? $({ $($fields)* })? => Ok($value),)+
                _ => Err($crate::RpcError::new("the reply does not match the request")),
            }
        }
    };
    (
        $(#[$attribute:meta])*
        $vis:vis enum $protocol:ident -> $response:ident, handled as $incoming:ident {$(
            $(#[$row_attribute:meta])*
            $variant:ident
            $(($($item:ident: $item_type:ty),+))?
            $({ $($field:ident: $field_type:ty),+ $(,)? })?
            as $request:ident -> $reply:ty $(=> $replies:tt)?,
        )+}
    ) => {
        $(#[$attribute])*
        $vis enum $protocol {$(
            $(#[$row_attribute])*
            $variant $(($($item_type),+))? $({ $($field: $field_type),+ })?,
        )+}

        // A handler need not read every field.
        #[allow(dead_code)]
        $vis enum $incoming {$(
            $variant {
                $($($item: $item_type,)+)?
                $($($field: $field_type,)+)?
                reply: $crate::ReplyTo<$request>,
            },
        )+}

        impl $crate::Protocol for $protocol {
            type Response = $response;
            type Incoming = $incoming;

            fn into_incoming(self) -> $incoming {
                match self {$(
                    $protocol::$variant $(($($item),+))? $({ $($field),+ })? => $incoming::$variant {
                        $($($item,)+)?
                        $($($field,)+)?
                        reply: $crate::ReplyTo::FOR_MACRO,
                    },
                )+}
            }
        }

        $(
            $crate::requests!(
                @request $vis $request $(($(pub $item_type),+))? $({ $(pub $field: $field_type),+ })?
            );

            impl $crate::Request for $request {
                type Protocol = $protocol;
                type Reply = $reply;

                fn into_message(self) -> $protocol {
                    let $request $(($($item),+))? $({ $($field),+ })? = self;
                    $protocol::$variant $(($($item),+))? $({ $($field),+ })?
                }

                $crate::requests!(@replies $response $($replies)?);
            }
        )+
    };
}
