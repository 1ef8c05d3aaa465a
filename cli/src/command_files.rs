//! Finds the local files that the words of a command name.

use std::collections::BTreeSet;
use std::path::{Component, Path, PathBuf};

/// Returns the files below `folder` that the command seems to need, relative to that folder.
pub fn named_files(words: &[String], folder: &Path) -> BTreeSet<PathBuf> {
    let is_separator = |c: char| c.is_whitespace() || "=;&|'\"()<".contains(c);
    let mut names: BTreeSet<String> = words.iter().cloned().collect();
    let mut previous = "";
    for word in words.iter().flat_map(|word| word.split(is_separator)) {
        // A shell creates the file after `>` itself.
        if !previous.ends_with('>') {
            names.insert(word.into());
        }
        // Python names a module as `-m shop.app` or `shop.app:site`.
        if word.contains([':', '.']) || ["-m", "--app", "-A"].contains(&previous) {
            let module = word.split(':').next().unwrap_or(word).replace('.', "/");
            names.insert(format!("{module}.py"));
            names.insert(format!("{module}/__init__.py"));
        }
        if ["npm", "yarn", "pnpm"].contains(&word) {
            names.insert("package.json".into());
        }
        previous = word;
    }
    let mut files = BTreeSet::new();
    for name in names {
        let path: PathBuf = Path::new(&name)
            .components()
            .filter(|part| *part != Component::CurDir)
            .collect();
        if path.is_relative() && folder.join(&path).is_file() && !is_installed(&name) {
            files.insert(path);
        }
    }
    files
}

/// Whether this is the bare name of a program in `PATH`.
pub fn is_installed(name: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    !name.contains('/')
        && std::env::split_paths(&path).any(|folder| folder.is_absolute() && folder.join(name).is_file())
}
