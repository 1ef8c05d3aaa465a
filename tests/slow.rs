//! Clusters on slow disks and thin links.
