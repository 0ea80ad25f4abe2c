//! The entry point of the `kvstore` binary. The command line is implemented in `kvstore_cli`.

use std::process::ExitCode;

use kvstore_server::monitoring::build_stamp::{self, BuildStamp};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    #[cfg(all(target_env = "gnu", target_feature = "crt-static"))]
    static_libc::use_own_name_lookup();
    allocator::fit_to_available_memory();

    build_stamp::set(BuildStamp {
        time: env!("BUILD_TIME"),
        branch: env!("BUILD_GIT_BRANCH"),
        commit: env!("BUILD_GIT_COMMIT"),
        commit_time: env!("BUILD_GIT_TIME"),
        rustc: env!("BUILD_RUSTC"),
        target: env!("BUILD_TARGET"),
    });
    kvstore_cli::run()
}

/// Configures mimalloc.
#[expect(unsafe_code, reason = "the mimalloc crate does not expose the allocator's options")]
mod allocator {
    use std::ffi::{c_int, c_long};

    /// `mi_option_purge_delay` in mimalloc.h: the milliseconds for which mimalloc keeps freed pages
    /// before it returns them to the kernel.
    const PURGE_DELAY: c_int = 15;

    /// With at least this much memory, a process can afford the default delay.
    const AMPLE_MEMORY_BYTES: u64 = 512 << 20;

    unsafe extern "C" {
        fn mi_option_set_default(option: c_int, value: c_long);
    }

    /// Disables the purge delay in a small container or machine, unless `MIMALLOC_PURGE_DELAY` is set.
    ///
    /// The default of one second saves page faults, but under heavy writes it retains about 100 MiB
    /// that no memory budget covers. A shorter delay is not enough, because a race between a purge and
    /// a concurrent free can stop all delayed purges until some thread exits (libmimalloc-sys 0.1.49).
    /// `tests/system/drills/small_node.py` checks the effect.
    pub(super) fn fit_to_available_memory() {
        if kvstore_config::memory().is_some_and(|memory| memory.bytes < AMPLE_MEMORY_BYTES) {
            // SAFETY: the function is not thread-safe, but no other thread is running yet.
            unsafe { mi_option_set_default(PURGE_DELAY, 0) };
        }
    }
}

/// Used when glibc is linked statically (`scripts/release`, `Dockerfile`).
#[cfg(all(target_env = "gnu", target_feature = "crt-static"))]
#[expect(unsafe_code, reason = "a function of the C library that no crate wraps")]
mod static_libc {
    use std::ffi::{c_char, c_int};

    unsafe extern "C" {
        fn __nss_configure_lookup(database: *const c_char, services: *const c_char) -> c_int;
    }

    /// Resolves host names with /etc/hosts and DNS only, ignoring /etc/nsswitch.conf.
    ///
    /// Otherwise glibc would load the host's NSS modules for other services, such as systemd's
    /// `resolve`. Those modules need the host's glibc, and the process crashes if its version
    /// differs from the statically linked one.
    pub(super) fn use_own_name_lookup() {
        // SAFETY: both strings are NUL-terminated, and no other thread is running yet.
        let status = unsafe { __nss_configure_lookup(c"hosts".as_ptr(), c"files dns".as_ptr()) };
        assert_eq!(status, 0, "glibc supports the `hosts` database and both services");
    }
}
