//! A DNS client and server for tests.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream, UdpSocket};
use std::thread;

use hickory_proto::op::{Message, Query};
use hickory_proto::rr::rdata::A;
use hickory_proto::rr::{Name, RData, Record, RecordType};

use super::Space;

pub(crate) fn query(name: &str, kind: RecordType) -> Message {
    let mut query = Message::query();
    query.metadata.recursion_desired = true;
    query.add_query(Query::query(Name::from_ascii(name).unwrap(), kind));
    query
}

/// Sends a query from the namespace `from` to port 53 of `server` and returns the response.
pub(crate) fn ask(from: &Space, server: Ipv4Addr, query: &Message, by_tcp: bool) -> Message {
    let bytes = query.to_vec().unwrap();
    if by_tcp {
        let mut stream = from.connect(server, 53).unwrap();
        write_framed(&mut stream, &bytes);
        return Message::from_vec(&read_framed(&mut stream)).unwrap();
    }
    let socket = from.udp_socket();
    socket.connect((server, 53)).unwrap();
    socket.send(&bytes).unwrap();
    let mut buffer = [0; 4096];
    let length = socket.recv(&mut buffer).unwrap();
    Message::from_vec(&buffer[..length]).unwrap()
}

pub(crate) fn addresses(response: &Message) -> Vec<Ipv4Addr> {
    let mut found: Vec<Ipv4Addr> = response
        .answers
        .iter()
        .filter_map(|record| {
            if let RData::A(A(ip)) = record.data {
                Some(ip)
            } else {
                None
            }
        })
        .collect();
    found.sort();
    found
}

/// Builds a response from a query and a flag that is true for TCP.
pub(crate) trait Responder: Fn(&Message, bool) -> Message + Send + Clone + 'static {}
impl<F: Fn(&Message, bool) -> Message + Send + Clone + 'static> Responder for F {}

/// Starts a name server on port 53 of `address` in `space`.
pub(crate) fn serve(space: &Space, address: &str, responder: impl Responder) {
    let (tcp, udp) = space.run(|| {
        (
            TcpListener::bind((address, 53)).unwrap(),
            UdpSocket::bind((address, 53)).unwrap(),
        )
    });
    let udp_responder = responder.clone();
    thread::spawn(move || {
        let mut buffer = [0; 4096];
        while let Ok((length, from)) = udp.recv_from(&mut buffer) {
            let query = Message::from_vec(&buffer[..length]).unwrap();
            udp.send_to(&udp_responder(&query, false).to_vec().unwrap(), from)
                .unwrap();
        }
    });
    thread::spawn(move || {
        while let Ok((mut stream, _)) = tcp.accept() {
            let query = Message::from_vec(&read_framed(&mut stream)).unwrap();
            write_framed(&mut stream, &responder(&query, true).to_vec().unwrap());
        }
    });
}

/// Returns a responder that resolves every name to `192.0.2.LAST`.
pub(crate) fn always(last: u8) -> impl Responder {
    move |query: &Message, _by_tcp: bool| {
        let mut response = query.clone().into_response();
        let name = response.queries[0].name().clone();
        response.add_answer(Record::from_rdata(
            name,
            60,
            RData::A(A(Ipv4Addr::new(192, 0, 2, last))),
        ));
        response
    }
}

fn write_framed(stream: &mut TcpStream, bytes: &[u8]) {
    stream
        .write_all(&[u16::try_from(bytes.len()).unwrap().to_be_bytes().as_slice(), bytes].concat())
        .unwrap();
}

fn read_framed(stream: &mut TcpStream) -> Vec<u8> {
    let mut length = [0; 2];
    stream.read_exact(&mut length).unwrap();
    let mut bytes = vec![0; usize::from(u16::from_be_bytes(length))];
    stream.read_exact(&mut bytes).unwrap();
    bytes
}
