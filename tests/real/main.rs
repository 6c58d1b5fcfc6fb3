//! The proxy among real programs: Prometheus servers, old and new, and a vmagent scrape a target of
//! the test and write through it. VictoriaMetrics or Prometheus is the storage behind it.
//!
//! Every test ends by reading the storage back and judging it series by series; a status code or a
//! counter of the proxy is no proof. `signals.rs` then holds status and alerts against that truth.
//! `.ci/install` brings the programs. A missing program fails the
//! test, for a skipped test looks just like a passed one.
//!
//! `HIGHLANDER_REAL_SECONDS` sets how long a steady state is watched, 25 by default. The healthy pair
//! at slow scrapes is watched for three times that.
//!
//! Nodes of a cluster are killed, restarted, frozen, and cut off from each other. The cuts need
//! networks in namespaces, and so root. The leader is killed three times, or as often as fits into
//! `HIGHLANDER_REAL_SECONDS`.
//!
//! Many tests run side by side, so each has few series and [waits](wait) for conditions. A test
//! sleeps only to let a fault last, or to watch that something does not happen.

mod balancer;
mod capture;
mod cloud;
mod cluster;
mod cluster_cut;
mod cluster_freeze;
mod cluster_kill;
mod cluster_restart;
mod cluster_steady;
mod comeback;
#[expect(dead_code, reason = "the simulations use the rest")]
#[path = "../simulations/dice.rs"]
mod dice;
#[expect(dead_code, reason = "the tests of the whole program use the rest")]
#[path = "../support/endpoint.rs"]
mod endpoint;
mod endpoints;
mod failover;
#[path = "../support/guard.rs"]
mod guard;
mod http;
mod incidents;
mod ingress;
#[path = "../judge/mod.rs"]
mod judge;
#[path = "../support/listener.rs"]
mod listener;
mod managed;
mod merge;
mod namespaces;
mod operator;
mod ordinary_days;
mod pair;
mod program;
mod prometheus;
mod proxy;
mod proxy_restart;
mod recorder;
mod relabel;
mod release;
mod repair;
mod rollout;
mod rules;
mod scene_verdict;
mod scenes;
mod senders;
mod series;
mod signals;
mod stage;
mod steady;
mod storage;
mod storage_down;
mod storages;
mod tap;
mod target;
mod trial;
mod twin;
mod verdict;
mod verify;
mod versions;
mod wait;
#[path = "../program/dist/yaml.rs"]
mod yaml;
