//! Starts the `pando-node` program, and sets its allocator.

use std::process::ExitCode;

use tikv_jemallocator::Jemalloc;

/// A voter makes and frees many small things for each command: jemalloc takes a fifth off what a command costs, beside glibc's.
#[global_allocator]
static ALLOCATOR: Jemalloc = Jemalloc;

/// jemalloc reads its options here.
///
/// - One arena for all threads: with one for each, what a voter keeps takes up to a fifth more memory, and commands come no faster. The
///   threads have caches of their own.
/// - What is larger than 256 KiB, batches and snapshots on their way, is given back to the system at once: 15 MB less with a million
///   messages. From 64 KiB on it would be 30, and a message would cost the leader a sixth more.
#[allow(
    unsafe_code,
    reason = "the name by which jemalloc finds it; nobody else has one that begins so"
)]
#[unsafe(export_name = "_rjem_malloc_conf")]
pub static OPTIONS: &[u8; 36] = b"narenas:1,oversize_threshold:262144\0";

fn main() -> ExitCode {
    pando_node::program::main(pando_supervision::RULES)
}
