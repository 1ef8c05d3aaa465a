//! The ways into a node beside QUIC, and the ways to watch it.
//!
//! | Module | Subject |
//! | --- | --- |
//! | [`http`] | the HTTP API, health and readiness |
//! | [`web`] | the web page |
//! | [`services`] | the addresses of services, and DNS |
//! | [`telemetry`] | metrics, and the traces of events |

#![cfg_attr(test, allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "a test keeps no lease"))]

pub mod http;
mod http_peer;
pub mod services;
pub mod switch;
pub mod telemetry;
pub mod web;
