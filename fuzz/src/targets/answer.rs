//! The head of an endpoint's answer, and the head that the source gets for it.
//!
//! Claims, for any bytes:
//! * `answer::parse` does not panic, and an accepted or incomplete head is within the bound.
//! * Cut anywhere, the first part is incomplete, or refused only if the whole is.
//! * The second parser accepts every accepted answer and reads the same in it: status, headers, end
//!   of the head, and the framing as far as it knows about it.
//! * An answer that goes on unchanged has no header about its connection.
//! * `AnswerHead::append_head` writes exactly the expected lines, and both parsers read its head
//!   with the same status and framing.

use highlander::base::limits::{HEAD_BYTES_MAX, HEADERS_MAX};
use highlander::wire::http::answer::{
    AnswerError, AnswerFraming, AnswerHead, ParsedAnswer, RequestMethod, parse,
};
use highlander::wire::http::head::{Persistence, Version};

use crate::cuts;
use crate::lines::Lines;
use crate::second::{self, Body};

pub fn on_input(bytes: &[u8]) {
    for asked in [RequestMethod::Other, RequestMethod::Head] {
        let whole = parse(bytes, asked);
        check_cuts(bytes, asked, whole);
        // An incomplete head is bounded too.
        assert!(whole != Ok(ParsedAnswer::Partial) || bytes.len() < HEAD_BYTES_MAX);
        let Ok(ParsedAnswer::Final(answer)) = whole else { continue };
        assert!(answer.bytes <= bytes.len() && answer.bytes <= HEAD_BYTES_MAX);
        assert!((200..1000).contains(&answer.status));
        check_second_agrees(bytes, asked, &answer);
        check_verbatim(bytes, &answer);
        for version in [Version::Http11, Version::Http10] {
            for persistence in [Persistence::KeepAlive, Persistence::Close] {
                check_rewritten(bytes, asked, &answer, version, persistence);
            }
        }
    }
}

fn check_cuts(bytes: &[u8], asked: RequestMethod, whole: Result<ParsedAnswer, AnswerError>) {
    for cut in cuts::of(bytes) {
        match (parse(&bytes[..cut], asked), whole) {
            (Ok(ParsedAnswer::Partial), Ok(ParsedAnswer::Final(AnswerHead { bytes, .. })))
            | (Ok(ParsedAnswer::Partial), Ok(ParsedAnswer::Interim(bytes))) => {
                assert!(cut < bytes, "whole at {cut}");
            }
            (Ok(ParsedAnswer::Partial), _) | (Err(_), Err(_)) => {}
            (part, whole) => assert_eq!(part, whole, "cut at {cut}"),
        }
    }
}

fn check_second_agrees(bytes: &[u8], asked: RequestMethod, answer: &AnswerHead) {
    let lines = Lines::of(&bytes[..answer.bytes]);
    // The second parser reads no more lines than this.
    if lines.headers.len() > second::HEADERS_MAX {
        return;
    }
    let second = match second::response(bytes) {
        Ok(second) => second,
        Err(refused) => panic!("the second parser refuses it: {refused:?}"),
    };
    assert_eq!(second.bytes, answer.bytes);
    assert_eq!(second.head.status.as_u16(), answer.status);
    assert_eq!(second.head.headers.len(), lines.headers.len());
    for header in &lines.headers {
        let ours = lines.headers.iter().filter(|it| it.name == header.name).map(|it| it.value);
        let theirs = second.head.headers.get_all(&header.name).iter();
        assert!(theirs.map(|value| value.as_bytes()).eq(ours), "{}", header.name);
    }
    let bodiless = asked == RequestMethod::Head || answer.status == 204 || answer.status == 304;
    match answer.framing {
        // The second parser does not know that these have no body, whatever their head says.
        AnswerFraming::Length(length) if bodiless => assert_eq!(length, 0),
        AnswerFraming::Length(length) => assert!(second.body.is_fixed(length), "{length}"),
        AnswerFraming::Chunked => assert!(matches!(second.body, Body::Chunked)),
        // The second parser takes this for an answer without a body.
        AnswerFraming::UntilClose => assert!(matches!(second.body, Body::None)),
    }
}

fn check_verbatim(bytes: &[u8], answer: &AnswerHead) {
    if answer.verbatim {
        let lines = Lines::of(&bytes[..answer.bytes]);
        assert!(lines.first.starts_with(b"HTTP/1.1 "));
        let is_about_connection =
            |name: &str| lines.is_hop_by_hop(name) && name != "transfer-encoding";
        assert!(!lines.headers.iter().any(|line| is_about_connection(&line.name)));
    }
}

fn check_rewritten(
    bytes: &[u8],
    asked: RequestMethod,
    answer: &AnswerHead,
    version: Version,
    persistence: Persistence,
) {
    // The proxy asks for this framing: an answer that ends with the endpoint's connection goes on
    // in chunks. For HTTP/1.0 chunks are decoded, and the connection is closed.
    let framing = match (answer.framing, version) {
        (AnswerFraming::UntilClose, Version::Http11) => AnswerFraming::Chunked,
        (AnswerFraming::Chunked, Version::Http10) => AnswerFraming::UntilClose,
        (framing, _) => framing,
    };
    let persistence = match framing {
        AnswerFraming::UntilClose => Persistence::Close,
        _ => persistence,
    };
    let mut out = Vec::new();
    answer.append_head(bytes, framing, version, persistence, &mut out);

    let lines = Lines::of(&out);
    let written: Vec<&[u8]> = lines.headers.iter().map(|line| line.whole).collect();
    let came = Lines::of(&bytes[..answer.bytes]);
    let is_chunked_anew = framing == AnswerFraming::Chunked && answer.framing != framing;
    let mut expected = kept_lines(&came, framing);
    expected.extend(is_chunked_anew.then_some(&b"Transfer-Encoding: chunked"[..]));
    expected.extend(connection_line(version, persistence));
    assert_eq!(written, expected);
    assert_eq!(lines.first, [&b"HTTP/1.1"[..], &came.first[8..]].concat());
    // The added lines may exceed one of the proxy's own bounds.
    if out.len() > HEAD_BYTES_MAX || written.len() > HEADERS_MAX {
        return;
    }
    let Ok(ParsedAnswer::Final(again)) = parse(&out, asked) else {
        panic!("ours is good and whole")
    };
    assert_eq!(again.bytes, out.len());
    assert_eq!(again.status, answer.status);
    assert_eq!(again.framing, framing);
    assert_eq!(again.persistence, persistence);
    check_second_agrees(&out, asked, &again);
}

fn kept_lines<'h>(came: &Lines<'h>, framing: AnswerFraming) -> Vec<&'h [u8]> {
    let stays = |name: &str| match name {
        "transfer-encoding" => framing == AnswerFraming::Chunked,
        _ => !came.is_hop_by_hop(name),
    };
    came.headers.iter().filter(|line| stays(&line.name)).map(|line| line.whole).collect()
}

fn connection_line(version: Version, persistence: Persistence) -> Option<&'static [u8]> {
    match (version, persistence) {
        (_, Persistence::Close) => Some(b"Connection: close"),
        (Version::Http10, Persistence::KeepAlive) => Some(b"Connection: keep-alive"),
        (Version::Http11, Persistence::KeepAlive) => None,
    }
}
