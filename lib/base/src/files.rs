//! How many files and sockets this process may have open.

/// The limit as it is; `None` when the system does not tell.
#[expect(unsafe_code, reason = "the limits of a process have no safe form in std")]
fn read_limit() -> Option<libc::rlimit> {
    let mut limit = libc::rlimit {
        rlim_cur: 0,
        rlim_max: 0,
    };
    // SAFETY: the call writes one `rlimit`, which is ours.
    let read = unsafe { libc::getrlimit(libc::RLIMIT_NOFILE, &raw mut limit) };
    (read == 0).then_some(limit)
}

/// How many the process may have open.
pub fn limit() -> usize {
    let limit = read_limit().and_then(|limit| usize::try_from(limit.rlim_cur).ok());
    limit.unwrap_or(usize::MAX)
}

/// Raises the limit as far as the process may by itself, as Go programs do when they start; the limit then.
///
/// Shells and service managers start programs with 1,024, for the sake of old ones that cannot handle more.
#[expect(unsafe_code, reason = "the limits of a process have no safe form in std")]
pub fn raise_limit() -> usize {
    let Some(limit) = read_limit() else {
        tracing::warn!(error = %std::io::Error::last_os_error(), "cannot read the open file limit");
        return usize::MAX;
    };
    let raised = libc::rlimit {
        rlim_cur: limit.rlim_max,
        ..limit
    };
    // SAFETY: the call reads one `rlimit`, which is ours. Where it fails, the limit stays.
    unsafe { libc::setrlimit(libc::RLIMIT_NOFILE, &raw const raised) };
    self::limit()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_is_raised_as_far_as_it_goes() {
        let raised = raise_limit();
        let limits = std::fs::read_to_string("/proc/self/limits").unwrap();
        let line = limits
            .lines()
            .find_map(|line| line.strip_prefix("Max open files"));
        let mut words = line.unwrap().split_whitespace();
        let (soft, hard) = (words.next().unwrap(), words.next().unwrap());
        assert_eq!((soft, soft), (hard, raised.to_string().as_str()));
    }
}
