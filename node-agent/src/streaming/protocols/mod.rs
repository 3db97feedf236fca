//! The protocols that carry exec, attach and port-forward sessions: WebSocket and SPDY.

pub mod channels;
pub mod spdy;
pub mod spdy_session;
pub mod tunnel;
pub mod websocket;
