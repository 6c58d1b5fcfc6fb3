//! Bytes of a membership message: fixed tags, numbers in network order, no optional fields.

use bytes::{Buf, BufMut};
use foca::{Header, Member, Message, State};

use crate::cluster::node::Node;
use crate::election::codec::{CodecError, put_address, read_address, read_u8};

/// Encodes and decodes the SWIM messages of the foca crate.
#[derive(Clone, Copy, Debug, Default)]
pub struct MembershipCodec;

/// Maximum encoded size of a node: family, IPv6 address, port, generation.
pub const NODE_BYTES_MAX: usize = 1 + 16 + 2 + 8;
/// Maximum encoded size of a member: node, incarnation, state.
const MEMBER_BYTES_MAX: usize = NODE_BYTES_MAX + 2 + 1;
/// Maximum encoded size of a header: two nodes, an incarnation, and a message about a third node.
const HEADER_BYTES_MAX: usize = 3 * NODE_BYTES_MAX + 2 + 1 + 1;

/// Appends address and generation.
pub fn put_node(node: &Node, buf: &mut impl BufMut) {
    put_address(node.address, buf);
    buf.put_u64(node.generation);
}

pub fn read_node(buf: &mut impl Buf) -> Result<Node, CodecError> {
    let address = read_address(buf)?;
    let generation = buf.try_get_u64()?;
    Ok(Node { address, generation })
}

/// Splits a message into its tag, its probe number and the third node that it refers to.
fn message_parts(message: &Message<Node>) -> (u8, Option<u8>, Option<&Node>) {
    match message {
        Message::Ping(number) => (0, Some(*number), None),
        Message::Ack(number) => (1, Some(*number), None),
        Message::PingReq { target, probe_number } => (2, Some(*probe_number), Some(target)),
        Message::IndirectPing { origin, probe_number } => (3, Some(*probe_number), Some(origin)),
        Message::IndirectAck { target, probe_number } => (4, Some(*probe_number), Some(target)),
        Message::ForwardedAck { origin, probe_number } => (5, Some(*probe_number), Some(origin)),
        Message::Announce => (6, None, None),
        Message::Feed => (7, None, None),
        Message::Gossip => (8, None, None),
        Message::Broadcast => (9, None, None),
        Message::TurnUndead => (10, None, None),
    }
}

fn read_message(buf: &mut impl Buf) -> Result<Message<Node>, CodecError> {
    Ok(match read_u8(buf)? {
        0 => Message::Ping(read_u8(buf)?),
        1 => Message::Ack(read_u8(buf)?),
        2 => Message::PingReq { probe_number: read_u8(buf)?, target: read_node(buf)? },
        3 => Message::IndirectPing { probe_number: read_u8(buf)?, origin: read_node(buf)? },
        4 => Message::IndirectAck { probe_number: read_u8(buf)?, target: read_node(buf)? },
        5 => Message::ForwardedAck { probe_number: read_u8(buf)?, origin: read_node(buf)? },
        6 => Message::Announce,
        7 => Message::Feed,
        8 => Message::Gossip,
        9 => Message::Broadcast,
        10 => Message::TurnUndead,
        _ => return Err(CodecError::Unknown),
    })
}

impl foca::Codec<Node> for MembershipCodec {
    type Error = CodecError;

    fn encode_header(
        &mut self,
        header: &Header<Node>,
        mut buf: impl BufMut,
    ) -> Result<(), CodecError> {
        if buf.remaining_mut() < HEADER_BYTES_MAX {
            return Err(CodecError::Short);
        }
        put_node(&header.src, &mut buf);
        buf.put_u16(header.src_incarnation);
        put_node(&header.dst, &mut buf);
        let (tag, number, third) = message_parts(&header.message);
        buf.put_u8(tag);
        number.into_iter().for_each(|number| buf.put_u8(number));
        third.into_iter().for_each(|third| put_node(third, &mut buf));
        Ok(())
    }

