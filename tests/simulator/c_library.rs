//! Replaces the C library's sources of randomness and its wall clock, so that one seed decides a whole run.
//! It also reports each sync to `durable`, and lets writes fail on a full disk.
//!
//! Hash maps, tokio, TLS and election timeouts all draw from `getrandom` in the end. `ring` reaches it through `syscall`.
//! Only the thread that called [`seed`] gets played values.
#![allow(unsafe_code, reason = "these functions stand in for those of the C library")]

use std::cell::{Cell, RefCell};
use std::ffi::{CStr, c_int, c_long, c_uint, c_void};
use std::sync::atomic::{AtomicBool, AtomicPtr, Ordering};

use crate::random::Random;

thread_local! {
    static RANDOM: RefCell<Option<Random>> = const { RefCell::new(None) };
    static WALL_MS: Cell<Option<u64>> = const { Cell::new(None) };
}

/// Makes all randomness of this thread follow from the seed.
pub fn seed(seed: u64) {
    RANDOM.set(Some(Random::new(seed, 1)));
}

/// Sets the wall clock of this thread, in milliseconds since 1970.
pub fn set_wall_clock(milliseconds: u64) {
    WALL_MS.set(Some(milliseconds));
}

/// Lets this process end quietly if its output is closed, as `head` does.
pub fn end_with_closed_output() {
    // SAFETY: The default action needs no handler.
    unsafe { libc::signal(libc::SIGPIPE, libc::SIG_DFL) };
}

/// The C library's own function of this name. A lock would call `syscall` itself, so the cache is an atomic.
fn original(name: &CStr, cache: &AtomicPtr<c_void>) -> *mut c_void {
    if cache.load(Ordering::Relaxed).is_null() {
        // SAFETY: The name is a C string.
        cache.store(
            unsafe { libc::dlsym(libc::RTLD_NEXT, name.as_ptr()) },
            Ordering::Relaxed,
        );
    }
    cache.load(Ordering::Relaxed)
}

#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(buffer: *mut u8, length: usize, flags: c_uint) -> isize {
    // SAFETY: The caller's promises are those of the system call.
    unsafe {
        syscall(
            libc::SYS_getrandom,
            buffer as c_long,
            length as c_long,
            flags.into(),
            0,
            0,
            0,
        ) as isize
    }
}

// The original is variadic. On x86-64 and AArch64 Linux, its integer arguments arrive like these.
#[unsafe(no_mangle)]
unsafe extern "C" fn syscall(
    number: c_long,
    a: c_long,
    b: c_long,
    c: c_long,
    d: c_long,
    e: c_long,
    f: c_long,
) -> c_long {
    static ORIGINAL: AtomicPtr<c_void> = AtomicPtr::new(std::ptr::null_mut());
    let fill = |random: &mut Random| {
        for offset in 0..b as usize {
            // SAFETY: The caller of `getrandom` passes `b` writable bytes at `a`.
            unsafe { (a as *mut u8).add(offset).write(random.next() as u8) }
        }
    };
    if number == libc::SYS_getrandom && RANDOM.with_borrow_mut(|random| random.as_mut().map(fill)).is_some() {
        return b;
    }
    type Syscall = unsafe extern "C" fn(c_long, ...) -> c_long;
    // SAFETY: The original has this signature, and gets the caller's arguments.
    unsafe { std::mem::transmute::<*mut c_void, Syscall>(original(c"syscall", &ORIGINAL))(number, a, b, c, d, e, f) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn clock_gettime(clock: libc::clockid_t, time: *mut libc::timespec) -> c_int {
    static ORIGINAL: AtomicPtr<c_void> = AtomicPtr::new(std::ptr::null_mut());
    if let (libc::CLOCK_REALTIME, Some(wall)) = (clock, WALL_MS.get()) {
        let played = libc::timespec {
            tv_sec: (wall / 1_000) as i64,
            tv_nsec: (wall % 1_000 * 1_000_000) as i64,
        };
        // SAFETY: The caller passes room for one value.
        unsafe { time.write(played) };
        return 0;
    }
    type ClockGettime = unsafe extern "C" fn(libc::clockid_t, *mut libc::timespec) -> c_int;
    // SAFETY: The original has this signature, and gets the caller's arguments.
    unsafe { std::mem::transmute::<*mut c_void, ClockGettime>(original(c"clock_gettime", &ORIGINAL))(clock, time) }
}

// A played disk is a folder in memory, so nothing else needs to be done.
#[unsafe(no_mangle)]
extern "C" fn fsync(descriptor: c_int) -> c_int {
    crate::durable::note_sync(descriptor);
    0
}

#[unsafe(no_mangle)]
extern "C" fn fdatasync(descriptor: c_int) -> c_int {
    fsync(descriptor)
}

/// Whether the machine whose code runs has a full disk.
static IS_DISK_FULL: AtomicBool = AtomicBool::new(false);

/// Lets the writes of the Raft log, of snapshots and of the record of sessions fail from now on, or no longer.
pub fn set_disk_full(is_full: bool) {
    IS_DISK_FULL.store(is_full, Ordering::SeqCst);
}

fn lacks_room(descriptor: c_int, endings: &[&str]) -> bool {
    let has_ending = |path: std::path::PathBuf| endings.iter().any(|ending| path.to_string_lossy().ends_with(ending));
    IS_DISK_FULL.load(Ordering::SeqCst)
        && std::fs::read_link(format!("/proc/self/fd/{descriptor}")).is_ok_and(has_ending)
}

/// Writes half of the bytes, and then fails like a full disk.
unsafe fn tear(descriptor: c_int, bytes: *const c_void, length: usize) -> isize {
    // SAFETY: The caller passes `length` readable bytes, and each thread has an `errno`.
    unsafe {
        syscall(
            libc::SYS_write,
            descriptor.into(),
            bytes as c_long,
            length as c_long / 2,
            0,
            0,
            0,
        );
        libc::__errno_location().write(libc::ENOSPC);
    }
    -1
}

#[unsafe(no_mangle)]
unsafe extern "C" fn write(descriptor: c_int, bytes: *const c_void, length: usize) -> isize {
    let fails = lacks_room(descriptor, &["/sessions.new", ".tmp"]);
    // SAFETY: The caller's promises are those of the system call.
    unsafe {
        if fails {
            return tear(descriptor, bytes, length);
        }
        syscall(
            libc::SYS_write,
            descriptor.into(),
            bytes as c_long,
            length as c_long,
            0,
            0,
            0,
        ) as isize
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn pwrite64(descriptor: c_int, bytes: *const c_void, length: usize, offset: i64) -> isize {
    let fails = lacks_room(descriptor, &[".wal"]);
    let length = if fails { length / 2 } else { length };
    crate::durable::note_write(descriptor, offset as usize..offset as usize + length);
    // SAFETY: The caller's promises are those of the system call, and each thread has an `errno`.
    unsafe {
        let written = syscall(
            libc::SYS_pwrite64,
            descriptor.into(),
            bytes as c_long,
            length as c_long,
            offset,
            0,
            0,
        );
        if fails {
            libc::__errno_location().write(libc::ENOSPC);
            return -1;
        }
        written as isize
    }
}
