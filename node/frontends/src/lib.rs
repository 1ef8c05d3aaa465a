//! Provides a node's HTTP API, dashboard and other interfaces for users and monitoring systems.
//!
//! | Module | Subject |
//! | --- | --- |
//! | [`http`] | the HTTP API, health and readiness |
//! | [`web`] | the web page |
//! | [`services`] | the addresses of services, and DNS |
//! | [`metrics`] | the metrics for Prometheus |
//! | [`event_traces`] | the traces of applied specs and dead letters |

#![cfg_attr(
    test,
    allow(
        clippy::disallowed_methods,
        clippy::disallowed_types,
        reason = "a test keeps no lease"
    )
)]

pub mod event_traces;
pub mod http;
mod http_peer;
pub mod metrics;
pub mod services;
pub mod switch;
pub mod web;
