//! Looks up users and groups through the C library, so that all sources in `nsswitch.conf` count.

use std::ffi::{CStr, CString, c_char, c_int};
use std::mem::MaybeUninit;

/// An entry of the user database.
#[derive(Debug)]
pub struct UserEntry {
    /// The login name.
    pub name: CString,
    /// The user id.
    pub uid: u32,
    /// The primary group.
    pub gid: u32,
    /// The home folder.
    pub home: CString,
}

/// The user with this name or number.
pub fn user(name: &str) -> Option<UserEntry> {
    let text = CString::new(name).ok()?;
    // SAFETY: `look_up` passes valid pointers and the true length of the buffer.
    let (entry, _buffer) = look_up(|entry, buffer, length, found| unsafe {
        match name.parse() {
            Ok(uid) => libc::getpwuid_r(uid, entry, buffer, length, found),
            Err(_) => libc::getpwnam_r(text.as_ptr(), entry, buffer, length, found),
        }
    })?;
    // SAFETY: each non-null string pointer of the entry points to a C string in the buffer, which still exists.
    let copy = |text: *mut c_char| (!text.is_null()).then(|| unsafe { CStr::from_ptr(text) }.to_owned());
    Some(UserEntry {
        name: copy(entry.pw_name)?,
        uid: entry.pw_uid,
        gid: entry.pw_gid,
        home: copy(entry.pw_dir)?,
    })
}

/// The id of the group with this name.
pub fn group(name: &str) -> Option<u32> {
    let name = CString::new(name).ok()?;
    // SAFETY: `look_up` passes valid pointers and the true length of the buffer.
    let found = look_up(|entry, buffer, length, found| unsafe {
        libc::getgrnam_r(name.as_ptr(), entry, buffer, length, found)
    });
    found.map(|(entry, _)| entry.gr_gid)
}

/// `gid`, and the groups that list the user as a member.
pub fn groups_of(user: &CStr, gid: u32) -> Vec<u32> {
    let mut groups = vec![gid; 32];
    loop {
        let mut count = c_int::try_from(groups.len()).unwrap_or(0);
        // SAFETY: the list has room for `count` ids.
        let fits = unsafe { libc::getgrouplist(user.as_ptr(), gid, groups.as_mut_ptr(), &mut count) } >= 0;
        let had = groups.len();
        let needed = usize::try_from(count).unwrap_or(0);
        groups.resize(needed, gid);
        if fits || needed <= had {
            return groups;
        }
    }
}

/// Calls a function such as `getpwnam_r` with a growing buffer. The strings of the entry point into the returned
/// buffer.
fn look_up<T>(call: impl Fn(*mut T, *mut c_char, usize, *mut *mut T) -> c_int) -> Option<(T, Vec<c_char>)> {
    for length in [4 << 10, 256 << 10, 16 << 20] {
        let mut entry = MaybeUninit::uninit();
        let mut buffer = vec![0; length];
        let mut found = std::ptr::null_mut();
        if call(entry.as_mut_ptr(), buffer.as_mut_ptr(), length, &mut found) != libc::ERANGE {
            // SAFETY: the function sets `found` only after it has filled the entry.
            return (!found.is_null()).then(|| (unsafe { entry.assume_init() }, buffer));
        }
    }
    None
}
