//! Defines faults of a node's surroundings that the nodes notice themselves, such as a slow disk.

use serde::{Deserialize, Serialize};

use crate::types::codec::table as added;
use crate::types::ids::{NodeName, Path};

/// Something that slows the cluster down or puts it at risk.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "json", derive(utoipa::ToSchema))]
pub struct Trouble {
    /// The kind of trouble: `slow_disk`, `log_stalled`, `voter_behind`, `wrong_clock`, `tcp_blocked`, `broken_link`,
    /// `certificate_expires`, `voter_silent`, `twin_refused`, `foreign_node`, `token_expires`,
    /// `disk_full`, `disk_nearly_full`, `address_taken`, `lease_late`, `service_full`, `file_conflict`,
    /// `service_unreachable`, `child_disk_full`, `child_disk_nearly_full`, `cluster_replaced`,
    /// `voter_damaged`, `voter_repaired`, `target_overfull` or `keys_held`. Later versions may add kinds.
    pub kind: String,
    /// The node that has the trouble.
    pub node: NodeName,
    /// What was noticed, as a sentence without a full stop.
    pub message: String,
    /// What to do about it.
    pub advice: String,
    /// The child that has caused the trouble or that cannot be reached, if that is known.
    #[serde(default, with = "added::TroublePath")]
    pub path: Option<Path>,
    /// When the certificate expires, in milliseconds since the Unix epoch, if the trouble is about that of a node.
    #[serde(default, with = "added::TroubleExpiry")]
    pub expires: Option<u64>,
}

impl Trouble {
    /// A trouble of this kind on `node`.
    pub fn new(kind: &str, node: NodeName, message: String, advice: &str) -> Self {
        Self {
            kind: kind.into(),
            node,
            message,
            advice: advice.into(),
            path: None,
            expires: None,
        }
    }
}
