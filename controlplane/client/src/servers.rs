//! The order in which the client tries the masters.

use std::collections::VecDeque;

/// The maximum number of discovered addresses that are kept in addition to the configured ones. Masters are replaced
/// over the years, and each dead address costs a timeout.
const LEARNED_MAX: usize = 9;

/// Base URLs in the order in which they are tried. The list is never empty.
#[derive(Debug)]
pub(crate) struct Servers(VecDeque<String>);

impl Servers {
    pub(crate) fn new(configured: &[String]) -> Option<Self> {
        (!configured.is_empty()).then(|| Self(configured.iter().cloned().collect()))
    }

    pub(crate) fn first(&self) -> &str {
        &self.0[0]
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    /// Moves a server to the start of the list.
    pub(crate) fn prefer(&mut self, server: &str) {
        self.0.retain(|known| known != server);
        self.0.push_front(server.to_owned());
    }

    pub(crate) fn all(&self) -> Vec<String> {
        self.0.iter().cloned().collect()
    }

    /// Moves a server to the end of the list. It takes the server's name so that many requests that see the same
    /// failure do not skip the next server.
    pub(crate) fn mark_failed(&mut self, server: &str) {
        if let Some(failed) = self
            .0
            .iter()
            .position(|known| known == server)
            .and_then(|index| self.0.remove(index))
        {
            self.0.push_back(failed);
        }
    }

    /// Reorders the list: first the current server, then `live_servers`, then the remaining known servers, which may
    /// only be down temporarily.
    pub(crate) fn learn(&mut self, live_servers: &[String], configured: &[String]) {
        let known = std::mem::take(&mut self.0);
        let mut learned_count = 0;
        for server in known.iter().take(1).chain(live_servers).chain(&known) {
            let is_learned = !configured.contains(server);
            if !self.0.contains(server) && (!is_learned || learned_count < LEARNED_MAX) {
                learned_count += usize::from(is_learned);
                self.0.push_back(server.clone());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(text: &str) -> Vec<String> {
        text.split(' ').map(str::to_owned).collect()
    }

    #[test]
    fn concurrent_failures_fail_over_to_the_same_server() {
        let mut servers = Servers::new(&list("a b c")).unwrap();
        (0..3).for_each(|_| servers.mark_failed("a"));
        assert_eq!(servers.all(), list("b c a"));
    }

    #[test]
    fn live_masters_come_before_those_that_are_down() {
        let configured = list("a");
        let mut servers = Servers::new(&configured).unwrap();
        servers.learn(&list("c a b"), &configured);
        assert_eq!(servers.all(), list("a c b"));
        servers.learn(&list("b d"), &configured);
        assert_eq!(servers.all(), list("a b d c"));
    }

    #[test]
    fn evicts_old_discovered_servers_but_keeps_configured_ones() {
        let configured = list("a b");
        let mut servers = Servers::new(&configured).unwrap();
        (0..100).for_each(|number| servers.learn(&[number.to_string()], &configured));
        assert_eq!(servers.all(), list("a 99 98 97 96 95 94 93 92 91 b"));
    }
}
