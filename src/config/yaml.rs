//! YAML as a tree in which every value knows its line.
//!
//! The tree is built from the parser's events instead of by its loader. This bounds nesting depth
//! and alias expansion for hostile files, and gives each error a line and a message. Scalars stay
//! strings, as on the command line, and are parsed where they are used.

use std::borrow::Cow;
use std::collections::{BTreeMap, HashMap};

use saphyr_parser::{Event, Parser, ScalarStyle, ScanError, Span};

use crate::base::limits::{CONFIG_BARE_INDICATORS_MAX, CONFIG_BYTES_MAX, CONFIG_DEPTH_MAX};
use crate::base::text::decode;

/// A YAML value with its line number. It may be a secret, so there is no `Debug`.
#[derive(Clone)]
pub struct YamlNode {
    /// Line number in the file, starting at 1.
    pub line: usize,
    pub value: YamlValue,
}

impl YamlNode {
    /// Returns the items of a list. A single map counts as a list of one.
    pub fn maps(&self) -> Option<&[YamlNode]> {
        match &self.value {
            YamlValue::List(items) => Some(items),
            YamlValue::Map(_) => Some(std::slice::from_ref(self)),
            YamlValue::Null | YamlValue::Text(_) => None,
        }
    }
}

#[derive(Clone)]
pub enum YamlValue {
    /// Nothing, or `null`.
    Null,
    /// Scalar of any type.
    Text(String),
    List(Vec<YamlNode>),
    /// In the order of the file, with duplicate keys.
    Map(Vec<(YamlKey, YamlNode)>),
}

#[derive(Clone)]
pub struct YamlKey {
    pub line: usize,
    pub text: String,
}

#[derive(Debug, PartialEq, Eq)]
pub struct YamlFault {
    /// `None` if the fault is about the whole file.
    pub line: Option<usize>,
    /// The error message.
    pub what: String,
}

/// Bytes charged per copied node on top of its text, so that [`CONFIG_BYTES_MAX`] also limits the
/// number of aliases.
const NODE_BYTES: usize = 100;

/// Error message for a file that is not valid Unicode. Legacy code pages are ambiguous, so they are
/// not guessed.
const NO_TEXT: &str = "is not UTF-8: save the file in this encoding";

/// Stands for a `|` or `>` while the file is parsed: see [`mask_bare_indicators`].
const INDICATOR_MASK: &str = "x";

/// Reads a file that holds one document.
pub fn read(bytes: &[u8]) -> Result<YamlNode, YamlFault> {
    if bytes.len() > CONFIG_BYTES_MAX {
        let max = CONFIG_BYTES_MAX >> 10;
        return Err(YamlFault { line: None, what: format!("is longer than {max}KiB") });
    }
    let text = &*text_of(bytes)?;
    let (masked, indicators) = mask_bare_indicators(text);
    let mut events = Parser::new_from_str(&masked).map(|event| {
        let (event, span) = event.map_err(|error| syntax_fault(text, &error))?;
        Ok((unmasked(event, span, &indicators), span.start.line().max(1)))
    });
    let mut builder = Builder {
        events: &mut events,
        has_document: false,
        anchored: HashMap::new(),
        copied_bytes: 0,
    };
    let root = builder.next_node(0)?;
    // The rest of the file may hold a fault, or a second document.
    builder.next_node(0)?;
    match root {
        Some(YamlNode { value: YamlValue::Null, .. }) | None => {
            Err(YamlFault { line: None, what: "is empty".to_owned() })
        }
        Some(root) => Ok(root),
    }
}

/// Hides from the parser each `|` or `>` that begins a value in brackets, as in `{separator: |}`.
/// YAML forbids them there, but releases up to 1.2.0 read them, so users' files may have them.
/// Returns the text to parse, and the hidden characters by their index.
fn mask_bare_indicators(text: &str) -> (String, BTreeMap<usize, char>) {
    let (mut masked, mut indicators) = (text.to_owned(), BTreeMap::new());
    while indicators.len() < CONFIG_BARE_INDICATORS_MAX
        && let Some(error) = { Parser::new_from_str(&masked).find_map(Result::err) }
        && error.info().starts_with("unexpected character")
        && let index = error.marker().index()
        && let Some((at, indicator @ ('|' | '>'))) = text.char_indices().nth(index)
    {
        masked.replace_range(at..=at, INDICATOR_MASK);
        indicators.insert(index, indicator);
    }
    (masked, indicators)
}

