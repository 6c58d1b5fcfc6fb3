//! Parsers of settings with several values. Each fault names its item, and so gets the item's line.

use std::net::SocketAddr;

use super::address::{PORT, address, host_and_port, overlap};
use super::faults::Faults;
use super::headers::why_not_tenant_header;
use super::values::{Parser, network};
use crate::base::limits::{REPLICA_LABELS_MAX, TENANT_HEADERS_MAX, TRUSTED_PROXIES_MAX};
use crate::base::net::Net;
use crate::base::word::split_list;
use crate::wire::http::tenant::TenantHeaders;
use crate::wire::http::url::redacted;

/// Parses the addresses of listeners, no two of which may have an address in common.
pub fn listeners(flag: &str, texts: &[String], faults: &mut Faults) -> Vec<SocketAddr> {
    let mut found = Vec::new();
    for (index, text) in texts.iter().enumerate() {
        let mut fault = |what| faults.add_item(flag, index, what);
        let Ok(address) = address(text, PORT).map_err(&mut fault) else { continue };
        match found.iter().find(|before| overlap(**before, address)) {
            Some(same) if *same == address => fault(format!("'{text}' is given twice")),
            Some(other) => fault(format!("'{text}' and '{other}' have an address in common")),
            None => {}
        }
        found.push(address);
    }
    found
}

pub fn networks(flag: &str, texts: &[String], faults: &mut Faults) -> Vec<Net> {
    if texts.len() > TRUSTED_PROXIES_MAX {
        faults.add(flag, format_args!("names more than {TRUSTED_PROXIES_MAX} networks"));
        return Vec::new();
    }
    each(flag, texts, network, faults)
}

pub fn tenant_headers(flag: &str, names: &[String], faults: &mut Faults) -> TenantHeaders {
    if names.len() > TENANT_HEADERS_MAX {
        faults.add(flag, format_args!("names more than {TENANT_HEADERS_MAX} headers"));
    }
    let header = |name: &str| match why_not_tenant_header(name) {
        Some(why) => Err(format!("'{name}' {why}")),
        None => Ok(name.to_owned()),
    };
    TenantHeaders::with(&each(flag, names, header, faults))
}

/// Checks the names of labels. Faulty names stay, so that later faults find their items' lines.
pub fn labels(flag: &str, names: &[String], faults: &mut Faults) -> Vec<String> {
    if names.len() > REPLICA_LABELS_MAX {
        faults.add(flag, format_args!("names more than {REPLICA_LABELS_MAX} labels"));
    }
    let check = |name: &str| match name {
        "__name__" => Err(format!("'{name}' is the name of the metric")),
        _ if name.contains(|c: char| !c.is_ascii_alphanumeric() && c != '_') => {
            Err(format!("'{name}' is not a valid label name"))
        }
        _ => Ok(()),
    };
    each(flag, names, check, faults);
    names.to_vec()
}

/// Like [`labels`], but an empty value names no label.
pub fn replica_labels(flag: &str, texts: &[String], faults: &mut Faults) -> Vec<String> {
    let names = texts.iter().flat_map(|text| split_list(text)).map(str::to_owned);
    labels(flag, &Vec::from_iter(names), faults)
}

/// Parses the host and port of each node of a cluster.
pub fn peers(flag: &str, texts: &[String], faults: &mut Faults) -> Vec<(String, u16)> {
    let text = texts.join(",");
    // Redact before splitting at commas, because a password may contain one.
    let may_be_shown = redacted(&text);
    if may_be_shown != text {
        faults.add(flag, format_args!("'{may_be_shown}' is no list of host:port"));
        return Vec::new();
    }
    let peer = |text: &str| match host_and_port(text) {
        Some(peer) if peer.1 > 0 => Ok(peer),
        Some(_) => Err(format!("'{text}' has no valid port")),
        None => Err(format!("'{text}' is no host and port")),
    };
    split_list(&text).filter_map(|text| faults.parse(flag, Some(text), peer)).collect()
}

/// Returns the values that can be parsed, and adds a fault for each other.
fn each<T>(flag: &str, texts: &[String], parser: impl Parser<T>, faults: &mut Faults) -> Vec<T> {
    let parse = |(index, text): (usize, &String)| {
        parser(text).map_err(|why| faults.add_item(flag, index, why)).ok()
    };
    texts.iter().enumerate().filter_map(parse).collect()
}
