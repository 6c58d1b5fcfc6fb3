//! A datagram of the cluster, from outside and from a node.
//!
//! Claims, for any bytes:
//! * Raw bytes do not open as a datagram. If they did, the cipher would be broken.
//! * Sealed, they open to the same stamp and payload with that key and name, and with no other; and
//!   not with any byte changed or cut off.
//! * As messages of a node with the right key they do not panic, whatever came before; the number
//!   of datagrams sent for each is bounded.

use highlander::base::time::Millis;
use highlander::cluster::node::Node;
use highlander::cluster::swim::Swim;
use highlander::wire::seal::{ClusterKeys, PAYLOAD_BYTES_MAX, Seal, Stamp};

use crate::choices::Choices;

const KEYS: [&str; 2] = [
    "AQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQE=",
    "AgICAgICAgICAgICAgICAgICAgICAgICAgICAgICAgI=",
];

pub fn on_input(bytes: &[u8]) {
    let ours = seal_of(KEYS[0], "a");
    assert!(ours.open(bytes).is_err());
    check_seal(&ours, bytes);
    check_messages(bytes);
}

fn seal_of(key: &str, name: &str) -> Seal {
    Seal::with_keys(&ClusterKeys::parse(key).expect("a good key"), name)
}

fn check_seal(ours: &Seal, bytes: &[u8]) {
    let mut choices = Choices::of(bytes);
    let stamp = Stamp { process: choices.word(), sequence: choices.word() };
    let nonce = [choices.byte(); 24];
    let (at, change) = (choices.word() as usize, choices.byte().max(1));
    let Some(datagram) = ours.seal(nonce, stamp, bytes) else {
        return assert!(bytes.len() > PAYLOAD_BYTES_MAX);
    };
    assert_eq!(ours.open(&datagram), Ok((stamp, bytes.to_vec())));
    for other in [seal_of(KEYS[1], "a"), seal_of(KEYS[0], "b"), Seal::without_key("a")] {
        assert!(other.open(&datagram).is_err());
    }
    let mut changed = datagram.clone();
    changed[at % datagram.len()] ^= change;
    assert!(ours.open(&changed).is_err());
    assert!(ours.open(&datagram[..at % datagram.len()]).is_err());
}

/// Delivers one message after the other, each as long as its first byte says.
fn check_messages(mut bytes: &[u8]) {
    let me = Node { address: ([10, 0, 0, 1], 1).into(), generation: 1 };
    let mut swim = Swim::new(me, 1, Millis(0));
    let mut now = 0;
    while let Some((length, rest)) = bytes.split_first() {
        let (message, rest) = rest.split_at(rest.len().min(usize::from(*length)));
        now += 50;
        let _ = swim.on_message(message, Millis(now));
        swim.on_time(Millis(now));
        assert!(swim.take_datagrams().len() < 100);
        swim.take_changes();
        bytes = rest;
    }
}
