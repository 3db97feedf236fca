//! Counts the placed pods that are parsed or examined, so that tests can check costs without measuring time.

#[cfg(test)]
thread_local!(static PODS: std::cell::Cell<usize> = const { std::cell::Cell::new(0) });

#[cfg(not(test))]
pub(crate) fn count(_pods: usize) {}

#[cfg(test)]
pub(crate) fn count(pods: usize) {
    PODS.set(PODS.get() + pods);
}

/// Returns this thread's count since the last call.
#[cfg(test)]
pub(crate) fn take() -> usize {
    PODS.take()
}
