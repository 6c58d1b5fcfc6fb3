//! Lenient parsing of keywords: any case, hyphens or underscores, and suggestions for typos.

/// Accepted synonyms, each with its canonical form.
const SYNONYMS: [(&str, &str); 13] = [
    ("yes", "true"),
    ("y", "true"),
    ("on", "true"),
    ("t", "true"),
    ("1", "true"),
    ("no", "false"),
    ("n", "false"),
    ("off", "false"),
    ("f", "false"),
    ("0", "false"),
    ("warning", "warn"),
    ("err", "error"),
    ("io_uring", "uring"),
];

/// Normalizes a keyword: `Drop-Oldest` becomes `drop_oldest`, and `WARNING` becomes `warn`.
pub fn normalize_keyword(text: &str) -> String {
    let word = text.trim().to_lowercase().replace(['-', ' '], "_");
    match SYNONYMS.iter().find(|(typed, _)| *typed == word) {
        Some((_, ours)) => (*ours).to_owned(),
        None => word,
    }
}

/// Reads `true` and `false` in all their spellings.
pub fn parse_bool(text: &str) -> Option<bool> {
    normalize_keyword(text).parse().ok()
}

/// Splits a list at commas and white space.
pub fn split_list(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| c == ',' || c.is_whitespace()).filter(|item| !item.is_empty())
}

/// Returns the most similar known word, at most two typos away.
pub fn nearest<'k>(word: &str, known: &[&'k str]) -> Option<&'k str> {
    // No known word is longer, and the time grows with the product of both lengths.
    if word.len() > 64 {
        return None;
    }
    let near = known.iter().map(|known| (distance(word, known), *known)).min()?;
    (near.0 <= 2).then_some(near.1)
}

/// Returns the Levenshtein distance, in bytes.
fn distance(a: &str, b: &str) -> usize {
    let mut row: Vec<usize> = (0..=b.len()).collect();
    for (i, x) in a.bytes().enumerate() {
        let mut corner = i;
        row[0] = i + 1;
        for (j, y) in b.bytes().enumerate() {
            let changed = corner + usize::from(x != y);
            corner = row[j + 1];
            row[j + 1] = changed.min(row[j] + 1).min(corner + 1);
        }
    }
    row[b.len()]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spellings_of_one_word_are_equal() {
        let cases = [("INFO", "info"), (" warning\n", "warn"), ("Drop-Oldest", "drop_oldest")];
        for (typed, plain) in cases {
            assert_eq!(normalize_keyword(typed), plain);
        }
        let read = ["TRUE", "yes", "On", "1", "False", "NO", "off", "0"].map(parse_bool);
        assert_eq!(read, [[Some(true); 4], [Some(false); 4]].concat()[..]);
        assert_eq!(["", "perhaps", "2"].map(parse_bool), [None; 3]);
    }

    #[test]
    fn a_slip_is_forgiven_with_a_warning() {
        let known = ["health_tick", "health_expiry", "url"];
        assert_eq!(nearest("healt_expriy", &known), None);
        assert_eq!(nearest("healt_expiry", &known), Some("health_expiry"));
        assert_eq!(nearest("scrape", &known), None);
        assert_eq!((distance("abc", "abc"), distance("abc", ""), distance("ab", "ba")), (0, 3, 2));
    }
}
