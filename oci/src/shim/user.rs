//! Looks up `USER[:GROUP]` in the container's own `/etc/passwd` and `/etc/group`.

pub(super) mod namespace;
pub(super) mod supervised;

use std::path::Path;

use super::{container_root::ContainerRoot, start::failed};
use crate::bundle::{Failure, IdMap};

/// The user of the container's program, with ids in the container.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct User {
    pub(super) uid: u32,
    pub(super) gid: u32,
    /// The supplementary groups. They include `gid`, because a setgid program could otherwise shed that group, and
    /// read a file that is denied to it (CVE-2022-36109).
    pub(super) groups: Vec<u32>,
    pub(super) home: String,
}

impl User {
    /// Adds the user's `HOME` to the environment, unless it is already set.
    pub(super) fn with_home(&self, mut env: Vec<String>) -> Vec<String> {
        if !env.iter().any(|entry| sets_home(entry)) {
            env.retain(|entry| !entry.starts_with("HOME="));
            env.push(format!("HOME={}", self.home));
        }
        env
    }
}

fn sets_home(entry: &str) -> bool {
    entry.strip_prefix("HOME=").is_some_and(|home| !home.is_empty())
}

/// Resolves `USER[:GROUP]` in the container. Names must exist, but unknown numeric ids are allowed, as in
/// Docker. Such a user gets group 0 and the home directory `/`.
pub(super) fn resolve(
    root: &ContainerRoot,
    user: Option<&str>,
    extra_groups: &[&str],
    idmap: Option<IdMap>,
) -> Result<User, Failure> {
    let read = |path| root.read(Path::new(path)).unwrap_or_default();
    let group_file = read("/etc/group");
    let mut user = look_up(user.unwrap_or_default(), &read("/etc/passwd"), &group_file)?;
    for name in extra_groups {
        let gid = look_up_extra_group(name, &group_file, idmap)?;
        if !user.groups.contains(&gid) {
            user.groups.push(gid);
        }
    }
    check_is_mapped(format!("run as {}:{}", user.uid, user.gid), user.uid.max(user.gid), idmap)?;
    Ok(user)
}

fn look_up_extra_group(name: &str, group_file: &str, idmap: Option<IdMap>) -> Result<u32, Failure> {
    let what = format!("add the group {name}");
    let entry = group_file.lines().map(fields).find(|f| f.len() >= 3 && f[0] == name);
    let Some(gid) = entry.and_then(|f| id(f[2])).or(id(name)) else {
        return Err(failed(what, "the image has no such group in /etc/group", "use the group's number"));
    };
    check_is_mapped(what, gid, idmap)?;
    Ok(gid)
}

/// Fails the step `what` if the container's user namespace lacks this id.
fn check_is_mapped(what: String, id: u32, idmap: Option<IdMap>) -> Result<(), Failure> {
    let Some(IdMap { size, .. }) = idmap.filter(|map| id >= map.size) else { return Ok(()) };
    let why = format!("the container's user namespace has only the ids 0 to {}", size - 1);
    Err(failed(what, why, "use a smaller id, or run the container without a user namespace"))
}

fn look_up(wanted: &str, passwd: &str, group: &str) -> Result<User, Failure> {
    let (name, wanted_group) = wanted.split_once(':').unwrap_or((wanted, ""));
    let name = if name.is_empty() { "0" } else { name };
    let number = name.parse::<u32>().ok();
    let entry = passwd
        .lines()
        .map(fields)
        .find(|f| f.len() >= 6 && (f[0] == name || number.is_some_and(|n| id(f[2]) == Some(n))));

    let unknown = |kind: &str, name: &str, file: &str| Failure {
        what: format!("run as {wanted}"),
        why: format!("the image has no {kind} {name} in {file}"),
        hint: format!("name one that is in the image's {file}, or use a number"),
        program: None,
    };
    let uid = entry.as_ref().map_or(number, |f| id(f[2]));
    let uid = uid.ok_or_else(|| unknown("user", name, "/etc/passwd"))?;
    let home = entry.as_ref().map(|f| f[5]).filter(|home| !home.is_empty()).unwrap_or("/").into();
    let mut groups = group.lines().map(fields).filter(|f| f.len() >= 3);
    if !wanted_group.is_empty() {
        let known = groups.find(|f| f[0] == wanted_group).and_then(|f| id(f[2]));
        let gid = known.or(id(wanted_group)).ok_or_else(|| unknown("group", wanted_group, "/etc/group"))?;
        return Ok(User { uid, gid, groups: vec![gid], home });
    }
    let gid = entry.as_ref().and_then(|f| id(f[3])).unwrap_or(0);
    let login = entry.map(|f| f[0]);
    let member = |f: &Vec<&str>| f.get(3).is_some_and(|m| m.split(',').any(|m| Some(m) == login));
    let others = groups.filter(member).filter_map(|f| id(f[2])).filter(|other| *other != gid);
    Ok(User { uid, gid, groups: [gid].into_iter().chain(others).collect(), home })
}

fn fields(line: &str) -> Vec<&str> {
    line.trim().split(':').collect()
}

fn id(text: &str) -> Option<u32> {
    text.parse().ok()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    const PASSWD: &str = "root:x:0:0:root:/root:/bin/sh\nweb:x:101:102::/srv:/bin/false\nbad line\n";
    const GROUP: &str = "root:x:0:\nweb:x:102:\nlog:x:7:web,other\nadm:x:4:other\n";

    fn user(wanted: &str) -> Result<User, Failure> {
        look_up(wanted, PASSWD, GROUP)
    }

    #[test]
    fn names_and_numbers() {
        let web = User { uid: 101, gid: 102, groups: vec![102, 7], home: "/srv".into() };
        assert_eq!(user("web").unwrap(), web);
        assert_eq!(user("101").unwrap(), web);
        assert_eq!(user("").unwrap(), User { uid: 0, gid: 0, groups: vec![0], home: "/root".into() });
        assert_eq!(user("4711").unwrap(), User { uid: 4711, gid: 0, groups: vec![0], home: "/".into() });
        assert_eq!(user("web:adm").unwrap(), User { uid: 101, gid: 4, groups: vec![4], home: "/srv".into() });
        assert_eq!(user("5:6").unwrap().gid, 6);
    }

    #[test]
    fn unknown_users_and_groups_are_named() {
        assert_eq!(
            user("nobody").unwrap_err().to_string(),
            "run as nobody: the image has no user nobody in /etc/passwd"
        );
        assert_eq!(
            user("web:nope").unwrap_err().to_string(),
            "run as web:nope: the image has no group nope in /etc/group"
        );
        assert!(look_up("-1", "", "").is_err() && look_up("4294967296", "", "").is_err());
    }
}
