//! The fully qualified name of this machine.

use std::ffi::{CStr, CString};

use nix::libc;

/// Returns the resolver's canonical name for `host_name` if that adds a domain to it, as in a Kubernetes StatefulSet, and
/// otherwise `host_name`. Kafka advertises the canonical name too. Blocks on DNS.
pub(crate) fn qualified_host_name(host_name: String) -> String {
    canonical_name(&host_name).filter(|name| name.starts_with(&format!("{host_name}."))).unwrap_or(host_name)
}

fn canonical_name(host: &str) -> Option<String> {
    let host = CString::new(host).ok()?;
    // SAFETY: All zeros is a valid `addrinfo`.
    let hints = libc::addrinfo { ai_flags: libc::AI_CANONNAME, ..unsafe { std::mem::zeroed() } };
    let mut found = std::ptr::null_mut();
    // SAFETY: The host is a C string, the service may be null, and the other arguments are valid locals.
    if unsafe { libc::getaddrinfo(host.as_ptr(), std::ptr::null(), &raw const hints, &raw mut found) } != 0 {
        return None;
    }
    // SAFETY: On success, the list has an element, whose name is null or a C string. It is copied before the list is freed.
    unsafe {
        let name = (*found).ai_canonname;
        let name = (!name.is_null()).then(|| CStr::from_ptr(name).to_string_lossy().into_owned());
        libc::freeaddrinfo(found);
        name
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_without_a_domain_is_kept() {
        assert_eq!(canonical_name("127.0.0.1").as_deref(), Some("127.0.0.1"));
        assert_eq!(qualified_host_name("127.0.0.1".into()), "127.0.0.1");
    }
}
