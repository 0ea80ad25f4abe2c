//! Cleans up values: removes quotes that a shell left around them, and replaces `~` by the home
//! directory.
//!
//! Docker's `--env-file` keeps quotes, and shells leave the `~` of `--data-dir=~/kv` as it is.

/// Quotes that people and word processors put around a value.
const QUOTES: [(char, char); 6] = [
    ('"', '"'),
    ('\'', '\''),
    ('\u{201c}', '\u{201d}'),
    ('\u{201e}', '\u{201c}'),
    ('\u{2018}', '\u{2019}'),
    ('«', '»'),
];

/// Returns `text` without the space and the one pair of quotes around it. Keeps further quotes,
/// because they separate items.
pub(super) fn unquoted(text: &str) -> &str {
    let text = text.trim();
    let within = |(open, close): &(char, char)| {
        let inner = text.strip_prefix(*open)?.strip_suffix(*close)?;
        (!inner.contains([*open, *close])).then_some(inner.trim())
    };
    QUOTES.iter().find_map(within).unwrap_or(text)
}

/// Returns the path that `text` means. Fails when the home directory is unknown.
pub(super) fn path(text: &str, home: Option<&str>) -> Result<String, String> {
    let text = unquoted(text);
    let ends = |rest: &&str| rest.is_empty() || rest.starts_with('/');
    let below_home = text.strip_prefix('~').or_else(|| text.strip_prefix("$HOME")).filter(ends);
    if let Some(rest) = below_home {
        let home = home.filter(|home| !home.is_empty());
        let home = home.ok_or_else(|| {
            format!("\"{text}\" needs HOME, which is not set; write the whole path")
        })?;
        return Ok(format!("{}{rest}", home.trim_end_matches('/')));
    }
    if text.starts_with('~') {
        return Err(format!(
            "\"{text}\" is not replaced by a home directory; write the whole path"
        ));
    }
    if text
        .strip_prefix('$')
        .is_some_and(|rest| rest.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_'))
    {
        return Err(format!("\"{text}\" begins with a variable, which needs braces: ${{NAME}}"));
    }
    Ok(text.to_owned())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn one_pair_of_quotes_is_taken_off() {
        for (text, meant) in [
            ("\"/data\"", "/data"),
            (" '/my data' ", "/my data"),
            ("“/data”", "/data"),
            ("\"a\",\"b\"", "\"a\",\"b\""),
            ("\"a", "\"a"),
            ("\"", "\""),
            ("\"\"", ""),
            ("it's", "it's"),
        ] {
            assert_eq!(unquoted(text), meant, "{text}");
        }
    }

    #[test]
    fn home_directories_are_filled_in_at_the_beginning_only() {
        let home = Some("/home/ada");
        for (text, meant) in [
            ("~/kv", "/home/ada/kv"),
            ("'~'", "/home/ada"),
            ("$HOME/kv", "/home/ada/kv"),
            ("/a/~/b", "/a/~/b"),
            ("./a$b", "./a$b"),
        ] {
            assert_eq!(path(text, home).as_deref(), Ok(meant), "{text}");
        }
        for (text, home) in
            [("~bob/kv", home), ("$DATA/kv", home), ("~/kv", None), ("~/kv", Some(""))]
        {
            assert!(path(text, home).is_err(), "{text}");
        }
    }

    proptest! {
        #[test]
        fn any_text_in_quotes_is_what_stands_inside(text in "[^\"']{0,20}") {
            let quoted = format!("\"{text}\"");
            prop_assert_eq!(unquoted(&quoted), text.trim());
            let _ = path(&text, Some("/home/ada"));
        }
    }
}
