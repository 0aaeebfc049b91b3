//! The calls of the operator API: name, path, roles, scope and idempotency, as `operator.proto` states them.
//! Does not check an operator's role.

use super::operator::access::Role;
use super::operator::{Idempotency, Scope};

macro_rules! calls {
    ($($name:ident $path:literal: $($role:ident)+, $scope:ident, $idempotency:ident, $is_stream:literal;)+) => {
        /// One call of the operator API.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum OperatorMethod {
            $($name,)+
        }

        impl OperatorMethod {
            /// Every call, in the order of `operator.proto`.
            pub const ALL: &[Self] = &[$(Self::$name,)+];

            /// The name of the gRPC method.
            pub const fn as_str(self) -> &'static str {
                match self {
                    $(Self::$name => stringify!($name),)+
                }
            }

            /// The path of the gRPC method.
            pub const fn path(self) -> &'static str {
                match self {
                    $(Self::$name => $path,)+
                }
            }

            /// The roles that may make the call.
            pub const fn roles(self) -> &'static [Role] {
                match self {
                    $(Self::$name => &[$(Role::$role,)+],)+
                }
            }

            /// The subject of the call.
            pub const fn scope(self) -> Scope {
                match self {
                    $(Self::$name => Scope::$scope,)+
                }
            }

            /// The effect of repeating the call, unless it is a dry run.
            pub const fn idempotency(self) -> Idempotency {
                match self {
                    $(Self::$name => Idempotency::$idempotency,)+
                }
            }

            /// True if the reply is a stream of messages.
            pub const fn is_stream(self) -> bool {
                match self {
                    $(Self::$name => $is_stream,)+
                }
            }
        }
    };
}

include!(concat!(env!("OUT_DIR"), "/calls.rs"));
