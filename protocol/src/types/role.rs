//! Defines the roles in certificates. The node that gets a request decides what each role may do.

use std::fmt;

/// The role of a certificate's holder.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Role {
    /// A node of the cluster.
    Node,
    /// A person or program that may ask for everything.
    Admin,
    /// A person or program that reads and changes nothing.
    Viewer,
    /// A program that feeds mailboxes.
    Producer,
    /// A person who may look at the cluster, and may start, stop and move children, but may not apply specs.
    Operator,
}

impl Role {
    /// The four roles that every release knows. The length of this array is part of the public API, so newer roles are
    /// missing. Prefer [`Self::KNOWN`].
    pub const ALL: [Self; 4] = [Self::Node, Self::Admin, Self::Viewer, Self::Producer];
    /// Every role that this version knows.
    pub const KNOWN: &[Self] = &[Self::Node, Self::Admin, Self::Operator, Self::Viewer, Self::Producer];

    /// The name of the role in certificates.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Node => "node",
            Self::Admin => "admin",
            Self::Viewer => "viewer",
            Self::Producer => "producer",
            Self::Operator => "operator",
        }
    }

    /// The role with this name. It is `None` if this version does not know the name.
    pub fn from_word(word: &str) -> Option<Self> {
        Self::KNOWN.iter().copied().find(|role| role.as_str() == word)
    }

    /// Describes the permissions of the role for an error text, such as "look at the cluster and change nothing".
    pub fn permission(self) -> &'static str {
        match self {
            Self::Node => "do everything that a node has to do",
            Self::Admin => "do everything",
            Self::Viewer => "look at the cluster and change nothing",
            Self::Producer => "only put messages into mailboxes, and follow or cancel its own",
            Self::Operator => "read, restart, scale, drain and redrive, but not apply specs or delete anything",
        }
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}
