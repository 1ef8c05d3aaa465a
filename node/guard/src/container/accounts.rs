//! Finds the user and the groups of a container in the files of its image.

use std::fs;
use std::path::Path;

use pando_protocol::spec::RunAs;

use super::image_paths;

/// The user of a container.
#[derive(Debug, PartialEq, Eq)]
pub struct Account {
    /// The id of the user.
    pub uid: u32,
    /// The id of the primary group.
    pub gid: u32,
    /// The ids of all groups, with the primary one first.
    pub groups: Vec<u32>,
    /// The home folder inside the image.
    pub home: String,
}

impl Account {
    /// Looks up the account in the image at `root`. `default` is the user that the image names. The user and the group
    /// of the spec take precedence.
    pub fn look_up(root: &Path, RunAs { user, group }: &RunAs, default: &str) -> Result<Self, String> {
        let (default_user, default_group) = default.split_once(':').unwrap_or((default, ""));
        let default_group = Some(default_group).filter(|name| user.is_none() && !name.is_empty());
        let name = user
            .as_deref()
            .unwrap_or(if default_user.is_empty() { "0" } else { default_user });
        let [users, groups] = ["etc/passwd", "etc/group"].map(|file| read(root, file).unwrap_or_default());
        let unknown = |kind, name: &str| format!("its image has no {kind} {name:?}: use one that it has, or a number");
        let entry = find(&users, name);
        let uid = id_of(name, entry.as_deref()).ok_or_else(|| unknown("user", name))?;
        let field = |number: usize| entry.as_ref().and_then(|fields| fields.get(number).copied());
        let gid = match group.as_deref().or(default_group) {
            Some(group) => id_of(group, find(&groups, group).as_deref()).ok_or_else(|| unknown("group", group))?,
            // Without an account, the image's user has group 0 as in Docker, and the spec's user as on a node.
            None => field(3)
                .and_then(|gid| gid.parse().ok())
                .unwrap_or(if user.is_some() { uid } else { 0 }),
        };
        let has_user = |fields: &Vec<&str>| {
            fields
                .get(3)
                .is_some_and(|all| all.split(',').any(|one| Some(one) == field(0)))
        };
        let further = rows(&groups)
            .filter(has_user)
            .filter_map(|fields| fields.get(2)?.parse().ok());
        Ok(Self {
            uid,
            gid,
            groups: [gid].into_iter().chain(further).collect(),
            home: field(5).unwrap_or("/").into(),
        })
    }
}

fn read(root: &Path, file: &str) -> Option<String> {
    let path = Some(root.join(image_paths::resolve(root, file)?)).filter(|path| path.is_file())?;
    Some(String::from_utf8_lossy(&fs::read(path).ok()?).into_owned())
}

fn rows(file: &str) -> impl Iterator<Item = Vec<&str>> {
    file.lines().map(|line| line.split(':').collect())
}

/// The row with this name or number.
fn find<'f>(file: &'f str, name: &str) -> Option<Vec<&'f str>> {
    rows(file).find(|fields| fields[0] == name || fields.get(2) == Some(&name))
}

/// The numeric id of a user or group. The name `root` is 0 even in an image without accounts.
fn id_of(name: &str, row: Option<&[&str]>) -> Option<u32> {
    name.parse()
        .ok()
        .or_else(|| row?.get(2)?.parse().ok())
        .or((name == "root").then_some(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_user_in_the_spec_overrides_that_of_the_image_and_user_names_are_looked_up_in_the_image() {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir(root.path().join("etc")).unwrap();
        std::os::unix::fs::symlink("/users", root.path().join("etc/passwd")).unwrap();
        fs::write(root.path().join("users"), b"app:x:7:8:Ren\xe9:/home/app:/bin/sh\n").unwrap();
        fs::write(root.path().join("etc/group"), "app:x:8:\nmedia:x:9:other,app\n").unwrap();
        let look_up = |user: Option<&str>, default| {
            let account = Account::look_up(
                root.path(),
                &RunAs {
                    user: user.map(Into::into),
                    group: None,
                },
                default,
            )?;
            Ok::<_, String>((account.uid, account.groups, account.home))
        };
        assert_eq!(look_up(None, ""), Ok((0, vec![0], "/".into())));
        assert_eq!(look_up(None, "1001"), Ok((1001, vec![0], "/".into())));
        assert_eq!(look_up(None, "app"), Ok((7, vec![8, 9], "/home/app".into())));
        assert_eq!(look_up(None, "5:media"), Ok((5, vec![9], "/".into())));
        assert_eq!(look_up(Some("6"), "5:media"), Ok((6, vec![6], "/".into())));
        assert!(look_up(Some("nobody"), "").unwrap_err().contains("no user"));
    }
}
