//! Routes a call from its transport, through its limits, to the node that answers it.

pub(crate) mod answer;
pub(crate) mod answered;
pub(crate) mod changes;
pub(crate) mod forward;
pub(crate) mod items;
pub(crate) mod long_reads;
pub mod read_queue;
pub(crate) mod relay;
pub(crate) mod serve;