    fn decode_header(&mut self, mut buf: impl Buf) -> Result<Header<Node>, CodecError> {
        let src = read_node(&mut buf)?;
        let src_incarnation = buf.try_get_u16()?;
        let dst = read_node(&mut buf)?;
        Ok(Header { src, src_incarnation, dst, message: read_message(&mut buf)? })
    }

    fn encode_member(
        &mut self,
        member: &Member<Node>,
        mut buf: impl BufMut,
    ) -> Result<(), CodecError> {
        if buf.remaining_mut() < MEMBER_BYTES_MAX {
            return Err(CodecError::Short);
        }
        put_node(member.id(), &mut buf);
        buf.put_u16(member.incarnation());
        buf.put_u8(match member.state() {
            State::Alive => 0,
            State::Suspect => 1,
            State::Down => 2,
        });
        Ok(())
    }

    fn decode_member(&mut self, mut buf: impl Buf) -> Result<Member<Node>, CodecError> {
        let id = read_node(&mut buf)?;
        let incarnation = buf.try_get_u16()?;
        let state = match read_u8(&mut buf)? {
            0 => State::Alive,
            1 => State::Suspect,
            2 => State::Down,
            _ => return Err(CodecError::Unknown),
        };
        Ok(Member::new(id, incarnation, state))
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use super::*;
    use foca::Codec as _;

    fn nodes() -> [Node; 3] {
        let v4 = SocketAddr::from(([10, 0, 0, 1], 6746));
        let v6 = SocketAddr::from(([0xfd00, 0, 0, 0, 0, 0, 0, 1], 1));
        [
            Node::with_address(v4),
            Node { address: v6, generation: u64::MAX },
            Node { address: v4, generation: 7 },
        ]
    }

    fn headers() -> Vec<Header<Node>> {
        let [src, dst, third] = nodes();
        let messages = [
            Message::Ping(1),
            Message::Ack(255),
            Message::PingReq { target: third, probe_number: 2 },
            Message::IndirectPing { origin: dst, probe_number: 3 },
            Message::IndirectAck { target: third, probe_number: 4 },
            Message::ForwardedAck { origin: dst, probe_number: 5 },
            Message::Announce,
            Message::Feed,
            Message::Gossip,
            Message::Broadcast,
            Message::TurnUndead,
        ];
        let header = |message| Header { src, src_incarnation: 513, dst, message };
        messages.into_iter().map(header).collect()
    }

    #[test]
    fn headers_and_members_are_read_as_they_were_written_and_not_if_they_are_cut() {
        for header in headers() {
            let mut bytes = Vec::new();
            MembershipCodec.encode_header(&header, &mut bytes).expect("a vector grows");
            assert!(bytes.len() <= HEADER_BYTES_MAX);
            assert_eq!(MembershipCodec.decode_header(&bytes[..]), Ok(header));
            for length in 0..bytes.len() {
                assert_eq!(MembershipCodec.decode_header(&bytes[..length]), Err(CodecError::Short));
            }
        }
        for (node, state) in nodes().into_iter().zip([State::Alive, State::Suspect, State::Down]) {
            let member = Member::new(node, 515, state);
            let mut bytes = Vec::new();
            MembershipCodec.encode_member(&member, &mut bytes).expect("a vector grows");
            assert!(bytes.len() <= MEMBER_BYTES_MAX);
            assert_eq!(MembershipCodec.decode_member(&bytes[..]), Ok(member));
            bytes[0] = 5;
            assert_eq!(MembershipCodec.decode_member(&bytes[..]), Err(CodecError::Unknown));
        }
    }

    #[test]
    fn without_room_nothing_is_written() {
        let mut room = [9; MEMBER_BYTES_MAX - 1];
        let member = Member::alive(nodes()[0]);
        assert_eq!(MembershipCodec.encode_member(&member, &mut room[..]), Err(CodecError::Short));
        assert_eq!(room, [9; MEMBER_BYTES_MAX - 1]);
    }
}
