//! A node that asks for keys, and records all lease events.

use std::thread;
use std::time::{Duration, Instant};

use highlander::base::time::Millis;
use highlander::cluster::etcd_lease::LeaseEvent;
use highlander::cluster::group_status::GroupKey;
use highlander::cluster::io::etcd_client::EtcdConfig;
use highlander::cluster::io::etcd_thread::{EtcdThread, LeaseCommand};
use highlander::runtime::clock::Clock;
use highlander::runtime::log::{Format, Level, Log};

use crate::program::START_MAX;

pub fn config(hosts: &[String]) -> EtcdConfig {
    EtcdConfig { hosts: hosts.to_vec(), tls: None, login: None }
}

pub struct Node {
    name: String,
    clock: Clock,
    etcd: Option<EtcdThread>,
    events: Vec<(Millis, LeaseEvent)>,
}

impl Node {
    /// Starts a node that asks for no key yet.
    pub fn start(config: &EtcdConfig, name: &str, clock: Clock) -> Node {
        let log = Log::start(Level::Info, Format::Text).expect("a log thread");
        let etcd =
            EtcdThread::start(config, "cluster", name, clock, &log).expect("a good configuration");
        Node { name: name.to_owned(), clock, etcd: Some(etcd), events: Vec::new() }
    }

    /// Sends a command, for which there must be room.
    pub fn ask(&self, ask: LeaseCommand) {
        let etcd = self.etcd.as_ref().expect("it was not stopped");
        assert_eq!(etcd.send(ask), Ok(()));
    }

    /// Asks for these keys too.
    pub fn want(&self, keys: &[GroupKey]) {
        self.ask(LeaseCommand::Want(keys.to_vec()));
    }

    /// Records all events so far.
    pub fn take_in(&mut self) {
        let etcd = self.etcd.as_ref().expect("it was not stopped");
        let heard = etcd.events().try_iter();
        self.events.extend(heard.map(|event| (self.clock.now(), event)));
    }

    /// Records events until `holds` is true; `what` names the condition in a failure.
    pub fn wait(&mut self, what: &str, holds: impl Fn(&Node) -> bool) {
        let deadline = Instant::now() + START_MAX;
        loop {
            self.take_in();
            if holds(self) {
                return;
            }
            let name = &self.name;
            assert!(Instant::now() < deadline, "{name} waits for {what}: {:?}", self.events);
            thread::sleep(Duration::from_millis(5));
        }
    }

    /// Stops the node in good order.
    pub fn stop(mut self) {
        let started = Instant::now();
        self.etcd.take().expect("it was not stopped").stop();
        assert!(started.elapsed() < crate::support::PATIENCE, "the stop hangs");
    }

    /// The latest end of a promise of `key`, whatever later events say.
    pub fn until(&self, key: GroupKey) -> Option<Millis> {
        self.promises(key).map(|(_, until)| until).max()
    }

    /// The number of promises so far.
    pub fn renewals(&self) -> usize {
        self.events.iter().filter(|(_, event)| matches!(event, LeaseEvent::Granted { .. })).count()
    }

    /// The node has the key, or knows its holder.
    pub fn knows(&self, key: GroupKey) -> bool {
        let of_it = |event: &LeaseEvent| match event {
            LeaseEvent::Granted { key: of, .. } | LeaseEvent::HeldByOther { key: of, .. } => {
                *of == key
            }
            LeaseEvent::Lost { .. }
            | LeaseEvent::Refused { .. }
            | LeaseEvent::Released { .. }
            | LeaseEvent::Unreachable(_)
            | LeaseEvent::ReachableAgain => false,
        };
        self.events.iter().any(|(_, event)| of_it(event))
    }

    pub fn knows_holder(&self, key: GroupKey, holder: &str) -> bool {
        self.had_event(&LeaseEvent::HeldByOther { key, holder: holder.to_owned() })
    }

    pub fn had_event(&self, what: &LeaseEvent) -> bool {
        self.events.iter().any(|(_, event)| event == what)
    }

    /// The last event about etcd says that none is reachable.
    pub fn is_unreachable(&self) -> bool {
        self.trouble().is_some()
    }

    /// The reason why etcd is unreachable.
    pub fn trouble(&self) -> Option<&str> {
        let of_etcd = self.events.iter().rev().find_map(|(_, event)| match event {
            LeaseEvent::Unreachable(reason) => Some(Some(reason.as_str())),
            LeaseEvent::ReachableAgain => Some(None),
            LeaseEvent::Granted { .. }
            | LeaseEvent::HeldByOther { .. }
            | LeaseEvent::Lost { .. }
            | LeaseEvent::Refused { .. }
            | LeaseEvent::Released { .. } => None,
        });
        of_etcd.flatten()
    }

    /// Begin and end of each promise of `key`.
    fn promises(&self, key: GroupKey) -> impl Iterator<Item = (Millis, Millis)> {
        self.events.iter().filter_map(move |(at, event)| match event {
            LeaseEvent::Granted { key: of, until } if *of == key => Some((*at, *until)),
            _ => None,
        })
    }
}

/// Asserts that no promise to one node overlaps a promise of the same key to the other.
pub fn never_two(a: &Node, b: &Node) {
    let keys = a.events.iter().filter_map(|(_, event)| match event {
        LeaseEvent::Granted { key, .. } => Some(*key),
        _ => None,
    });
    for key in keys {
        for (a_from, a_until) in a.promises(key) {
            for (b_from, b_until) in b.promises(key) {
                let apart = a_until <= b_from || b_until <= a_from;
                assert!(apart, "{key:?}: {a_from:?}-{a_until:?} and {b_from:?}-{b_until:?}");
            }
        }
    }
}
