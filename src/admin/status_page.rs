//! Status page for a browser.
//!
//! The page is one static file that fetches all its data from `/status`, so no untrusted text is
//! ever put into HTML here. The Content-Security-Policy allows only scripts and styles with this
//! response's nonce, so even an injected source name could not run as a script.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;

use crate::wire::http::page::{Page, PageStatus};

const PAGE_HTML: &str = include_str!("page.html");

/// Stands for the nonce in [`PAGE_HTML`].
const NONCE_PLACEHOLDER: &str = "NONCE";

/// Marks responses that differ between browsers and other clients, for caches.
pub const VARY: &str = "Vary: Accept\r\n";

/// Returns the HTML status page, with a fresh Content-Security-Policy nonce.
pub fn page() -> Page {
    let mut seed = [0; 16];
    if rustix::rand::getrandom(&mut seed, rustix::rand::GetRandomFlags::empty()) != Ok(seed.len()) {
        return Page::text(PageStatus::Unavailable, "the system has no random numbers yet\n");
    }
    let nonce = BASE64_STANDARD.encode(seed);
    let headers = format!(
        "{VARY}Referrer-Policy: no-referrer\r\nContent-Security-Policy: default-src 'none'; \
         style-src 'nonce-{nonce}'; script-src 'nonce-{nonce}'; connect-src 'self'; img-src data:; \
         base-uri 'none'; form-action 'none'; frame-ancestors 'none'\r\n"
    );
    Page::ok("text/html; charset=utf-8", PAGE_HTML.replace(NONCE_PLACEHOLDER, &nonce))
        .with_headers(&headers)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn script_and_style_bear_the_nonce_and_nothing_else_is_run() {
        assert_eq!(PAGE_HTML.matches(NONCE_PLACEHOLDER).count(), 2);
        assert_eq!(PAGE_HTML.matches("<script nonce=\"NONCE\">").count(), 1);
        assert_eq!(PAGE_HTML.matches("<style nonce=\"NONCE\">").count(), 1);
        assert_eq!(
            (PAGE_HTML.matches("<script").count(), PAGE_HTML.matches("<style").count()),
            (1, 1)
        );
        for way_in in ["innerHTML", "outerHTML", "insertAdjacentHTML", "document.write", "eval("] {
            assert!(!PAGE_HTML.contains(way_in), "{way_in}");
        }
        assert_ne!(page().headers, page().headers, "each answer has a nonce of its own");
    }
}
