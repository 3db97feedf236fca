//! Builds responses to queries for the cluster's own names. Does no I/O.

use hickory_proto::op::{Edns, Message, MessageType, OpCode, ResponseCode};
use hickory_proto::rr::rdata::{CNAME, PTR, SOA, SRV, TXT};
use hickory_proto::rr::{DNSClass, Name, RData, Record, RecordType};

use super::zone::{Data, Found, ZoneOf};
use crate::{AnyAddress, Family};

pub use crate::deprecated::dns_answer::*;

/// The maximum size of a UDP response in bytes, even if the client accepts more.
pub(crate) const PAYLOAD_MAX: u16 = 1232;

/// How to handle a query.
#[derive(Debug)]
pub enum Decision {
    /// The response is complete.
    Reply(Message),
    /// The name belongs to another server.
    Forward,
    /// The response so far is a CNAME. The records of its target must be added if they can be resolved.
    Follow {
        reply: Message,
        target: Name,
        kind: RecordType,
    },
}

/// Decides how to handle `query`.
pub(crate) fn decide_of(zone: &ZoneOf<impl AnyAddress>, query: &Message, ttl_seconds: u32) -> Decision {
    let mut reply = reply_to(query);
    if query.metadata.op_code != OpCode::Query {
        reply.metadata.response_code = ResponseCode::NotImp;
        return Decision::Reply(reply);
    }
    let [question] = query.queries.as_slice() else {
        reply.metadata.response_code = ResponseCode::FormErr;
        return Decision::Reply(reply);
    };
    let class = question.query_class();
    if class != DNSClass::IN && class != DNSClass::ANY {
        return Decision::Forward;
    }
    let (name, kind) = (question.name().clone(), question.query_type());
    let records = match zone.find(&name.to_ascii()) {
        Found::Elsewhere => return Decision::Forward,
        Found::Missing => {
            reply.metadata.response_code = ResponseCode::NXDomain;
            Vec::new()
        }
        Found::Records(records) => records,
    };
    reply.metadata.authoritative = true;
    let alias = records.iter().find_map(|data| {
        if let Data::Cname(target) = data {
            name_of(target)
        } else {
            None
        }
    });
    for data in &records {
        let wanted = kind == RecordType::ANY || kind == kind_of(data) || matches!(data, Data::Cname(_));
        if let Some(rdata) = wanted.then(|| rdata_of(data)).flatten() {
            reply.add_answer(Record::from_rdata(name.clone(), ttl_seconds, rdata));
        }
    }
    let apex = name_of(zone.domain());
    if let (RecordType::SOA, Some(true)) = (kind, apex.as_ref().map(|apex| *apex == name)) {
        reply.answers.extend(soa(zone, ttl_seconds));
    }
    for target in records.iter().filter_map(|data| {
        if let Data::Srv { target, .. } = data {
            Some(target)
        } else {
            None
        }
    }) {
        if kind == RecordType::SRV
            && let (Found::Records(found), Some(owner)) = (zone.find(target), name_of(target))
        {
            let addresses = found
                .iter()
                .filter(|data| matches!(data, Data::A(_)))
                .filter_map(rdata_of);
            reply
                .additionals
                .extend(addresses.map(|rdata| Record::from_rdata(owner.clone(), ttl_seconds, rdata)));
        }
    }
    match alias {
        Some(target) if kind != RecordType::CNAME && kind != RecordType::ANY => {
            Decision::Follow { reply, target, kind }
        }
        _ => {
            if reply.answers.is_empty() {
                reply.authorities.extend(soa(zone, ttl_seconds));
            }
            Decision::Reply(reply)
        }
    }
}

/// Returns an empty response to `query` with the same ID and question, and with EDNS if the query has it.
pub(crate) fn reply_to(query: &Message) -> Message {
    let mut reply = Message::new(query.metadata.id, MessageType::Response, query.metadata.op_code);
    reply.metadata.recursion_desired = query.metadata.recursion_desired;
    reply.metadata.recursion_available = true;
    reply.queries.clone_from(&query.queries);
    if query.edns.is_some() {
        let mut edns = Edns::new();
        edns.set_max_payload(PAYLOAD_MAX);
        reply.set_edns(edns);
    }
    reply
}

/// Encodes a response. If `is_udp`, it is truncated to the records that fit the client's size limit, and the client
/// must retry over TCP for the rest.
pub(crate) fn encode(query: &Message, reply: &Message, is_udp: bool) -> Option<Vec<u8>> {
    let bytes = reply.to_vec().ok()?;
    let limit = usize::from(if query.edns.is_some() {
        query.max_payload().clamp(512, PAYLOAD_MAX)
    } else {
        512
    });
    if !is_udp || bytes.len() <= limit {
        return Some(bytes);
    }
    // Spec: RFC 2181, 9. Optional records are dropped without setting the TC bit, so the client does not retry over
    // TCP.
    let mut essential = reply.clone();
    essential.additionals.clear();
    if !essential.answers.is_empty() {
        essential.authorities.clear();
    }
    if let Some(bytes) = essential.to_vec().ok().filter(|bytes| bytes.len() <= limit) {
        return Some(bytes);
    }
    let encode_truncated = |answers: usize| {
        let mut part = reply.truncate();
        part.answers.extend(reply.answers.iter().take(answers).cloned());
        part.to_vec().ok().filter(|bytes| bytes.len() <= limit)
    };
    let (mut fitting_count, mut too_many) = (0, reply.answers.len() + 1);
    while fitting_count + 1 < too_many {
        let middle = usize::midpoint(fitting_count, too_many);
        if encode_truncated(middle).is_some() {
            fitting_count = middle;
        } else {
            too_many = middle;
        }
    }
    encode_truncated(fitting_count)
}

