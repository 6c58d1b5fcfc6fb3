//! A relay of remote write 1.0 that records each sample with its answer, and refuses on demand.
//!
//! Before the proxy it learns what each replica was acknowledged for; before the storage, the order of
//! arrival and the stale markers, which no query returns. It shares no code with the proxy.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::endpoint::{Got, read_request};
use crate::listener::Listener;
use crate::program::LOCAL;
use crate::target::now_ms;

pub const REPLICA_LABEL: &str = "prometheus_replica";

const STALE_MARKER: u64 = 0x7ff0_0000_0000_0002;

/// Labels without the replica label.
pub type Labels = BTreeMap<String, String>;

#[derive(Clone, Copy, Debug)]
pub struct Recorded {
    pub time: i64,
    pub bits: u64,
    /// The number at the end of the replica label, if the sample had one.
    pub replica: Option<usize>,
    pub status: u16,
    pub answered_ms: i64,
}

impl Recorded {
    pub fn value(&self) -> f64 {
        f64::from_bits(self.bits)
    }

    pub fn is_marker(&self) -> bool {
        self.bits == STALE_MARKER
    }

    pub fn is_acknowledged(&self) -> bool {
        (200..300).contains(&self.status)
    }
}

/// The samples of each series, in the order of their answers.
pub type Record = BTreeMap<Labels, Vec<Recorded>>;

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub enum Gate {
    #[default]
    Open,
    /// Every request is answered with 429.
    Throttled,
    /// Every request is answered with 400.
    Rejecting,
    /// Connections of this replica are closed at their next request.
    ClosedTo(usize),
}

/// The recorder relays until it is dropped.
pub struct Recorder {
    listener: Listener,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    gate: Gate,
    record: Record,
}

impl Recorder {
    pub fn start(to: SocketAddr) -> Recorder {
        let state = Arc::<Mutex<State>>::default();
        let serving = Arc::clone(&state);
        Recorder { listener: Listener::open(LOCAL, move |from| serve(from, to, &serving)), state }
    }

    pub fn address(&self) -> SocketAddr {
        self.listener.address()
    }

    pub fn set_gate(&self, gate: Gate) {
        lock(&self.state).gate = gate;
    }

    pub fn record(&self) -> Record {
        lock(&self.state).record.clone()
    }
}

fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Each connection has one of its own behind it, so the proxy sees a replica's connections end.
fn serve(mut from: TcpStream, to: SocketAddr, state: &Mutex<State>) -> io::Result<()> {
    let (mut to, mut unread) = (TcpStream::connect(to)?, Vec::new());
    while let Some(Got { head, body, .. }) = read_request(&mut from, &mut unread, 0) {
        let samples = samples_of(&body);
        let gate = lock(state).gate;
        let is_closed = |(_, it): &(Labels, Recorded)| it.replica.map(Gate::ClosedTo) == Some(gate);
        if samples.iter().any(is_closed) {
            return Ok(());
        }
        let own = |status| (format!("HTTP/1.1 {status}\r\nContent-Length: 0\r\n\r\n"), Vec::new());
        let (head, body) = match gate {
            Gate::Throttled => own("429 Too Many Requests"),
            Gate::Rejecting => own("400 Bad Request"),
            Gate::Open | Gate::ClosedTo(_) => {
                to.write_all(&[head.as_bytes(), &body].concat())?;
                // An answer is framed as a request is.
                let Some(answer) = read_request(&mut to, &mut Vec::new(), 0) else { break };
                (answer.head, answer.body)
            }
        };
        let status = head.split(' ').nth(1).and_then(|it| it.parse().ok()).expect("a status");
        let (mut state, answered_ms) = (lock(state), now_ms());
        for (labels, sample) in samples {
            let sample = Recorded { status, answered_ms, ..sample };
            state.record.entry(labels).or_default().push(sample);
        }
        drop(state);
        from.write_all(&[head.as_bytes(), &body].concat())?;
    }
    Ok(())
}

pub fn samples_of(body: &[u8]) -> Vec<(Labels, Recorded)> {
    let message = snap::raw::Decoder::new().decompress_vec(body).unwrap_or_default();
    let mut all = Vec::new();
    for series in fields(&message, 1) {
        let text = |label, number| {
            String::from_utf8_lossy(fields(label, number).next().unwrap_or_default()).into_owned()
        };
        let mut labels: Labels = fields(series, 1).map(|it| (text(it, 1), text(it, 2))).collect();
        let replica = labels.remove(REPLICA_LABEL);
        let replica = replica.and_then(|name| name.rsplit('-').next()?.parse().ok());
        for sample in fields(series, 2) {
            // A zero is left out of a message.
            let bits = fields(sample, 1).next();
            let bits = bits.map_or(0, |it| u64::from_le_bytes(it.try_into().expect("a double")));
            let time = fields(sample, 2).next().map_or(0, |mut it| take_varint(&mut it)) as i64;
            all.push((labels.clone(), Recorded { time, bits, replica, status: 0, answered_ms: 0 }));
        }
    }
    all
}

/// Returns the content of each field of a protobuf message that has this number.
fn fields(mut rest: &[u8], number: u64) -> impl Iterator<Item = &[u8]> {
    let all = std::iter::from_fn(move || {
        let key = (!rest.is_empty()).then(|| take_varint(&mut rest))?;
        let length = match key & 7 {
            0 => 1 + rest.iter().take_while(|byte| **byte >= 0x80).count(),
            1 => 8,
            2 => take_varint(&mut rest) as usize,
            other => panic!("wire type {other} in a write request"),
        };
        Some((key >> 3, rest.split_off(..length).expect("a whole field")))
    });
    all.filter_map(move |(found, content)| (found == number).then_some(content))
}

fn take_varint(rest: &mut &[u8]) -> u64 {
    let length = 1 + rest.iter().take_while(|byte| **byte >= 0x80).count();
    let bytes = rest.split_off(..length).expect("a whole varint");
    bytes.iter().rev().fold(0, |number, byte| number << 7 | u64::from(byte & 0x7f))
}
