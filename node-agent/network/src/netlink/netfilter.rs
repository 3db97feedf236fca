//! Requests to the netfilter subsystems: nf_tables batches and the conntrack table.

use nix::sys::socket::setsockopt;
use nix::sys::socket::sockopt::SndBufForce;

use super::{Netlink, NetlinkError, attributes, split};

const SUBSYSTEM_CONNTRACK: u8 = 1;
const SUBSYSTEM_NFTABLES: u8 = 10;
const BATCH_BEGIN: u16 = 0x10;
const BATCH_END: u16 = 0x11;
const NLMSG_ERROR: u16 = 2;
const NLMSG_DONE: u16 = 3;
const NLM_F_REQUEST: u16 = 1;
const NLM_F_ACK: u16 = 4;
const NLM_F_DUMP: u16 = 0x300;
const GET_CONNECTION: u8 = 1;
const DELETE_CONNECTION: u8 = 2;
const AF_INET: u8 = 2;
/// The combined length in bytes of the netlink header and the netfilter header.
const HEADERS_BYTES: usize = 20;

/// A UDP flow in the conntrack table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct UdpFlow {
    /// The original destination of the flow.
    pub(crate) destination: (std::net::Ipv4Addr, u16),
    /// The source address of reply packets.
    pub(crate) reply_source: (std::net::Ipv4Addr, u16),
    tuple: Vec<u8>,
    id: Vec<u8>,
}

impl Netlink {
    /// Applies nf_tables messages as one atomic transaction.
    pub(crate) fn transact(
        &mut self,
        what: &str,
        messages: &[crate::services::wire::Message],
    ) -> Result<(), NetlinkError> {
        let begin = self.next_sequence();
        let mut batch = Vec::new();
        push_message(
            &mut batch,
            BATCH_BEGIN,
            NLM_F_REQUEST,
            begin,
            0,
            u16::from(SUBSYSTEM_NFTABLES),
            &[],
        );
        let mut last = begin;
        for (n, message) in messages.iter().enumerate() {
            last = self.next_sequence();
            let kind = u16::from(SUBSYSTEM_NFTABLES) << 8 | u16::from(message.kind);
            let ack = if n + 1 == messages.len() { NLM_F_ACK } else { 0 };
            push_message(
                &mut batch,
                kind,
                NLM_F_REQUEST | message.flags | ack,
                last,
                AF_INET,
                0,
                &message.attributes,
            );
        }
        let end = self.next_sequence();
        push_message(
            &mut batch,
            BATCH_END,
            NLM_F_REQUEST,
            end,
            0,
            u16::from(SUBSYSTEM_NFTABLES),
            &[],
        );
        // A batch is one datagram, and must fit the send buffer. If that cannot be enlarged, sending reports the error.
        if batch.len() > 64 << 10 {
            let _ = setsockopt(&self.socket, SndBufForce, &batch.len());
        }
        self.send(&batch)?;
        self.read_batch_result(what, begin, last)
    }

    /// Reads the result of a batch. The kernel responds to each failed message, always to the last message, and to the
    /// first if it rejects the whole batch.
    fn read_batch_result(&mut self, what: &str, begin: u32, last: u32) -> Result<(), NetlinkError> {
        let mut first_error = None;
        loop {
            let bytes = self.receive()?;
            for message in split(&bytes)? {
                let (kind, sequence) = header(message);
                if kind != NLMSG_ERROR || !(begin..=last).contains(&sequence) {
                    continue;
                }
                let result = super::ack_result(what, error_code(message));
                let failed = result.is_err();
                first_error = first_error.or(result.err());
                if sequence == last || (sequence == begin && failed) {
                    return first_error.map_or(Ok(()), Err);
                }
            }
        }
    }

    /// Returns whether the IPv4 family has a table with this name.
    pub(crate) fn has_table(&mut self, name: &str) -> Result<bool, NetlinkError> {
        const GET_TABLE: u16 = 1;
        const TABLE_NAME: u16 = 1;
        let (sequence, mut attributes, mut request) = (self.next_sequence(), attributes::Writer::default(), Vec::new());
        attributes.text(TABLE_NAME, name);
        let kind = u16::from(SUBSYSTEM_NFTABLES) << 8 | GET_TABLE;
        push_message(
            &mut request,
            kind,
            NLM_F_REQUEST | NLM_F_ACK,
            sequence,
            AF_INET,
            0,
            &attributes.finish(),
        );
        self.send(&request)?;
        match self.read_batch_result("look up a table", sequence, sequence) {
            Err(NetlinkError::Refused { source, .. }) if source.kind() == std::io::ErrorKind::NotFound => Ok(false),
            result => result.map(|()| true),
        }
    }

    /// Returns all IPv4 UDP flows.
    pub(crate) fn udp_flows(&mut self) -> Result<Vec<UdpFlow>, NetlinkError> {
        self.flows(udp_flow)
    }