fn name_of(text: &str) -> Option<Name> {
    Name::from_ascii(format!("{text}.")).ok()
}

fn kind_of(data: &Data<impl AnyAddress>) -> RecordType {
    match data {
        Data::A(ip) => Family::of(*ip).select(RecordType::A, RecordType::AAAA),
        Data::Cname(_) => RecordType::CNAME,
        Data::Srv { .. } => RecordType::SRV,
        Data::Ptr(_) => RecordType::PTR,
        Data::Txt(_) => RecordType::TXT,
    }
}

fn rdata_of(data: &Data<impl AnyAddress>) -> Option<RData> {
    Some(match data {
        Data::A(ip) => RData::from(ip.to_ip()),
        Data::Cname(target) => RData::CNAME(CNAME(name_of(target)?)),
        Data::Srv { port, target } => RData::SRV(SRV::new(0, 100, *port, name_of(target)?)),
        Data::Ptr(target) => RData::PTR(PTR(name_of(target)?)),
        Data::Txt(text) => RData::TXT(TXT::new(vec![text.clone()])),
    })
}

fn soa(zone: &ZoneOf<impl AnyAddress>, ttl_seconds: u32) -> Option<Record> {
    let apex = name_of(zone.domain())?;
    let (server, contact) = (
        name_of(&format!("ns.dns.{}", zone.domain()))?,
        name_of(&format!("hostmaster.{}", zone.domain()))?,
    );
    Some(Record::from_rdata(
        apex,
        ttl_seconds,
        RData::SOA(SOA::new(server, contact, 1, 7200, 1800, 86400, ttl_seconds)),
    ))
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;
    use std::sync::Arc;

    use hickory_proto::op::Query;
    use hickory_proto::rr::rdata::A;

    use super::*;
    use crate::dns::zone::Zone;
    use crate::{Service, ServiceKey, ServiceSnapshot};

    fn resolve(name: &str, kind: RecordType) -> Message {
        let web = Service {
            cluster_ips: vec![Ipv4Addr::new(10, 96, 7, 7)],
            ..Service::default()
        };
        let snapshot = ServiceSnapshot {
            services: [(ServiceKey::new("shop", "web"), Arc::new(web))].into(),
        };
        let mut query = Message::query();
        query.add_query(Query::query(Name::from_ascii(name).unwrap(), kind));
        match decide_of(&Zone::new("cluster.local", Arc::new(snapshot)), &query, 5) {
            Decision::Reply(reply) => reply,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn an_existing_name_without_the_record_type_is_not_nxdomain() {
        let found = resolve("web.shop.svc.cluster.local.", RecordType::A);
        assert_eq!(
            (
                found.metadata.response_code,
                found.answers.len(),
                found.metadata.authoritative
            ),
            (ResponseCode::NoError, 1, true)
        );
        let empty = resolve("web.shop.svc.cluster.local.", RecordType::AAAA);
        assert_eq!(
            (empty.metadata.response_code, empty.answers.len()),
            (ResponseCode::NoError, 0)
        );
        assert_eq!(empty.authorities[0].record_type(), RecordType::SOA);
        let missing = resolve("nobody.shop.svc.cluster.local.", RecordType::A);
        assert_eq!(missing.metadata.response_code, ResponseCode::NXDomain);
        assert_eq!(missing.authorities[0].record_type(), RecordType::SOA);
        assert_eq!(resolve("cluster.local.", RecordType::SOA).answers.len(), 1);
    }

    #[test]
    fn a_large_udp_response_is_truncated() {
        let (query, mut reply) = (Message::query(), resolve("web.shop.svc.cluster.local.", RecordType::A));
        for n in 0..100 {
            reply.add_answer(Record::from_rdata(
                name_of("web.shop.svc.cluster.local").unwrap(),
                5,
                RData::A(A(Ipv4Addr::new(10, 0, 0, n))),
            ));
        }
        let bytes = encode(&query, &reply, true).unwrap();
        let truncated = Message::from_vec(&bytes).unwrap();
        assert!(truncated.metadata.truncation && truncated.answers == reply.answers[..truncated.answers.len()]);
        assert!(
            (512 - 16..=512).contains(&bytes.len()),
            "{} bytes: not one more record fits",
            bytes.len()
        );
        assert_eq!(
            Message::from_vec(&encode(&query, &reply, false).unwrap())
                .unwrap()
                .answers
                .len(),
            101
        );
    }

    #[test]
    fn additional_records_are_dropped_without_truncation() {
        let (query, mut reply) = (Message::query(), resolve("web.shop.svc.cluster.local.", RecordType::A));
        reply.additionals = vec![reply.answers[0].clone(); 100];
        let sent = Message::from_vec(&encode(&query, &reply, true).unwrap()).unwrap();
        assert_eq!(
            (sent.metadata.truncation, sent.answers.len(), sent.additionals.len()),
            (false, 1, 0)
        );
    }

    #[test]
    fn edns_and_tcp_carry_as_many_addresses_as_they_can() {
        let (mut query, mut reply) = (Message::query(), resolve("web.shop.svc.cluster.local.", RecordType::A));
        reply.answers = vec![reply.answers[0].clone(); 5000];
        let mut edns = Edns::new();
        edns.set_max_payload(4096);
        query.set_edns(edns);
        for (is_udp, limit) in [(true, usize::from(PAYLOAD_MAX)), (false, 65_535)] {
            let bytes = encode(&query, &reply, is_udp).unwrap();
            assert!((limit - 64..=limit).contains(&bytes.len()), "{} bytes", bytes.len());
            assert!(Message::from_vec(&bytes).unwrap().metadata.truncation);
        }
    }
}