/// Puts a hidden `|` or `>` back at the beginning of its value.
fn unmasked<'t>(mut event: Event<'t>, span: Span, indicators: &BTreeMap<usize, char>) -> Event<'t> {
    // The span begins at the value's anchor, if it has one.
    if let Event::Scalar(value, ..) = &mut event
        && let Some((at, indicator)) = indicators.range(span.start.index()..).next()
        && *at < span.end.index()
        && let Some(rest) = value.strip_prefix(INDICATOR_MASK)
    {
        *value = format!("{indicator}{rest}").into();
    }
    event
}

/// Turns the parser's error into a fault that names the likely cause, at the cause's line.
fn syntax_fault(text: &str, error: &ScanError) -> YamlFault {
    let (info, line) = (error.info(), error.marker().line().max(1));
    let with_cause =
        find_bad_whitespace(text, line).or_else(|| find_missing_colon(text, line, info));
    with_cause.unwrap_or_else(|| fault(line, format_args!("is not YAML: {info}{}", hint(info))))
}

fn fault(line: usize, what: impl ToString) -> YamlFault {
    YamlFault { line: Some(line), what: what.to_string() }
}

/// Decodes the file's bytes to text, and rejects control characters.
fn text_of(bytes: &[u8]) -> Result<Cow<'_, str>, YamlFault> {
    let line_of = |before: &[u8]| 1 + memchr::memchr_iter(b'\n', before).count();
    let text = decode(bytes).map_err(|at| fault(line_of(&bytes[..at]), NO_TEXT))?;
    // The parser stops at a NUL, and would silently ignore what follows.
    let is_control = |c: char| c.is_control() && !matches!(c, '\t' | '\n' | '\r');
    match text.find(is_control) {
        Some(at) => Err(fault(line_of(&text.as_bytes()[..at]), "holds a control character")),
        None => Ok(text),
    }
}

/// Adds advice to the parser's message, which only says what is wrong.
fn hint(info: &str) -> &'static str {
    const HINTS: [(&str, &str); 7] = [
        (
            "mapping values are not allowed",
            ". Is a space missing behind a ':' on a line before, or is this line indented too far?",
        ),
        ("character: `|'", ". Put the value in quotes"),
        ("character: `>'", ". Put the value in quotes"),
        (
            "invalid indentation in quoted scalar",
            ". Is a quote not closed, or its next line not indented?",
        ),
        ("quoted scalar", ". Is a quote not closed?"),
        ("did not find expected", ". Is this line indented like the ones beside it?"),
        ("unknown anchor", ": no '&' before has the name that stands behind the '*'"),
    ];
    HINTS.iter().find(|(known, _)| info.contains(known)).map_or("", |(_, hint)| hint)
}

/// Finds a tab in an indentation, or a non-breaking space copied from a web page. The parser
/// reports both unclearly, or at a later line.
fn find_bad_whitespace(text: &str, line: usize) -> Option<YamlFault> {
    let is_copied = |text: &str| text.contains('\u{a0}');
    if let Some(at) = text.lines().take(line).position(is_copied) {
        let what = "has a non-breaking space, as web pages do: type a usual one";
        return Some(fault(at + 1, what));
    }
    let is_tabbed = |text: &str| {
        text.trim_start_matches(' ').starts_with('\t') && !text.trim_start().is_empty()
    };
    let at = text.lines().take(line).position(is_tabbed)?;
    Some(fault(at + 1, "is indented with a tab: YAML wants spaces"))
}

