//! Rewrites a regular expression of Go for the `regex` crate, where the same text means something else.
//!
//! | text | in Go | in the crate |
//! |---|---|---|
//! | `\d`, `\s`, `\w`, `\b` | ASCII | Unicode |
//! | `{` without a count | a brace | an error |
//! | `[`, `&&`, `--`, `~~` in a class | themselves | operations on sets |
//! | `\<`, `\>` | themselves | borders of a word |
//! | `\Q…\E`, `\p{^L}`, `\012` | quoted text, a negation, octal | errors |

pub fn translate(mut rest: &str) -> String {
    let mut out = String::new();
    while let Some(sign) = take(&mut rest) {
        match sign {
            '\\' if rest.starts_with('Q') => {
                let quoted;
                (quoted, rest) = rest[1..].split_once(r"\E").unwrap_or((&rest[1..], ""));
                out += &regex::escape(quoted);
            }
            '\\' => out += &escape(&mut rest),
            '[' => out += &class(&mut rest),
            '{' if !is_count(rest) => out += r"\{",
            sign => out.push(sign),
        }
    }
    out
}

/// Translates what follows a backslash.
fn escape(rest: &mut &str) -> String {
    let octal = rest.bytes().take(3).take_while(|it| (b'0'..=b'7').contains(it)).count();
    if let Ok(code) = u32::from_str_radix(&rest[..octal], 8)
        && (octal > 1 || code == 0)
    {
        *rest = &rest[octal..];
        return format!(r"\x{{{code:x}}}");
    }
    let Some(sign) = take(rest) else { return r"\".into() };
    let negation = if sign.is_ascii_uppercase() { "^" } else { "" };
    match sign {
        'd' | 'D' => format!("[{negation}0-9]"),
        's' | 'S' => format!(r"[{negation}\t\n\f\r ]"),
        'w' | 'W' => format!("[{negation}0-9A-Za-z_]"),
        'b' | 'B' => format!(r"(?-u:\{sign})"),
        '<' | '>' => sign.into(),
        'p' | 'P' | 'x' => {
            let length = match rest.find('}').filter(|_| rest.starts_with('{')) {
                Some(end) => end + 1,
                None => 1 + usize::from(sign == 'x'),
            };
            let name;
            (name, *rest) = rest.split_at_checked(length).unwrap_or(("", rest));
            match name.strip_prefix("{^") {
                Some(name) => format!(r"[^\{sign}{{{name}]"),
                None if sign == 'x' => format!(r"\x{name}"),
                None => format!(r"[\{sign}{name}]"),
            }
        }
        _ => format!(r"\{sign}"),
    }
}

/// Translates what follows the bracket that opens a class.
fn class(rest: &mut &str) -> String {
    let mut out = String::from("[");
    if rest.starts_with('^') {
        out.extend(take(rest));
    }
    // A bracket in the first place is a member.
    while let Some(first) = member(rest) {
        out += &first;
        if !first.starts_with('[') && rest.starts_with('-') && !rest.starts_with("-]") {
            out.extend(take(rest));
            out.extend(member(rest));
        }
        if rest.starts_with(']') {
            out.extend(take(rest));
            break;
        }
    }
    out
}

/// Translates one character of a class, or a named set, which then stands in brackets.
fn member(rest: &mut &str) -> Option<String> {
    if let Some((name, behind)) = rest.strip_prefix("[:").and_then(|it| it.split_once(":]")) {
        *rest = behind;
        return Some(format!("[:{name}:]"));
    }
    Some(match take(rest)? {
        '\\' => escape(rest),
        sign => regex::escape(&sign.to_string()),
    })
}

/// Returns whether a text begins with `2}`, `2,}` or `2,3}`.
fn is_count(text: &str) -> bool {
    let is_number = |it: &str| it.parse::<u32>().is_ok_and(|number| number.to_string() == it);
    text.split_once('}').is_some_and(|(count, _)| {
        let (least, most) = count.split_once(',').unwrap_or((count, ""));
        is_number(least) && (most.is_empty() || is_number(most))
    })
}

fn take(rest: &mut &str) -> Option<char> {
    let sign = rest.chars().next()?;
    *rest = &rest[sign.len_utf8()..];
    Some(sign)
}