    /// Binds the socket to an NFLOG group. It then receives the first 2 KiB of each packet that is logged there.
    pub(crate) fn into_log(mut self, group: u16) -> Result<netlink_sys::Socket, NetlinkError> {
        const CONFIGURE_LOG: u16 = 0x401;
        const BIND: (u16, &[u8]) = (1, &[1]);
        const COPY_PACKETS: (u16, &[u8]) = (2, &[0, 0, 8, 0, 2, 0]);
        let (sequence, mut attributes, mut request) = (self.next_sequence(), attributes::Writer::default(), Vec::new());
        for (kind, value) in [BIND, COPY_PACKETS] {
            attributes.bytes(kind, value);
        }
        push_message(
            &mut request,
            CONFIGURE_LOG,
            NLM_F_REQUEST | NLM_F_ACK,
            sequence,
            AF_INET,
            group,
            &attributes.finish(),
        );
        self.send(&request)?;
        self.read_batch_result("bind an NFLOG group", sequence, sequence)?;
        Ok(self.socket)
    }

    /// Returns what `parse` makes of the attributes of each IPv4 flow.
    pub(crate) fn flows<T>(&mut self, parse: fn(&[u8]) -> Option<T>) -> Result<Vec<T>, NetlinkError> {
        let sequence = self.next_sequence();
        let mut request = Vec::new();
        let kind = u16::from(SUBSYSTEM_CONNTRACK) << 8 | u16::from(GET_CONNECTION);
        push_message(
            &mut request,
            kind,
            NLM_F_REQUEST | NLM_F_DUMP,
            sequence,
            AF_INET,
            0,
            &[],
        );
        self.send(&request)?;
        let mut flows = Vec::new();
        loop {
            let bytes = self.receive()?;
            for message in split(&bytes)? {
                match header(message) {
                    (_, other) if other != sequence => {}
                    (NLMSG_DONE, _) => return Ok(flows),
                    (NLMSG_ERROR, _) => super::ack_result("list connections", error_code(message))?,
                    _ => flows.extend(message.get(HEADERS_BYTES..).and_then(parse)),
                }
            }
        }
    }

    /// Deletes a flow from the conntrack table. Succeeds if it is already gone.
    pub(crate) fn delete_flow(&mut self, flow: &UdpFlow) -> Result<(), NetlinkError> {
        let sequence = self.next_sequence();
        let mut attributes = attributes::Writer::default();
        attributes.nested_bytes(1, &flow.tuple);
        attributes.bytes(12, &flow.id);
        let mut request = Vec::new();
        let kind = u16::from(SUBSYSTEM_CONNTRACK) << 8 | u16::from(DELETE_CONNECTION);
        push_message(
            &mut request,
            kind,
            NLM_F_REQUEST | NLM_F_ACK,
            sequence,
            AF_INET,
            0,
            &attributes.finish(),
        );
        self.send(&request)?;
        match self.read_batch_result("delete a conntrack entry", sequence, sequence) {
            Err(e) if e.errno() == Some(libc::ENOENT) => Ok(()),
            other => other,
        }
    }
}

fn push_message(
    bytes: &mut Vec<u8>,
    kind: u16,
    flags: u16,
    sequence: u32,
    family: u8,
    resource: u16,
    attributes: &[u8],
) {
    let length = u32::try_from(HEADERS_BYTES + attributes.len()).expect("a message is far below 4 GiB");
    bytes.extend(length.to_ne_bytes());
    bytes.extend(kind.to_ne_bytes());
    bytes.extend(flags.to_ne_bytes());
    bytes.extend(sequence.to_ne_bytes());
    bytes.extend(0u32.to_ne_bytes());
    bytes.extend([family, 0]);
    bytes.extend(resource.to_be_bytes());
    bytes.extend(attributes);
}

fn header(message: &[u8]) -> (u16, u32) {
    let kind = u16::from_ne_bytes(
        message[4..6]
            .try_into()
            .expect("split rejects messages that are shorter than a header"),
    );
    let sequence = u32::from_ne_bytes(
        message[8..12]
            .try_into()
            .expect("split rejects messages that are shorter than a header"),
    );
    (kind, sequence)
}

fn error_code(message: &[u8]) -> Option<std::num::NonZeroI32> {
    let code = message.get(16..20)?.try_into().ok()?;
    std::num::NonZeroI32::new(i32::from_ne_bytes(code))
}

fn udp_flow(bytes: &[u8]) -> Option<UdpFlow> {
    const UDP: u8 = 17;
    let (original, reply) = (attributes::find(bytes, 1)?, attributes::find(bytes, 2)?);
    let protocol = attributes::find(attributes::find(original, 2)?, 1)?;
    if protocol != [UDP] {
        return None;
    }
    let address = |tuple: &[u8], ip_kind: u16, port_kind: u16| {
        let ip: [u8; 4] = attributes::find(attributes::find(tuple, 1)?, ip_kind)?
            .try_into()
            .ok()?;
        let port: [u8; 2] = attributes::find(attributes::find(tuple, 2)?, port_kind)?
            .try_into()
            .ok()?;
        Some((std::net::Ipv4Addr::from(ip), u16::from_be_bytes(port)))
    };
    Some(UdpFlow {
        destination: address(original, 2, 3)?,
        reply_source: address(reply, 1, 2)?,
        tuple: original.to_vec(),
        id: attributes::find(bytes, 12)?.to_vec(),
    })
}
