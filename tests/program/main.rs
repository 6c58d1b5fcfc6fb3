//! The program as its users meet it: over sockets, as a process, from its package, with its page in
//! a browser. Endpoints, sources and clients are threads of the tests.
//!
//! Without the feature `all-tests` they run on epoll alone, and those that need other programs, root or
//! much time are listed as ignored.

#[path = "../support/append.rs"]
mod append;
mod authority;
mod browser;
mod check;
#[path = "../support/config_file.rs"]
mod config_file;
mod demo;
mod dependencies;
#[path = "../simulations/dice.rs"]
#[allow(dead_code, reason = "the simulations use all of it")]
mod dice;
mod dist;
mod drain;
#[path = "../support/endpoint.rs"]
mod endpoint;
mod etcd;
#[path = "../support/guard.rs"]
mod guard;
mod links;
#[path = "../support/listener.rs"]
mod listener;
mod package;
mod process;
#[expect(dead_code, reason = "what other tests use of it")]
#[path = "../real/program.rs"]
mod program;
mod proxy;
mod released;
mod sample_log;
mod support;
#[path = "../support/v2.rs"]
mod v2;
mod verify;
