//! Decodes text files as editors and shells save them, and formats values safely for operators.

use std::borrow::Cow;
use std::cmp::Ordering;

/// Compares two names that are often empty. An empty name points to no memory, and for that glibc's
/// `memcmp` with AVX-512 is a hundred times slower.
pub fn compare_names(one: &[u8], other: &[u8]) -> Ordering {
    match one.is_empty() || other.is_empty() {
        true => one.len().cmp(&other.len()),
        false => one.cmp(other),
    }
}

/// Returns whether a character would control a terminal, or change the direction of text.
pub fn is_hidden(sign: char) -> bool {
    sign.is_control()
        || matches!(sign, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Writes each [hidden](is_hidden) character as an escape, so that two names stay different.
pub fn plain(text: &str) -> Cow<'_, str> {
    if !text.contains(is_hidden) {
        return text.into();
    }
    let mut plain = String::with_capacity(text.len() + 8);
    for sign in text.chars() {
        match is_hidden(sign) {
            true => plain.extend(sign.escape_default()),
            false => plain.push(sign),
        }
    }
    plain.into()
}

/// Writes a number with a comma between each three digits.
pub fn grouped(number: u64) -> String {
    match number {
        0..1000 => number.to_string(),
        _ => format!("{},{:03}", grouped(number / 1000), number % 1000),
    }
}

/// Writes a number with its noun, whose plural ends in s: `1 sample`, `1,200 samples`.
pub fn counted(number: u64, noun: &str) -> String {
    format!("{} {noun}{}", grouped(number), if number == 1 { "" } else { "s" })
}

/// Shortens a long text by cutting out its middle, since a message starts with its location and
/// ends with its reason.
pub fn shortened(text: &str, bytes_max: usize) -> Cow<'_, str> {
    if text.len() <= bytes_max {
        return text.into();
    }
    let front = text.floor_char_boundary(bytes_max / 2);
    let back = text.ceil_char_boundary(text.len() - bytes_max / 2);
    format!("{}[… {} bytes …]{}", &text[..front], back - front, &text[back..]).into()
}

/// Decodes UTF-8, or UTF-16 as PowerShell's `>` writes it, and removes any byte-order mark. On
/// failure, returns the offset of the first invalid byte.
pub fn decode(bytes: &[u8]) -> Result<Cow<'_, str>, usize> {
    let unit: fn([u8; 2]) -> u16 = match bytes {
        // A zero byte next to an ASCII character reveals UTF-16, as in the YAML specification.
        [0xff, 0xfe, ..] | [1..=255, 0, ..] => u16::from_le_bytes,
        [0xfe, 0xff, ..] | [0, 1..=255, ..] => u16::from_be_bytes,
        _ => {
            let text = std::str::from_utf8(bytes).map_err(|error| error.valid_up_to())?;
            return Ok(text.strip_prefix('\u{feff}').unwrap_or(text).into());
        }
    };
    let (pairs, rest) = bytes.as_chunks();
    let mut text = String::with_capacity(pairs.len());
    let mut at = 0;
    for sign in char::decode_utf16(pairs.iter().map(|pair| unit(*pair))) {
        let sign = sign.map_err(|_| at)?;
        at += 2 * sign.len_utf16();
        text.push(sign);
    }
    if !rest.is_empty() {
        return Err(at);
    }
    Ok(text.strip_prefix('\u{feff}').map(str::to_owned).unwrap_or(text).into())
}

/// Quotes a name for a shell. Senders choose the names, and operators paste the command.
pub fn shell_word(name: &str) -> String {
    if !name.is_empty()
        && name.chars().all(|it| it.is_ascii_alphanumeric() || "-_.,:/+".contains(it))
    {
        return name.into();
    }
    // In fish a backslash escapes even within single quotes.
    let quoted = |sign: char| match sign {
        '\'' | '\\' => format!("'\\{sign}'"),
        _ => sign.into(),
    };
    format!("'{}'", name.chars().map(quoted).collect::<String>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_in_a_plain_text_moves_a_terminal() {
        assert_eq!(plain("a\u{1b}[2J\r\n\u{202e}\u{9b}ü'"), r"a\u{1b}[2J\r\n\u{202e}\u{9b}ü'");
    }

    #[test]
    fn a_long_text_keeps_both_ends_and_whole_characters() {
        assert_eq!(shortened("abcdef", 6), "abcdef");
        assert_eq!(shortened("aüüüüüz", 4), "a[… 10 bytes …]z");
    }

    #[test]
    fn a_text_is_the_same_however_it_was_saved() {
        let text = "a: \u{e4}\u{1f600}\n";
        let units: Vec<u16> = text.encode_utf16().collect();
        let bytes =
            |of: fn(u16) -> [u8; 2]| -> Vec<u8> { units.iter().copied().flat_map(of).collect() };
        let (little, big) = (bytes(u16::to_le_bytes), bytes(u16::to_be_bytes));
        let saved = [
            text.as_bytes().to_vec(),
            [b"\xef\xbb\xbf", text.as_bytes()].concat(),
            [b"\xff\xfe", &little[..]].concat(),
            [b"\xfe\xff", &big[..]].concat(),
            little.clone(),
            big,
        ];
        for bytes in saved {
            assert_eq!(decode(&bytes).as_deref(), Ok(text), "{bytes:x?}");
        }
        assert_eq!(decode(b""), Ok("".into()));
        assert_eq!(decode(&little[..little.len() - 1]), Err(little.len() - 2), "half a character");
        assert_eq!(decode(b"a: \xe4\n"), Err(3), "Latin-1");
        assert_eq!(decode(b"a\0\x00\xd8b\0"), Err(2), "half a pair");
    }
}
