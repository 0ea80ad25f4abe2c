//! The entry point of the `kvstore` binary. The command line is implemented in `kvstore::cli`.

use std::process::ExitCode;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    #[cfg(all(target_env = "gnu", target_feature = "crt-static"))]
    static_libc::use_own_name_lookup();
    kvstore::cli::run()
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