/// Finds a key without its ':'. The parser takes it for text, and reports a later line.
fn find_missing_colon(text: &str, line: usize, info: &str) -> Option<YamlFault> {
    const PARSER_MESSAGES: [&str; 3] =
        ["mapping values are not allowed", "simple key expect ':'", "<document start>"];
    let lines: Vec<&str> = text.lines().take(line - 1).map(str::trim).collect();
    let at = lines.iter().rposition(|line| !line.is_empty() && !line.starts_with('#'))?;
    let has_key = lines[at].contains(": ") || lines[at].ends_with(':');
    let is_it = !has_key && PARSER_MESSAGES.iter().any(|said| info.contains(said));
    let what = "Is a ':' missing behind a key, or the space behind the ':'?";
    is_it.then(|| fault(at + 1, format_args!("is not YAML: {info}. {what}")))
}

/// Builds the tree of `YamlNode`s from the parser's events.
struct Builder<'b, 't> {
    /// Each event with its line.
    events: &'b mut dyn Iterator<Item = Result<(Event<'t>, usize), YamlFault>>,
    has_document: bool,
    /// The nodes that have a YAML anchor (`&name`), by the parser's ID of the anchor. A node is only
    /// entered when it is complete, so there are no cycles.
    anchored: HashMap<usize, YamlNode>,
    /// Bytes that anchors and aliases have copied.
    copied_bytes: usize,
}

impl Builder<'_, '_> {
    /// Reads the next node inside `depth` lists and maps. Returns `None` at the end of the
    /// innermost one, or of the file.
    fn next_node(&mut self, depth: usize) -> Result<Option<YamlNode>, YamlFault> {
        let Some((event, line)) = self.events.next().transpose()? else { return Ok(None) };
        let (value, anchor) = match event {
            Event::DocumentStart(_) if std::mem::replace(&mut self.has_document, true) => {
                return Err(fault(line, "begins a second document: there may be one"));
            }
            Event::Nothing | Event::StreamStart | Event::DocumentStart(_) | Event::DocumentEnd => {
                return self.next_node(depth);
            }
            Event::SequenceEnd | Event::MappingEnd | Event::StreamEnd => return Ok(None),
            Event::Scalar(.., Some(_))
            | Event::SequenceStart(_, Some(_))
            | Event::MappingStart(_, Some(_)) => {
                return Err(fault(line, "has a tag ('!'), which is not read: leave it out"));
            }
            Event::SequenceStart(..) | Event::MappingStart(..) if depth == CONFIG_DEPTH_MAX => {
                return Err(fault(
                    line,
                    format!("is nested deeper than {CONFIG_DEPTH_MAX} levels"),
                ));
            }
            Event::Scalar(text, ScalarStyle::Plain, anchor, None)
                if matches!(&*text, "" | "~" | "null" | "Null" | "NULL") =>
            {
                (YamlValue::Null, anchor)
            }
            Event::Scalar(text, _, anchor, None) => (YamlValue::Text(text.into_owned()), anchor),
            Event::SequenceStart(anchor, None) => (self.list(depth + 1)?, anchor),
            Event::MappingStart(anchor, None) => (self.map(depth + 1)?, anchor),
            Event::Alias(anchor) => {
                let node = self.anchored.get(&anchor).cloned();
                let node = node.ok_or(fault(line, "is an alias ('*') of what holds it"))?;
                let what = "expands too much through YAML aliases ('*'): write the values out";
                return self.count_copy(&node, fault(line, what)).map(|()| Some(node));
            }
        };
        let node = YamlNode { line, value };
        // 0 stands for no anchor.
        if anchor > 0 {
            self.count_copy(&node, fault(line, "repeats too much by anchors ('&')"))?;
            self.anchored.insert(anchor, node.clone());
        }
        Ok(Some(node))
    }

    fn list(&mut self, depth: usize) -> Result<YamlValue, YamlFault> {
        let items = std::iter::from_fn(|| self.next_node(depth).transpose());
        items.collect::<Result<_, _>>().map(YamlValue::List)
    }

    fn map(&mut self, depth: usize) -> Result<YamlValue, YamlFault> {
        let mut pairs = Vec::new();
        while let Some(key) = self.next_node(depth)? {
            let key = name_of(key)?;
            pairs.extend(self.next_node(depth)?.map(|value| (key, value)));
        }
        Ok(YamlValue::Map(pairs))
    }

