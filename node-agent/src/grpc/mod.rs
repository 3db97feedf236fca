//! gRPC on Unix sockets, for CSI drivers and device plug-ins (`Spec:` "gRPC over HTTP2").

mod authority;
pub(crate) mod client;
pub(crate) mod server;

/// Declares protobuf messages. Fields count from 1 unless they have a tag.
macro_rules! messages {
    ($($(#[$doc:meta])* $name:ident { $($field:ident: $kind:ty = ($($how:tt)*)),* })*) => {$(
        $(#[$doc])*
        #[derive(Clone, prost::Message)]
        pub(super) struct $name { $(#[prost($($how)*)] pub(super) $field: $kind),* }
    )*};
}
pub(crate) use messages;
