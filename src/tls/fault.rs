//! TLS errors, and their log messages.
//!
//! The variants are distinguished by what an operator would have to fix: our files, the endpoint's
//! certificate, or the URL.

use std::error::Error;
use std::fmt;

use rustls::{AlertDescription, CertificateError};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TlsFault {
    /// The other end does not speak TLS. It may speak plain HTTP.
    NotTls,
    /// No version or cipher is supported by both ends.
    NothingInCommon,
    /// No trusted authority has signed the certificate.
    UnknownIssuer,
    WrongName,
    Expired,
    NotYetValid,
    /// Any other certificate error, with its description.
    BadCertificate(&'static str),
    /// The other end refuses our certificate, or the parameters.
    Refused(AlertDescription),
    /// The other end closed the connection during the handshake.
    Closed,
    /// The handshake took too long.
    Slow,
    /// The connection closed without a close_notify. Somebody on the way may have cut it.
    Truncated,
    /// The other end broke the protocol, or somebody on the way changed its bytes.
    Broken,
}

impl TlsFault {
    /// Translates an error of rustls, during the handshake or after it.
    pub fn of(error: &rustls::Error, is_handshake: bool) -> TlsFault {
        match error {
            rustls::Error::InvalidCertificate(error) => TlsFault::of_certificate(error),
            rustls::Error::NoCertificatesPresented => TlsFault::BadCertificate("is missing"),
            rustls::Error::AlertReceived(alert) => TlsFault::Refused(*alert),
            rustls::Error::PeerIncompatible(_) | rustls::Error::NoApplicationProtocol => {
                TlsFault::NothingInCommon
            }
            rustls::Error::InvalidMessage(_) if is_handshake => TlsFault::NotTls,
            _ => TlsFault::Broken,
        }
    }

    fn of_certificate(error: &CertificateError) -> TlsFault {
        match error {
            // A bad signature means that the issuer has a trusted CA's name, but a different key.
            CertificateError::UnknownIssuer | CertificateError::BadSignature => {
                TlsFault::UnknownIssuer
            }
            CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
                TlsFault::WrongName
            }
            CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
                TlsFault::Expired
            }
            CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
                TlsFault::NotYetValid
            }
            CertificateError::BadEncoding => TlsFault::BadCertificate("can't be read"),
            CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
                TlsFault::BadCertificate("is not issued for this use")
            }
            CertificateError::UnsupportedSignatureAlgorithmContext { .. }
            | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
                TlsFault::BadCertificate("is signed in a way that is not known or not safe")
            }
            CertificateError::Other(_) => {
                TlsFault::BadCertificate("is an authority's, or breaks another rule of X.509")
            }
            _ => TlsFault::BadCertificate("is not acceptable"),
        }
    }
}

impl TlsFault {
    /// Describes the fault in a sentence about `who`, the other end.
    pub fn describe(self, who: &str) -> String {
        match self {
            TlsFault::NotTls => format!("{who} does not speak TLS"),
            TlsFault::NothingInCommon => {
                format!("{who} offers no TLS version or cipher that Highlander supports")
            }
            TlsFault::UnknownIssuer => {
                format!("{who}'s certificate is not trusted: it is signed by an unknown CA")
            }
            TlsFault::WrongName => format!("{who}'s certificate is issued for another host name"),
            TlsFault::Expired => format!("{who}'s certificate has expired"),
            TlsFault::NotYetValid => format!("{who}'s certificate is not valid yet"),
            TlsFault::BadCertificate(how) => format!("{who}'s certificate {how}"),
            TlsFault::Refused(alert) => format!("{who} refuses the TLS connection: {alert:?}"),
            TlsFault::Closed => format!("{who} closes the connection in the TLS handshake"),
            TlsFault::Slow => format!("{who} took too long for the TLS handshake"),
            TlsFault::Truncated => {
                format!("{who} closed the connection without a TLS close_notify")
            }
            TlsFault::Broken => format!("{who}'s TLS is broken"),
        }
    }
}

impl fmt::Display for TlsFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.describe("endpoint"))
    }
}

impl Error for TlsFault {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_log_says_what_is_to_be_mended() {
        let of = |error| TlsFault::of(&rustls::Error::InvalidCertificate(error), true).to_string();
        let cases = [
            (of(CertificateError::UnknownIssuer), "unknown CA"),
            (of(CertificateError::BadSignature), "unknown CA"),
            (of(CertificateError::Expired), "has expired"),
            (of(CertificateError::NotValidYet), "not valid yet"),
            (of(CertificateError::NotValidForName), "another host name"),
            (of(CertificateError::InvalidPurpose), "for this use"),
            (
                TlsFault::Refused(AlertDescription::CertificateRequired).to_string(),
                "refuses the TLS connection: CertificateRequired",
            ),
        ];
        for (text, expected) in cases {
            assert!(text.starts_with("endpoint") && text.contains(expected), "{text}");
        }
    }
}
