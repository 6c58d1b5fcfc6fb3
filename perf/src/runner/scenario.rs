//! The scenarios: their names, and the candidates that fit them.

use std::str::FromStr;

use super::candidate::Candidate;
use crate::fault::Fault;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scenario {
    /// The load's source is promoted.
    Forward,
    /// The load's source is promoted, and pushes over TLS.
    Tls,
    /// One load on one core and on two.
    Cores,
    /// Connections that come and go: memory must stay flat.
    Churn,
    /// Clients that stop in the middle of a request.
    HalfSent,
}

const NAMES: [(&str, Scenario); 5] = [
    ("forward", Scenario::Forward),
    ("tls", Scenario::Tls),
    ("cores", Scenario::Cores),
    ("churn", Scenario::Churn),
    ("half-sent", Scenario::HalfSent),
];

impl Scenario {
    /// The scenarios of a run without options.
    pub const USUAL: [Self; 2] = [Self::Forward, Self::Cores];

    /// The candidates in `wanted` that fit, or the scenario's own if none are named.
    pub fn candidates(self, wanted: &[Candidate]) -> Result<Vec<Candidate>, Fault> {
        use Candidate::{
            Haproxy, Haproxy204, HaproxyTls, Highlander, HighlanderBefore, HighlanderEpoll,
            HighlanderPair, HighlanderTls, HighlanderTlsBefore, Nginx, Relay,
        };
        let (usual, fitting): (&[_], &[_]) = match self {
            Self::Forward => {
                let usual = &[Highlander, HighlanderEpoll, Haproxy, Nginx, Relay];
                let all = &[
                    Highlander,
                    HighlanderEpoll,
                    HighlanderBefore,
                    HighlanderPair,
                    Haproxy,
                    Nginx,
                    Relay,
                ];
                (usual, all)
            }
            Self::Tls => {
                (&[HighlanderTls, HaproxyTls], &[HighlanderTls, HighlanderTlsBefore, HaproxyTls])
            }
            Self::Cores => (&[Highlander], &[Highlander, HighlanderEpoll]),
            Self::Churn | Self::HalfSent => {
                (&[Highlander], &[Highlander, HighlanderEpoll, Haproxy, Haproxy204, Nginx, Relay])
            }
        };
        if wanted.is_empty() {
            return Ok(usual.to_vec());
        }
        let chosen: Vec<_> =
            fitting.iter().copied().filter(|candidate| wanted.contains(candidate)).collect();
        if chosen.is_empty() {
            return Err(Fault(format!("none of the candidates fits scenario {}", self.name())));
        }
        Ok(chosen)
    }

    /// The name on the command line and in results.
    pub fn name(self) -> &'static str {
        let entry = NAMES.iter().find(|(_, scenario)| *scenario == self);
        entry.expect("every scenario has a name").0
    }
}

impl FromStr for Scenario {
    type Err = String;

    fn from_str(word: &str) -> Result<Self, String> {
        let entry = NAMES.iter().find(|(name, _)| *name == word);
        let known = || NAMES.map(|(name, _)| name).join(", ");
        entry.map(|(_, scenario)| *scenario).ok_or_else(|| format!("{word}: none of {}", known()))
    }
}
