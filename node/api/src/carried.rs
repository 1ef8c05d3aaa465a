//! Counts the connections to services that pass through this node. An upgrade would reset them.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use pando_protocol::ids::Path;

/// The open connections whose client or whose worker is on this node, by service. Clones share them.
#[derive(Debug, Clone, Default)]
pub struct CarriedConnections(Arc<Mutex<BTreeMap<Path, u64>>>);

/// One connection. It counts until this is dropped.
#[derive(Debug)]
pub struct CarriedConnection<'c> {
    all: &'c CarriedConnections,
    service: &'c Path,
}

impl CarriedConnections {
    /// Counts a connection to this service.
    pub fn add<'c>(&'c self, service: &'c Path) -> CarriedConnection<'c> {
        *self.counts().entry(service.clone()).or_default() += 1;
        CarriedConnection { all: self, service }
    }

    pub(crate) fn by_service(&self) -> BTreeMap<Path, u64> {
        self.counts().clone()
    }

    fn counts(&self) -> MutexGuard<'_, BTreeMap<Path, u64>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for CarriedConnection<'_> {
    fn drop(&mut self) {
        let mut counts = self.all.counts();
        match counts.get_mut(self.service) {
            Some(count) if *count > 1 => *count -= 1,
            _ => _ = counts.remove(self.service),
        }
    }
}
