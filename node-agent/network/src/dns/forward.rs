//! Asks other servers about names that are not the cluster's, and remembers what they said for a while.

use std::{collections::HashMap, net::IpAddr, time::Duration};

use hickory_proto::{
    op::{Message, ResponseCode},
    rr::{RData, RecordType},
};
use parking_lot::Mutex;
use tokio::{sync::OwnedSemaphorePermit, time::Instant};

use super::upstream::{Transport, Upstreams};

/// Upstream's CoreDNS configuration keeps answers no longer either.
const KEPT_SECONDS_MAX: u32 = 30;
const ENTRIES_MAX: usize = 10_000;

/// Other servers and their recent answers.
#[derive(Debug)]
pub(crate) struct Forwarder {
    upstreams: Upstreams,
    cache: Mutex<HashMap<Key, Kept>>,
}

type Key = (String, RecordType, bool);

#[derive(Debug)]
struct Kept {
    at: Instant,
    until: Instant,
    answer: Message,
}

impl Forwarder {
    pub(crate) fn new(upstreams: Upstreams) -> Forwarder {
        Forwarder { upstreams, cache: Mutex::default() }
    }

    /// The answer to `query` under its own number. The client's `room` is free again while other servers are waited for.
    ///
    /// # Errors
    /// What to tell the client instead.
    pub(crate) async fn ask(&self, query: &Message, client: IpAddr, room: Option<OwnedSemaphorePermit>) -> Result<Message, ResponseCode> {
        let key = key(query);
        if let Some(kept) = key.as_ref().and_then(|key| self.kept(key, query)) {
            return Ok(kept);
        }
        let bytes = query.to_vec().map_err(|_unwritable| ResponseCode::FormErr)?;
        let read = |answer: Vec<u8>| Message::from_vec(&answer).map_err(|_unreadable| ResponseCode::ServFail);
        let mut answer = read(self.upstreams.ask(&bytes, client, Transport::Udp, room).await?)?;
        if answer.metadata.truncation
            && let Ok(whole) = self.upstreams.ask(&bytes, client, Transport::Tcp, None).await.and_then(read)
        {
            answer = whole;
        }
        if let Some(key) = key {
            self.keep(key, &answer);
        }
        Ok(answer)
    }

    fn kept(&self, key: &Key, query: &Message) -> Option<Message> {
        let now = Instant::now();
        let cache = self.cache.lock();
        let kept = cache.get(key).filter(|kept| kept.until > now)?;
        let mut answer = kept.answer.clone();
        let age = u32::try_from(now.duration_since(kept.at).as_secs()).unwrap_or(u32::MAX);
        for record in answer.answers.iter_mut().chain(&mut answer.authorities).chain(&mut answer.additionals) {
            record.decrement_ttl(age);
        }
        answer.metadata.id = query.metadata.id;
        answer.queries.clone_from(&query.queries);
        Some(answer)
    }

    fn keep(&self, key: Key, answer: &Message) {
        let Some(seconds) = lifetime(answer) else { return };
        let now = Instant::now();
        let mut cache = self.cache.lock();
        if cache.len() >= ENTRIES_MAX {
            cache.retain(|_, kept| kept.until > now);
        }
        if cache.len() < ENTRIES_MAX {
            cache.insert(key, Kept { at: now, until: now + Duration::from_secs(u64::from(seconds)), answer: answer.clone() });
        }
    }
}

fn key(query: &Message) -> Option<Key> {
    let [question] = query.queries.as_slice() else { return None };
    let secure = query.edns.as_ref().is_some_and(|edns| edns.flags().dnssec_ok);
    Some((question.name().to_ascii().to_ascii_lowercase(), question.query_type(), secure))
}

/// How many seconds an answer may be kept, if at all.
fn lifetime(answer: &Message) -> Option<u32> {
    let code = answer.metadata.response_code;
    if answer.metadata.truncation || (code != ResponseCode::NoError && code != ResponseCode::NXDomain) {
        return None;
    }
    let positive = answer.answers.iter().map(|record| record.ttl).min();
    let negative = answer.authorities.iter().find_map(|record| match &record.data {
        RData::SOA(soa) => Some(record.ttl.min(soa.minimum)),
        _ => None,
    });
    let seconds = if code == ResponseCode::NoError { positive.or(negative) } else { negative };
    seconds.map(|seconds| seconds.min(KEPT_SECONDS_MAX)).filter(|seconds| *seconds > 0)
}
