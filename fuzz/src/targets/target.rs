//! A request's target, from which Highlander's own parameters are read and removed.
//!
//! Claims, for any bytes:
//! * `Parameters::read` returns for `highlander_weight`, `_group` and `_source` the result of a
//!   form parser for the first pair that spells the name out, and nothing where no pair does.
//! * A mapped target has the path under the prefix, or the endpoint's own, then the endpoint's
//!   query. All pairs that do not begin with `highlander_` follow, in order and byte for byte, and
//!   no other.
//! * A selector, which `/api/v1/explain` takes from a target, is refused or names a label with a value. A bare
//!   name matches its own series.

use highlander::wire::http::head::Parameters;
use highlander::wire::http::rewrite::{EndpointPath, TargetMapping};
use highlander::wire::remote_write::selector::Selector;

pub fn on_input(target: &[u8]) {
    check_read(target);
    check_selector(&String::from_utf8_lossy(target));
    check_mounted(target, under(""), "");
    check_mounted(target, under("/under/this"), "");
    check_mounted(target, under(""), "k=v&l");
    check_mounted(target, under("/under"), "k");
    check_mounted(target, EndpointPath::Fixed(b"/at/this".to_vec()), "");
    check_mounted(target, EndpointPath::Fixed(b"/at".to_vec()), "k");
}

fn check_selector(text: &str) {
    let Ok(selector) = Selector::parse(text) else { return };
    let series = selector.as_series();
    let labels: Vec<_> = series.iter().collect();
    assert!(!labels.is_empty() && !selector.matches(&[]));
    assert!(selector.matches(&labels) || text.contains('{'));
}

fn under(prefix: &str) -> EndpointPath {
    EndpointPath::Prefix(prefix.into())
}

const OURS: &[u8] = b"highlander_";

/// The path, and the query if there is one.
fn split(target: &[u8]) -> (&[u8], Option<&[u8]>) {
    match target.iter().position(|byte| *byte == b'?') {
        Some(at) => (&target[..at], Some(&target[at + 1..])),
        None => (target, None),
    }
}

fn check_read(target: &[u8]) {
    let read = Parameters::read(target);
    let query = split(target).1.unwrap_or_default();
    let cases = [
        (&read.weight, "highlander_weight"),
        (&read.group, "highlander_group"),
        (&read.source, "highlander_source"),
    ];
    for (ours, name) in cases {
        let ours = ours.as_deref().map(String::from_utf8_lossy);
        let theirs = first_of(query, name);
        assert_eq!(ours.as_deref(), theirs.as_deref(), "{name}");
    }
}

/// The form parser's result for the first pair whose name is spelled so. The parser decodes names
/// too, hence the search in the raw pairs; it leaves out empty ones.
fn first_of(query: &[u8], name: &str) -> Option<String> {
    let mut pairs = query.split(|byte| *byte == b'&').filter(|pair| !pair.is_empty());
    let index = pairs.position(|pair| {
        pair.split(|byte| *byte == b'=').next().is_some_and(|raw| raw == name.as_bytes())
    })?;
    let (decoded, value) = form_urlencoded::parse(query).nth(index).expect("as many pairs");
    assert_eq!(decoded, name);
    Some(value.into_owned())
}

fn check_mounted(target: &[u8], place: EndpointPath, query: &str) {
    let mount = TargetMapping { path: place, query: query.into() };
    let mut out = Vec::new();
    mount.append(target, &mut out);

    let (path, own) = split(target);
    let mut pairs: Vec<&[u8]> = Vec::new();
    if !query.is_empty() {
        pairs.push(query.as_bytes());
    }
    if let Some(own) = own {
        pairs.extend(own.split(|byte| *byte == b'&').filter(|pair| !pair.starts_with(OURS)));
    }
    let mut expected = match &mount.path {
        EndpointPath::Prefix(prefix) => [prefix, path].concat(),
        EndpointPath::Fixed(whole) => whole.clone(),
    };
    if !pairs.is_empty() {
        expected.push(b'?');
        expected.extend_from_slice(&pairs.join(&b'&'));
    }
    assert_eq!(out, expected);
    assert!(out.len() <= target.len() + mount.added_bytes_max());
    assert_eq!(Parameters::read(&out), Parameters::default());
}
