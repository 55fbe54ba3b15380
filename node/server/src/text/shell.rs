//! Reads environment variables, and shell-quotes the words of printed commands.

use std::ffi::OsStr;

/// The value of an environment variable, unless it is blank.
pub fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.trim().is_empty())
}

/// Quotes a word for the shell if needed. Invalid UTF-8 is converted lossily.
pub fn quoted(word: impl AsRef<OsStr>) -> String {
    let word = word.as_ref().to_string_lossy();
    // The library quotes more than a shell needs, which would make lists of addresses harder to read.
    if !word.is_empty()
        && word.chars().all(|c| c.is_ascii_alphanumeric() || "_@%+=:,./-".contains(c))
    {
        return word.into_owned();
    }
    // Only a zero byte cannot be quoted, and no argument or path can have one.
    shlex::try_quote(&word).map_or_else(|_| word.to_string(), |quoted| quoted.into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_are_quoted_only_if_a_shell_would_read_them_otherwise() {
        for plain in ["/var/lib/posthaste", "node-1", "1=10.0.0.1:7400", "a:1,b:1"] {
            assert_eq!(quoted(plain), plain);
        }
        for word in ["n 1", "it's", "$HOME/x", "a;b", "a*", "", "1=[::1]:7400"] {
            let quoted = quoted(word);
            assert_ne!(quoted, word);
            assert_eq!(shlex::split(&quoted).as_deref(), Some(&[word.to_owned()][..]));
        }
    }
}