    /// Returns `too_much` once the copies exceed [`CONFIG_BYTES_MAX`].
    fn count_copy(&mut self, node: &YamlNode, too_much: YamlFault) -> Result<(), YamlFault> {
        self.copied_bytes += bytes_of(node);
        if self.copied_bytes > CONFIG_BYTES_MAX { Err(too_much) } else { Ok(()) }
    }
}

/// Converts a node in key position to a key. Only plain text is allowed, and no merge key.
fn name_of(node: YamlNode) -> Result<YamlKey, YamlFault> {
    let line = node.line;
    match node.value {
        YamlValue::Text(text) if text == "<<" => {
            Err(fault(line, "merges keys ('<<'), which is not read: write them out"))
        }
        YamlValue::Text(text) => Ok(YamlKey { line, text }),
        YamlValue::Null => Err(fault(line, "has no key before the ':'")),
        YamlValue::List(_) | YamlValue::Map(_) => Err(fault(line, "has a list or a map for a key")),
    }
}

/// Estimates the memory of a node and its children. The recursion is bounded: each level that
/// aliases add was copied, and so counted, once for every level above it.
fn bytes_of(node: &YamlNode) -> usize {
    NODE_BYTES
        + match &node.value {
            YamlValue::Null => 0,
            YamlValue::Text(text) => text.len(),
            YamlValue::List(items) => items.iter().map(bytes_of).sum(),
            YamlValue::Map(pairs) => {
                pairs.iter().map(|(name, node)| name.text.len() + bytes_of(node)).sum()
            }
        }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Formats the fault as `line: what`.
    fn fault_of(text: impl AsRef<[u8]>) -> String {
        match read(text.as_ref()) {
            Err(YamlFault { line: Some(line), what }) => format!("{line}: {what}"),
            Err(YamlFault { line: None, what }) => what,
            Ok(_) => panic!("it is a tree"),
        }
    }

    /// Prints the tree on one line, with the line of each value.
    fn shown(node: &YamlNode) -> String {
        let value = match &node.value {
            YamlValue::Null => "~".to_owned(),
            YamlValue::Text(text) => text.clone(),
            YamlValue::List(items) => format!("[{}]", items.iter().map(shown).collect::<String>()),
            YamlValue::Map(pairs) => {
                let pairs = pairs
                    .iter()
                    .map(|(name, node)| format!("{}@{}={}", name.text, name.line, shown(node)));
                format!("{{{}}}", pairs.collect::<String>())
            }
        };
        format!("{value}@{} ", node.line)
    }

    #[test]
    fn every_key_and_value_knows_its_line() {
        let text = "# a\na: 1\nb:\n  - x: 'null'\n    y:\n  - \"z\"\r\nc: &k [p, ~]\nd: *k\n";
        let expected = "{a@2=1@2 b@3=[{x@4=null@4 y@5=~@5 }@4 z@6 ]@4 \
                        c@7=[p@7 ~@7 ]@7 d@8=[p@7 ~@7 ]@7 }@2 ";
        let root = read(text.as_bytes()).unwrap_or_else(|fault| panic!("{fault:?}"));
        assert_eq!(shown(&root), expected);
        let after_mark = read("\u{feff}---\na: 1\n...\n".as_bytes());
        assert_eq!(after_mark.map(|root| shown(&root)), Ok("{a@2=1@2 }@2 ".to_owned()));
    }

    #[test]
    fn a_value_in_brackets_may_begin_with_a_bar_as_in_earlier_releases() {
        let text = "é: {separator: |, regex: &r |é|x}\nb: [>1, '|', x, *r]\nc: |-\n  d\n";
        let expected = "{é@1={separator@1=|@1 regex@1=|é|x@1 }@1 \
                        b@2=[>1@2 |@2 x@2 |é|x@1 ]@2 c@3=d@3 }@1 ";
        assert_eq!(read(text.as_bytes()).map(|root| shown(&root)), Ok(expected.to_owned()));
        let after_others = "# é€\r\né: |\r\n  €é\r\n'é': \"€\" # €\r\nd: [é€ é, x, |, x]\r\n";
        let root = read(after_others.as_bytes()).map(|root| shown(&root));
        assert!(root.as_ref().is_ok_and(|it| it.contains("x@5 |@5 x@5 ]")), "{root:?}");
        assert!(fault_of("a: [|]\nb: [@]\n").starts_with("2: is not YAML: "));
        let too_many = format!("[{}]", "|, ".repeat(CONFIG_BARE_INDICATORS_MAX + 1));
        assert!(fault_of(too_many).ends_with("Put the value in quotes"));
    }

    #[test]
    fn what_is_no_tree_is_a_fault_with_its_line() {
        let (deep, deeper) = ("[".repeat(20), "[".repeat(100_000));
        let twice = "a: 1\n---\nb: 2\n";
        let cases: [(&[u8], &str); 16] = [
            (b"", "is empty"),
            (b"# nothing\n\n", "is empty"),
            (b"---\n", "is empty"),
            (b"a: 1\nb: \xff\n", "2: is not UTF-8"),
            (b"\xff\xfea\0\n\0\0\xd8", "2: is not UTF-8"),
            (b"a: 1\nb: 2\0\nc: 3\n", "2: holds a control character"),
            (b"a:\n\tb: 1\n", "2: is indented with a tab"),
            ("a:\u{a0}1\nb: 1\n".as_bytes(), "1: has a non-breaking space"),
            (twice.as_bytes(), "2: begins a second document"),
            (deep.as_bytes(), "1: is nested deeper than"),
            (deeper.as_bytes(), "1: is not YAML: recursion limit"),
            (b"a: 1\nb: !x 2\n", "2: has a tag"),
            (b"a: &a [*a]\n", "1: is an alias"),
            (b"a: 1\nb: *c\n", "2: is not YAML: "),
            (b"a: 1\n<<: {b: 1}\n", "2: merges keys"),
            (b"a: 1\n[b]: 1\n", "2: has a list or a map for a key"),
        ];
        for (text, expected) in cases {
            let found = fault_of(text);
            assert!(found.starts_with(expected), "{expected}: {found}");
        }
        assert!(fault_of(vec![b' '; CONFIG_BYTES_MAX + 1]).starts_with("is longer than 1024KiB"));
    }

    #[test]
    fn a_key_without_its_colon_is_reported_with_its_own_line() {
        let cases = [
            ("a 1\nb: 2\n", 1),
            ("a:1\n\n# c\nb: 2\n", 1),
            ("a: 1\nb 2\nc: 3\n", 2),
            ("a: 1\nb 2\n", 2),
            ("a:\n  - b: 1\n    c 2\n\nd: 3\n", 3),
            ("a:\n  - b http://c\n    d: 3\n", 2),
        ];
        for (text, line) in cases {
            let found = fault_of(text);
            let names_line = found.starts_with(&format!("{line}: is not YAML: "));
            assert!(
                names_line && found.contains("Is a ':' missing behind a key"),
                "{text}: {found}"
            );
        }
        assert!(fault_of("a: 1\n  b: 2\n").starts_with("2: "), "it is indented too far");
    }

    #[test]
    fn aliases_of_aliases_meet_a_bound() {
        let mut text = "a0: &a0 [x, x, x, x, x, x, x, x, x, x]\n".to_owned();
        for n in 1..30 {
            let alias = format!("*a{}, ", n - 1).repeat(10);
            text.push_str(&format!("a{n}: &a{n} [{alias}]\n"));
        }
        assert!(fault_of(&text).contains(" too much"), "{}", fault_of(&text));
        let mut text = "a0: &a0 [x]\n".to_owned();
        for n in 1..20_000 {
            text.push_str(&format!("a{n}: &a{n} [*a{}]\n", n - 1));
        }
        assert!(fault_of(&text).contains(" too much"), "{}", fault_of(&text));
    }
}
