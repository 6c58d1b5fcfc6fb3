//! Requests that a follower relays to the leader, and their answers.

use std::net::SocketAddr;

use highlander::wire::http::reply::MISDIRECTED;

use crate::cluster::mutation::Mutation;
use crate::cluster::node::{Node, NodeConn, Out};
use crate::cluster::requests::Origin;

/// A request that another node has, on this connection.
pub struct Relaying {
    pub id: u64,
    pub to: SocketAddr,
    pub link: NodeConn,
}

impl Node {
    pub fn relay(&mut self, id: u64, to: SocketAddr) {
        let number = self.number();
        let Some(received) = self.requests.received.get(&id) else { return };
        if matches!(received.origin, Origin::Relayed(_)) {
            self.outs.push(Out::Violation("a relayed request is relayed again".into()));
        }
        let idle = self.requests.idle.entry((received.conn(), to)).or_default();
        let link = idle.pop().unwrap_or((self.place, self.generation, number));
        let serial = self.number();
        self.requests.relays.insert(serial, Relaying { id, to, link });
        self.outs.push(Out::Relay(serial, id, to, link));
        if self.mutation == Mutation::AnswerRelayed {
            let received = self.requests.received.get(&id).cloned();
            self.answer(id, Ok(204));
            self.requests.received.extend(received.map(|received| (id, received)));
        }
    }

    pub fn on_relay_answered(&mut self, serial: u64, status: u16) {
        let Some(Relaying { id, to, link }) = self.requests.relays.remove(&serial) else {
            return;
        };
        if let Some(received) = self.requests.received.get(&id) {
            self.requests.idle.entry((received.conn(), to)).or_default().push(link);
        }
        match status {
            MISDIRECTED => self.park(id),
            _ => self.answer(id, Ok(status)),
        }
    }

    /// The other node did not answer, or leads no longer: the request may or may not have been
    /// handled.
    pub fn on_relay_failed(&mut self, serial: u64) {
        let Some(Relaying { id, to, link }) = self.requests.relays.remove(&serial) else {
            return;
        };
        self.outs.push(Out::Close(to, link));
        self.park(id);
    }
}
