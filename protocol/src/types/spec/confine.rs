//! Defines the spec key `confine`, and what a node does with it. See `docs/confinement.md`.

use serde::{Deserialize, Serialize};

use super::{Enforcement, ProcessSpec};

/// The entry in the keys of a [`Difference`](crate::message::Difference) if a child gains or loses its own home folder.
pub const CHANGED_HOME: &str = "env.HOME";
/// The home folder of a confined child, in the child's own folder.
pub const OWN_HOME: &str = ".home";

/// Whether a node hides the files of Pando and of other children from a child.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Confine {
    /// The child can use all that its user can.
    #[default]
    Never,
    /// The child is confined, unless its node cannot do that.
    IfPossible,
    /// The child runs only on a node that can confine it.
    Always,
}

/// How a node confines children, as it found out at its start.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "json", derive(utoipa::ToSchema))]
pub struct NodeConfinement {
    /// Why the node cannot confine children, and what to do.
    pub problem: Option<String>,
    /// What the node cannot hide although it should, and what to do.
    pub exposed: Option<String>,
    /// Whether the node treats `"if_possible"` like `false`, as `pando dev` does.
    pub only_if_required: bool,
    /// The account for confined children without `user`.
    pub child_user: Option<String>,
}

impl NodeConfinement {
    /// Whether the node acts on the key `confine` of this process. If so, the process gets its own temporary folder and
    /// home, even if the node has a [problem](Self::problem).
    pub fn applies_to(&self, spec: &ProcessSpec) -> bool {
        match spec.confine {
            Confine::Never => false,
            Confine::IfPossible => !self.only_if_required,
            Confine::Always => true,
        }
    }
}

impl Enforcement {
    /// Whether the node hides files from this process.
    pub fn confines(&self, spec: &ProcessSpec) -> bool {
        self.abilities.confine && self.confinement.as_ref().is_some_and(|node| node.applies_to(spec))
    }
}

impl ProcessSpec {
    /// The value of the key `user`.
    pub fn user(&self) -> Option<&str> {
        self.run_as.as_ref()?.user.as_deref()
    }

    /// Whether the key `env` has this variable.
    pub fn sets_variable(&self, name: &str) -> bool {
        self.env.contains_key(name) || self.env_files.contains_key(name)
    }

    /// Whether `HOME` is [`OWN_HOME`], on a node that acts on the key `confine`.
    pub fn has_own_home(&self) -> bool {
        self.confine != Confine::Never && self.user().is_none() && !self.sets_variable("HOME")
    }
}

/// Advice for a confined child whose output shows that it lacked a permission. It is `None` for other output.
pub fn advice_on_denial(output: &str) -> Option<&'static str> {
    const SIGNS: [&str; 6] = [
        "permission denied",
        "operation not permitted",
        "no new privileges",
        "eacces",
        "eperm",
        "accessdenied",
    ];
    let output = output.to_ascii_lowercase();
    SIGNS.iter().any(|sign| output.contains(sign)).then_some(
        "it lacked a permission, and it is confined: if it needs sudo, or files that its node hides, set confine = false \
         (see docs/confinement.md)",
    )
}
