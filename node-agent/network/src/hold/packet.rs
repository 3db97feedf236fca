//! A held IPv4 packet.

use std::net::Ipv4Addr;

use crate::Protocol;
use crate::services::rules::Target;

#[derive(Clone, Debug)]
pub struct Packet {
    pub source: (Ipv4Addr, u16),
    pub target: Target,
    pub(super) is_from_node: bool,
    bytes: Vec<u8>,
}

impl Packet {
    /// Reads the addresses of a packet, which may be truncated.
    pub fn parse(bytes: &[u8], is_from_node: bool) -> Option<Self> {
        let header = bytes.first_chunk::<20>()?;
        let ports = bytes.get(header_length(header)..)?.first_chunk::<4>()?;
        let address = |at: usize| Ipv4Addr::new(header[at], header[at + 1], header[at + 2], header[at + 3]);
        let protocol = [Protocol::Tcp, Protocol::Udp, Protocol::Sctp]
            .into_iter()
            .find(|one| one.number() == header[9])?;
        Some(Self {
            source: (address(12), word(ports)),
            target: (address(16), protocol, word(&ports[2..])),
            is_from_node,
            bytes: bytes.to_vec(),
        })
    }

    /// Returns the bytes to send, unless the packet is truncated or SCTP. The checksum is computed here (`Spec:` RFC
    /// 1071), because a sender on the same machine leaves it to the network card.
    pub(super) fn with_checksum(&self) -> Option<Vec<u8>> {
        let mut bytes = self.bytes.get(..word(&self.bytes[2..]).into())?.to_vec();
        let segment = bytes.get_mut(header_length(&self.bytes)..)?;
        let field = match self.target.1 {
            Protocol::Tcp => 16..18,
            Protocol::Udp => 6..8,
            Protocol::Sctp => return None,
        };
        segment.get_mut(field.clone())?.fill(0);
        let words = self.bytes[12..20].chunks(2).chain(segment.chunks(2)).map(word);
        let sum = words.map(usize::from).sum::<usize>() + usize::from(self.target.1.number()) + segment.len();
        segment[field].copy_from_slice(&(!u16::try_from(sum % 0xffff).ok()?).to_be_bytes());
        Some(bytes)
    }
}

fn header_length(packet: &[u8]) -> usize {
    usize::from(packet[0] & 0xf) * 4
}

fn word(bytes: &[u8]) -> u16 {
    u16::from_be_bytes([bytes[0], bytes.get(1).copied().unwrap_or(0)])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_complete_packet_is_sent_and_it_gets_its_checksum() {
        let udp = b"\x45\0\0\x1d\0\0\0\0\x40\x11\0\0\x0a\0\0\x01\x0a\0\0\x02\0\x03\0\x04\0\x09\xaa\xbb\x01";
        let sent = |length| Packet::parse(&udp[..length], false)?.with_checksum();
        assert!((0..udp.len()).all(|length| sent(length).is_none()));
        assert_eq!(sent(udp.len()).unwrap()[26..], [0xea, 0xd2, 1]);
    }
}
