//! Follows symbolic links as a container would: inside its image, and not on the node.

use std::path::{Component, Path, PathBuf};

/// The kernel follows as many links in one path.
const MAX_LINKS: u32 = 40;

/// Where `path` leads in the image at `root`, as a relative path without links. It is `None` if the links form a loop.
pub(super) fn resolve(root: &Path, path: &str) -> Option<PathBuf> {
    let mut reached = PathBuf::new();
    walk(root, path.as_ref(), &mut reached, &mut 0).map(|()| reached)
}

fn walk(root: &Path, path: &Path, reached: &mut PathBuf, links: &mut u32) -> Option<()> {
    for part in path.components() {
        match part {
            Component::RootDir => reached.clear(),
            Component::ParentDir => _ = reached.pop(),
            Component::Normal(name) => match root.join(&reached).join(name).read_link() {
                Ok(_) if *links == MAX_LINKS => return None,
                Ok(target) => {
                    *links += 1;
                    walk(root, &target, reached, links)?;
                }
                Err(_) => reached.push(name),
            },
            Component::CurDir | Component::Prefix(_) => {}
        }
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_link_leads_out_of_the_image() {
        let root = tempfile::tempdir().unwrap();
        for (link, target) in [("etc", "/up/etc"), ("up", "../../store"), ("loop", "loop")] {
            std::os::unix::fs::symlink(target, root.path().join(link)).unwrap();
        }
        assert_eq!(resolve(root.path(), "/etc/passwd"), Some("store/etc/passwd".into()));
        assert_eq!(resolve(root.path(), "/loop"), None);
    }
}
