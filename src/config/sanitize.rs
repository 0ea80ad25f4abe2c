//! Normalizes values: strips leftover quotes and expands `~` to the home directory.
//!
//! This is needed because Docker's `--env-file` keeps quotes, and shells do not expand the `~`
//! in `--data-dir=~/kv`.

/// Recognized quote pairs, including the typographic quotes that word processors insert.
const QUOTES: [(char, char); 6] = [
    ('"', '"'),
    ('\'', '\''),
    ('\u{201c}', '\u{201d}'),
    ('\u{201e}', '\u{201c}'),
    ('\u{2018}', '\u{2019}'),
    ('«', '»'),
];

/// Trims `text` and strips one pair of surrounding quotes. Keeps the quotes if the same quote also
/// occurs inside, because they then delimit list items, as in `"a","b"`.
pub(super) fn unquoted(text: &str) -> &str {
    let text = text.trim();
    let within = |(open, close): &(char, char)| {
        let inner = text.strip_prefix(*open)?.strip_suffix(*close)?;
        (!inner.contains([*open, *close])).then_some(inner.trim())
    };
    QUOTES.iter().find_map(within).unwrap_or(text)
}

/// Unquotes a path and expands a leading `~` or `$HOME`. Fails if the home directory is unknown, or
/// if the path starts with `~user` or another unbraced variable.
pub(super) fn path(text: &str, home: Option<&str>) -> Result<String, String> {
    let text = unquoted(text);
    let ends = |rest: &&str| rest.is_empty() || rest.starts_with('/');
    let below_home = text.strip_prefix('~').or_else(|| text.strip_prefix("$HOME")).filter(ends);
    if let Some(rest) = below_home {
        let home = home.filter(|home| !home.is_empty());
        let home = home.ok_or_else(|| {
            format!("\"{text}\" needs HOME, which is not set; use an absolute path")
        })?;
        return Ok(format!("{}{rest}", home.trim_end_matches('/')));
    }
    if text.starts_with('~') {
        return Err(format!(
            "\"{text}\" is not expanded to a home directory; use an absolute path"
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
    fn one_pair_of_quotes_is_stripped() {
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
        fn unquoting_returns_the_inner_text(text in "[^\"']{0,20}") {
            let quoted = format!("\"{text}\"");
            prop_assert_eq!(unquoted(&quoted), text.trim());
            let _ = path(&text, Some("/home/ada"));
        }
    }
}
