//! Decodes DNS queries and encodes responses (RFC 1035).

use hickory_proto::op::{Edns, Message, MessageType, Metadata, OpCode, Query, ResponseCode};
use hickory_proto::rr::Record;

/// The maximum size of a UDP response, for clients that accept more than the 512 bytes of RFC 1035. Larger ones may be
/// lost in transit (DNS Flag Day 2020).
const DATAGRAM_BYTES: u16 = 1232;

/// The contents of a DNS response.
#[derive(Debug, Default)]
pub(crate) struct Answer {
    pub(crate) code: ResponseCode,
    pub(crate) records: Vec<Record>,
    /// The SOA record of a negative answer, which lets clients cache it (RFC 2308).
    pub(crate) soa: Option<Box<Record>>,
    /// Records that the client will probably query next.
    pub(crate) additionals: Vec<Record>,
}

/// The transport of a query and its response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Transport {
    Datagram,
    Connection,
}

impl Answer {
    /// A temporary failure, after which clients retry.
    pub(crate) fn server_failure() -> Answer {
        Answer { code: ResponseCode::ServFail, ..Answer::default() }
    }

    /// NXDOMAIN.
    pub(crate) fn no_such_name() -> Answer {
        Answer { code: ResponseCode::NXDomain, ..Answer::default() }
    }
}

/// The response to a packet; `None` if the packet is not a query.
pub(crate) async fn answer<F: Future<Output = Answer>>(
    packet: &[u8],
    transport: Transport,
    find: impl FnOnce(Query) -> F,
) -> Option<Vec<u8>> {
    const IS_ANSWER: u8 = 0x80;
    let id = u16::from_be_bytes([*packet.first()?, *packet.get(1)?]);
    // Never respond to a response, or two servers could loop forever.
    if packet.get(2)? & IS_ANSWER != 0 {
        return None;
    }
    let Ok(request) = Message::from_vec(packet) else {
        return Message::error_msg(id, OpCode::Query, ResponseCode::FormErr).to_vec().ok();
    };
    let found = match (request.metadata.op_code, &request.queries[..]) {
        // RFC 6891 §6.1.3.
        _ if request.edns.as_ref().is_some_and(|edns| edns.version() > 0) => {
            Answer { code: ResponseCode::BADVERS, ..Answer::default() }
        }
        (OpCode::Query, [query]) => find(query.clone()).await,
        (OpCode::Query, _) => Answer { code: ResponseCode::FormErr, ..Answer::default() },
        _ => Answer { code: ResponseCode::NotImp, ..Answer::default() },
    };
    let room = match transport {
        Transport::Connection => u16::MAX,
        Transport::Datagram => request.max_payload().min(DATAGRAM_BYTES),
    };
    let mut reply = Message::new(id, MessageType::Response, request.metadata.op_code);
    reply.metadata = Metadata::response_from_request(&request.metadata);
    reply.metadata.response_code = found.code;
    reply.metadata.authoritative = true;
    reply.metadata.recursion_available = true;
    reply.edns = request.edns.map(|_| {
        let mut edns = Edns::new();
        edns.set_max_payload(DATAGRAM_BYTES);
        edns
    });
    reply.queries = request.queries;
    reply.answers = found.records;
    reply.authorities.extend(found.soa.map(|soa| *soa));
    reply.additionals = found.additionals;
    within(reply, usize::from(room))
}

/// Encodes the reply with as many records as fit. A client that gets a truncated reply may retry over TCP.
fn within(mut reply: Message, room: usize) -> Option<Vec<u8>> {
    loop {
        let bytes = reply.to_vec().ok()?;
        if bytes.len() <= room || reply.answers.is_empty() {
            return Some(bytes);
        }
        if reply.additionals.is_empty() {
            reply.metadata.truncation = true;
            let all = reply.answers.len();
            reply.answers.truncate((all * room / bytes.len()).min(all - 1));
        }
        // Additional records are optional.
        reply.additionals.clear();
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use hickory_proto::rr::{Name, RecordType};

    use super::*;

    fn ask(name: &str, kind: RecordType) -> Message {
        let mut message = Message::new(7, MessageType::Query, OpCode::Query);
        message.add_query(Query::query(Name::from_ascii(name).unwrap(), kind));
        message
    }

    /// Responds with as many addresses as the name specifies.
    async fn known(query: Query) -> Answer {
        let name = query.name().clone();
        let Ok(count) = name.to_ascii().trim_end_matches('.').parse::<u8>() else {
            return Answer::no_such_name();
        };
        let record = |last| Record::from_rdata(name.clone(), 5, Ipv4Addr::new(127, 43, 0, last).into());
        Answer { records: (0..count).map(record).collect(), ..Answer::default() }
    }

    async fn reply(request: &Message, transport: Transport) -> Message {
        let packet = answer(&request.to_vec().unwrap(), transport, known).await.unwrap();
        Message::from_vec(&packet).unwrap()
    }

    #[tokio::test]
    async fn a_question_gets_its_answer() {
        let request = ask("2.", RecordType::A);
        let reply = reply(&request, Transport::Datagram).await;
        assert_eq!((reply.metadata.id, &reply.queries), (7, &request.queries));
        assert_eq!(reply.answers.len(), 2);
        assert!(!reply.metadata.truncation && reply.edns.is_none());
    }

    #[tokio::test]
    async fn an_unknown_name_does_not_exist() {
        let reply = reply(&ask("nobody.", RecordType::A), Transport::Datagram).await;
        assert_eq!(reply.metadata.response_code, ResponseCode::NXDomain);
    }

    #[tokio::test]
    async fn a_datagram_has_what_its_receiver_takes() {
        let mut request = ask("200.", RecordType::A);
        let short = reply(&request, Transport::Datagram).await;
        assert!(
            short.metadata.truncation && (20..32).contains(&short.answers.len()),
            "{}",
            short.answers.len()
        );
        request.edns = Some(Edns::new());
        request.edns.as_mut().unwrap().set_max_payload(4096);
        let longer = reply(&request, Transport::Datagram).await;
        assert!(longer.metadata.truncation && longer.edns.is_some() && longer.answers.len() > 60);
        let whole = reply(&request, Transport::Connection).await;
        assert!(!whole.metadata.truncation && whole.answers.len() == 200);
    }

    #[tokio::test]
    async fn what_is_no_question_does_no_harm() {
        let asked = ask("2.", RecordType::A).to_vec().unwrap();
        for length in 0..asked.len() {
            if let Some(answer) = answer(&asked[..length], Transport::Datagram, known).await {
                assert_eq!(Message::from_vec(&answer).unwrap().metadata.response_code, ResponseCode::FormErr);
            }
        }
        let mut an_answer = asked;
        an_answer[2] |= 0x80;
        assert_eq!(answer(&an_answer, Transport::Datagram, known).await, None);
    }
}
