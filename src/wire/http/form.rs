//! Parameters in a query or a form, written as Go and the AWS SDKs write them.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, percent_encode};

/// The bytes to percent-encode: all but the unreserved characters of RFC 3986.
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');

/// Escapes all but the unreserved characters of RFC 3986.
pub fn escape(bytes: &[u8]) -> String {
    percent_encode(bytes, RESERVED).to_string()
}

/// Escapes a name or a value of a form, where a blank is a plus.
pub fn escape_field(text: &str) -> String {
    escape(text.as_bytes()).replace("%20", "+")
}

/// Writes a form, sorted by name.
pub fn encode(fields: &[(&str, &str)]) -> String {
    let mut fields = fields.to_vec();
    fields.sort_by_key(|(name, _)| *name);
    let field =
        |(name, value): &(&str, &str)| format!("{}={}", escape_field(name), escape_field(value));
    fields.iter().map(field).collect::<Vec<_>>().join("&")
}

/// Returns the names and values of a form or a query.
pub fn decode(text: &str) -> impl Iterator<Item = [Vec<u8>; 2]> {
    text.split('&').filter(|field| !field.is_empty()).map(|field| {
        let (name, value) = field.split_once('=').unwrap_or((field, ""));
        [name, value].map(|it| percent_decode_str(&it.replace('+', " ")).collect())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_form_is_sorted_and_read_back() {
        let form = encode(&[("z", "a b+c&d=\u{fc}"), ("a", "-_.~/")]);
        assert_eq!(form, "a=-_.~%2F&z=a+b%2Bc%26d%3D%C3%BC");
        let read: Vec<_> = decode(&form).map(|it| it.map(String::from_utf8)).collect();
        assert_eq!(read[1], [Ok("z".into()), Ok("a b+c&d=\u{fc}".into())]);
    }
}
