//! Checks at compile time that released types keep their auto traits, such as `Send` and `Sync`.
//!
//! A private field can take an auto trait away from a public type. If this file does not compile, that has happened to
//! a released type, which breaks the programs that rely on the trait.

use std::panic::{RefUnwindSafe, UnwindSafe};

use pando_protocol::worker::Worker;

const fn has_all_auto_traits<T: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe>() {}

const _: () = has_all_auto_traits::<Worker>();
