//! Key templates such as `user/{id}`, which build a key from the fields of a record.

#[derive(Debug, Clone)]
pub(super) struct KeyTemplate(Vec<Segment>);

#[derive(Debug, Clone)]
enum Segment {
    Literal(char),
    Field(String),
}

impl KeyTemplate {
    /// Returns the template whose key is the field `name`.
    pub(super) fn field(name: &str) -> Self {
        Self(vec![Segment::Field(name.to_owned())])
    }

    /// Parses a template. Text without braces is a field name, and doubled braces are literal.
    pub(super) fn parse(text: &str) -> Result<Self, &'static str> {
        const EXPECTED: &str = "expected a field name, or a template with at least one field such as user/{id}; write {{ and }} for literal braces";
        if !text.is_empty() && !text.contains(['{', '}']) {
            return Ok(Self::field(text));
        }

        let (mut segments, mut rest) = (Vec::new(), text);
        while let Some(character) = rest.chars().next() {
            rest = &rest[character.len_utf8()..];
            segments.push(match character {
                '{' | '}' if rest.starts_with(character) => {
                    rest = &rest[1..];
                    Segment::Literal(character)
                }
                '{' => {
                    let (name, after) = rest.split_once('}').ok_or(EXPECTED)?;
                    if name.is_empty() || name.contains('{') {
                        return Err(EXPECTED);
                    }
                    rest = after;
                    Segment::Field(name.to_owned())
                }
                '}' => return Err(EXPECTED),
                _ => Segment::Literal(character),
            });
        }

        let template = Self(segments);
        if template.fields().next().is_some() { Ok(template) } else { Err(EXPECTED) }
    }

    pub(super) fn fields(&self) -> impl Iterator<Item = &str> {
        self.0.iter().filter_map(|segment| match segment {
            Segment::Field(name) => Some(name.as_str()),
            Segment::Literal(_) => None,
        })
    }

    /// Builds a key. `lookup` returns the text of a field, which must not be empty.
    pub(super) fn render(
        &self,
        lookup: impl Fn(&str) -> Result<String, String>,
    ) -> Result<String, String> {
        let mut key = String::new();
        for segment in &self.0 {
            match segment {
                Segment::Literal(character) => key.push(*character),
                Segment::Field(name) => match lookup(name)?.as_str() {
                    "" => return Err(format!("missing key: {name:?} is empty")),
                    text => key.push_str(text),
                },
            }
        }
        Ok(key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn templates_substitute_fields_and_unescape_braces() {
        for (text, key) in [("id", "ID"), ("é/{a b}:{c}", "é/A B:C"), ("{{{id}}}", "{ID}")] {
            let template = KeyTemplate::parse(text).expect(text);
            assert_eq!(template.render(|name| Ok(name.to_uppercase())).as_deref(), Ok(key));
        }
        for text in ["", "{}", "{id", "id}", "{a{b}", "{{id}}"] {
            assert!(KeyTemplate::parse(text).is_err(), "{text}");
        }
    }
}
