//! Forwards queries for names outside the cluster to upstream servers, and caches the responses.

use std::net::IpAddr;
use std::time::Duration;

use hickory_proto::op::{Message, ResponseCode};
use hickory_proto::rr::{RData, RecordType};
use parking_lot::Mutex;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;
use trierarch_primitives::ExpiringCache;

use super::upstream::{Transport, Upstreams};

/// The maximum time for which a response is cached. Kubernetes' CoreDNS configuration has the same limit.
const CACHE_SECONDS_MAX: u32 = 30;
const ENTRIES_MAX: usize = 10_000;

/// The upstream servers and a cache of their responses.
#[derive(Debug)]
pub(crate) struct Forwarder {
    upstreams: Upstreams,
    cache: Mutex<ExpiringCache<Key, CacheEntry>>,
}

type Key = (String, RecordType, bool);

#[derive(Debug)]
struct CacheEntry {
    cached_at: Instant,
    response: Message,
}

impl Forwarder {
    pub(crate) fn new(upstreams: Upstreams) -> Forwarder {
        Forwarder {
            upstreams,
            cache: Mutex::new(ExpiringCache::new(ENTRIES_MAX)),
        }
    }

    /// Returns the response to `query`, with the query's ID. `permit` is released before waiting for upstream servers.
    ///
    /// # Errors
    /// Returns the response code to send to the client instead.
    pub(crate) async fn resolve(
        &self,
        query: &Message,
        client: IpAddr,
        permit: Option<OwnedSemaphorePermit>,
    ) -> Result<Message, ResponseCode> {
        let key = key(query);
        if let Some(cached) = key.as_ref().and_then(|key| self.get_cached(key, query)) {
            return Ok(cached);
        }
        let bytes = query.to_vec().map_err(|_unwritable| ResponseCode::FormErr)?;
        let parse_response =
            |response_bytes: Vec<u8>| Message::from_vec(&response_bytes).map_err(|_unreadable| ResponseCode::ServFail);
        let mut response = parse_response(self.upstreams.forward(&bytes, client, Transport::Udp, permit).await?)?;
        if response.metadata.truncation
            && let Ok(full_response) = self
                .upstreams
                .forward(&bytes, client, Transport::Tcp, None)
                .await
                .and_then(parse_response)
        {
            response = full_response;
        }
        if let Some(key) = key {
            self.insert_cached(key, &response);
        }
        Ok(response)
    }

    fn get_cached(&self, key: &Key, query: &Message) -> Option<Message> {
        let now = Instant::now();
        let cache = self.cache.lock();
        let entry = cache.get(key, now.into_std())?;
        let mut response = entry.response.clone();
        let age = u32::try_from(now.duration_since(entry.cached_at).as_secs()).unwrap_or(u32::MAX);
        for record in response
            .answers
            .iter_mut()
            .chain(&mut response.authorities)
            .chain(&mut response.additionals)
        {
            record.decrement_ttl(age);
        }
        response.metadata.id = query.metadata.id;
        response.queries.clone_from(&query.queries);
        Some(response)
    }

    fn insert_cached(&self, key: Key, upstream_response: &Message) {
        let Some(seconds) = cache_ttl_seconds(upstream_response) else {
            return;
        };
        let now = Instant::now();
        let expires_at = now + Duration::from_secs(u64::from(seconds));
        let entry = CacheEntry {
            cached_at: now,
            response: upstream_response.clone(),
        };
        self.cache.lock().insert(key, entry, expires_at.into_std());
    }
}

fn key(query: &Message) -> Option<Key> {
    let [question] = query.queries.as_slice() else {
        return None;
    };
    let dnssec_ok = query.edns.as_ref().is_some_and(|edns| edns.flags().dnssec_ok);
    Some((
        question.name().to_ascii().to_ascii_lowercase(),
        question.query_type(),
        dnssec_ok,
    ))
}

/// Returns the number of seconds for which a response may be cached, or `None` if it must not be cached.
fn cache_ttl_seconds(response: &Message) -> Option<u32> {
    let code = response.metadata.response_code;
    if response.metadata.truncation || (code != ResponseCode::NoError && code != ResponseCode::NXDomain) {
        return None;
    }
    let positive = response.answers.iter().map(|record| record.ttl).min();
    let negative = response.authorities.iter().find_map(|record| match &record.data {
        RData::SOA(soa) => Some(record.ttl.min(soa.minimum)),
        _ => None,
    });
    let seconds = if code == ResponseCode::NoError {
        positive.or(negative)
    } else {
        negative
    };
    seconds
        .map(|seconds| seconds.min(CACHE_SECONDS_MAX))
        .filter(|seconds| *seconds > 0)
}
