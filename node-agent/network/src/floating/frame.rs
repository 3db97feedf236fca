//! The Ethernet frames of floating addresses: ordinary ARP, and the reports that candidates exchange.
//!
//! A report is an ARP packet with the experimental operation 24, which other hosts ignore. After the usual 28 bytes it
//! has [`MAGIC`], the group (8 bytes), a count (1 byte), and for each address 7 bytes: the address, the [`Intent`] with
//! the fallback flag in its top bit, and the rank. Receivers skip unknown intents and trailing bytes.

use std::net::Ipv4Addr;

use crate::link::Mac;

/// The number of entries that fit into an MTU of 1280 bytes.
pub(super) const ENTRIES_MAX: usize = 176;
const BROADCAST: Mac = [0xff; 6];
/// The EtherType, and the ARP header for IPv4 over Ethernet up to the low byte of the operation.
const HEADER: [u8; 9] = [8, 6, 0, 1, 8, 0, 6, 4, 0];
const REQUEST: u8 = 1;
const REPLY: u8 = 2;
const REPORT: u8 = 24;
const MAGIC: &[u8] = b"tri1";
const FALLBACK: u8 = 0x80;

/// How suitable a machine is for an address.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Candidate {
    /// The lowest rank gets a vacant address. The MAC address breaks a tie.
    pub rank: u16,
    /// Whether the machine gives way to every candidate that is not a fallback, even while it holds the address.
    pub fallback: bool,
}

/// What the sender of a report does with an address, in order of precedence.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Intent {
    Hold,
    /// Claims an address that the sender held before it was paused or restarted.
    Reclaim,
    Claim,
    Release,
}

pub(super) type Entry = (Ipv4Addr, Intent, Candidate);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Frame {
    /// A probe if `sender` is 0.0.0.0, and an announcement if it equals `target`.
    Request {
        sender: Ipv4Addr,
        target: Ipv4Addr,
    },
    Reply {
        sender: Ipv4Addr,
        target: Ipv4Addr,
        to: Mac,
    },
    Report(Vec<Entry>),
}

impl Frame {
    pub(super) fn encode(&self, from: Mac, group: u64) -> Vec<u8> {
        let (operation, sender, target, to) = match *self {
            Frame::Request { sender, target } => (REQUEST, sender, target, None),
            Frame::Reply { sender, target, to } => (REPLY, sender, target, Some(to)),
            Frame::Report(_) => (REPORT, Ipv4Addr::UNSPECIFIED, Ipv4Addr::UNSPECIFIED, None),
        };
        let mut bytes = [&to.unwrap_or(BROADCAST)[..], &from, &HEADER, &[operation]].concat();
        bytes.extend([&from[..], &sender.octets(), &to.unwrap_or_default(), &target.octets()].concat());
        if let Frame::Report(entries) = self {
            let count = u8::try_from(entries.len()).expect("a report has at most ENTRIES_MAX entries");
            bytes.extend([MAGIC, &group.to_be_bytes(), &[count]].concat());
            for &(address, intent, candidate) in entries {
                bytes.extend(address.octets());
                bytes.push(intent as u8 | if candidate.fallback { FALLBACK } else { 0 });
                bytes.extend(candidate.rank.to_be_bytes());
            }
        }
        bytes
    }

    /// Returns the frame and its sender, unless it is malformed or a report of another group.
    pub(super) fn decode(bytes: &[u8], group: u64) -> Option<(Mac, Frame)> {
        let (&operation, rest) = bytes.get(12..)?.strip_prefix(&HEADER)?.split_first()?;
        let (&from, rest) = rest.split_first_chunk()?;
        let (&sender, rest) = rest.split_first_chunk::<4>()?;
        let (&to, rest) = rest.split_first_chunk()?;
        let (&target, rest) = rest.split_first_chunk::<4>()?;
        let (sender, target) = (sender.into(), target.into());
        let frame = match operation {
            REQUEST => Frame::Request { sender, target },
            REPLY => Frame::Reply { sender, target, to },
            REPORT => {
                let (&count, rest) = rest
                    .strip_prefix(MAGIC)?
                    .strip_prefix(&group.to_be_bytes())?
                    .split_first()?;
                Frame::Report(
                    rest.as_chunks()
                        .0
                        .get(..count.into())?
                        .iter()
                        .filter_map(entry)
                        .collect(),
                )
            }
            _ => return None,
        };
        Some((from, frame))
    }
}

fn entry(&[address @ .., flags, high, low]: &[u8; 7]) -> Option<Entry> {
    let intents = [Intent::Hold, Intent::Reclaim, Intent::Claim, Intent::Release];
    let candidate = Candidate {
        rank: u16::from_be_bytes([high, low]),
        fallback: flags & FALLBACK != 0,
    };
    Some((address.into(), *intents.get(usize::from(flags & !FALLBACK))?, candidate))
}

/// Hashes a group's name with FNV-1a, which is the same in every release.
pub(super) fn group_id(name: &str) -> u64 {
    crate::services::rules::hash(name.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_keeps_its_format_and_is_read_only_whole_and_by_its_group() {
        let candidate = Candidate {
            rank: 258,
            fallback: true,
        };
        let report = Frame::Report(vec![(Ipv4Addr::new(10, 0, 0, 9), Intent::Claim, candidate)]);
        let group = group_id("a");
        let mut bytes = report.encode([2; 6], group);
        assert_eq!(
            &bytes[42..],
            b"tri1\xaf\x63\xdc\x4c\x86\x01\xec\x8c\x01\x0a\0\0\x09\x82\x01\x02"
        );
        assert!((0..bytes.len()).all(|length| Frame::decode(&bytes[..length], group).is_none()));
        bytes.extend([0; 20]);
        assert_eq!(Frame::decode(&bytes, group), Some(([2; 6], report)));
        assert_eq!(Frame::decode(&bytes, group_id("b")), None);
    }
}
