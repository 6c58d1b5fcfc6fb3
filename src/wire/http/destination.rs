//! The parts of a request by which a storage or its gateway chooses where the samples go, besides the
//! [tenant](super::tenant): the basic auth user, a database and a workspace.
//!
//! A token is none of them, because each replica may fetch its own.

use std::fmt;

use percent_encoding::{AsciiSet, CONTROLS, percent_encode};

use crate::wire::http::credentials::forwarded_user;
use crate::wire::http::head::{Head, query_pairs, target_path};
use crate::wire::http::rewrite::{EndpointPath, TargetMapping};

/// Parameters by which InfluxDB and GreptimeDB choose a database.
pub const DATABASE_PARAMETERS: [&str; 5] = ["db", "rp", "bucket", "org", "orgID"];
/// The segments before Amazon's workspace and Azure's data collection rule.
const WORKSPACE_SEGMENTS: [&str; 2] = ["workspaces", "dataCollectionRules"];
/// A comma separates the parts in a group's name, and `#` precedes the number of a seat.
const ESCAPED: &AsciiSet = &CONTROLS.add(b'%').add(b',').add(b'#');

const USER: &str = "user";
const WORKSPACE: &str = "workspace";

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Part {
    pub name: &'static str,
    pub value: Vec<u8>,
}

impl Part {
    /// Returns the parts that a request has, in a fixed order.
    pub fn all_of(head: &Head<'_>) -> Vec<Part> {
        let databases = DATABASE_PARAMETERS.map(|name| {
            let pair = query_pairs(head.target).find(|it| *it.0 == *name.as_bytes());
            (name, pair.map(|it| it.1.into_owned()))
        });
        let all = [(USER, forwarded_user(head)), (WORKSPACE, workspace(head))];
        let parts = all.into_iter().chain(databases);
        parts.filter_map(|(name, value)| Some(Part { name, value: value? })).collect()
    }

    /// Returns whether an endpoint gets the sender's value, and not one of its own. Storages read the
    /// first of two parameters, which is the endpoint's.
    pub fn reaches(&self, target: &TargetMapping, replaces: impl Fn(&str) -> bool) -> bool {
        match self.name {
            USER => !replaces("authorization"),
            WORKSPACE => matches!(target.path, EndpointPath::Prefix(_)),
            name => {
                let query = [b"?", &target.query[..]].concat();
                !query_pairs(&query).any(|it| *it.0 == *name.as_bytes())
            }
        }
    }
}

impl fmt::Display for Part {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}={}", self.name, percent_encode(&self.value, ESCAPED))
    }
}

fn workspace(head: &Head<'_>) -> Option<Vec<u8>> {
    let mut segments = target_path(head.target).split(|it| *it == b'/');
    segments.find(|it| {
        WORKSPACE_SEGMENTS.iter().any(|name| name.as_bytes().eq_ignore_ascii_case(it))
    })?;
    segments.next().map(<[u8]>::to_vec)
}
