//! Second clusters, lost majorities and changed addresses.
