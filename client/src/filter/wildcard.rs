//! Patterns in which `*` stands for any text. Matching never backtracks, so it is linear in the text.

/// The literal parts around a pattern's wildcards; at least one.
#[derive(Debug)]
pub(super) struct Wildcard(Box<[String]>);

impl Wildcard {
    /// `None` for two wildcards in a row, or a backslash before anything but `*` or a backslash.
    pub(super) fn parse(pattern: &str) -> Option<Self> {
        let (mut parts, mut part, mut rest) = (Vec::new(), String::new(), pattern.chars());
        while let Some(next) = rest.next() {
            match next {
                '*' if part.is_empty() && !parts.is_empty() => return None,
                '*' => parts.push(std::mem::take(&mut part)),
                '\\' => part.push(rest.next().filter(|it| matches!(it, '*' | '\\'))?),
                literal => part.push(literal),
            }
        }
        parts.push(part);
        Some(Self(parts.into()))
    }

    pub(super) fn wildcard_count(&self) -> usize {
        self.0.len() - 1
    }

    /// What every matching text begins with.
    pub(super) fn prefix(&self) -> &str {
        &self.0[0]
    }

    pub(super) fn memory_bytes(&self) -> usize {
        size_of_val(&*self.0) + self.0.iter().map(String::capacity).sum::<usize>()
    }

    pub(super) fn matches(&self, text: &str) -> bool {
        let [first, inner @ .., last] = &*self.0 else { return text == self.prefix() };
        let between = text.strip_prefix(first).and_then(|rest| rest.strip_suffix(last));
        between
            .and_then(|text| inner.iter().try_fold(text, |rest, part| after(rest, part)))
            .is_some()
    }
}

/// The text after the first occurrence of `part`.
fn after<'a>(text: &'a str, part: &str) -> Option<&'a str> {
    // A search begins by reading all of `part`, however short the text is.
    (part.len() <= text.len()).then(|| text.split_once(part))?.map(|(_, rest)| rest)
}
