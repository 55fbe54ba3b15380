//! Parses and formats human-readable quantities: durations, byte sizes and clock drift.
//!
//! Every interface shares these parsers. Formatting round-trips, and uses the unit that gives the smallest
//! whole number.

use super::addresses::list_items;
use engine::time::Micros;
use serde::de::{Error, Visitor};
use serde::{Deserialize, Deserializer};
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

/// A human-readable duration: `500us`, `150ms`, `2s`, `10m`, `1.5h`, `1h 30m`, `7d`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Span(pub Micros);

/// The units that durations are formatted in.
const SPAN_UNITS: [(&str, u64); 6] =
    [("us", 1), ("ms", 1_000), ("s", 1_000_000), ("m", MINUTE), ("h", HOUR), ("d", DAY)];
const MINUTE: u64 = 60_000_000;
const HOUR: u64 = 60 * MINUTE;
const DAY: u64 = 24 * HOUR;
/// The longest duration that is formatted in hours instead of days: 24h, 48h and 72h, but 7d.
const FORMAT_AS_HOURS_MICROS_MAX: u64 = 72 * HOUR;

/// A human-readable byte size: `65536`, `500k`, `1.5G`, `512Mi`, `4MiB`, `2GB`. As in GNU tools, `k`, `M`, `G` and `T`
/// are powers of 1,024, also with `i` or `iB`, and `kB`, `MB`, `GB` and `TB` are powers of 1,000. Units are
/// case-insensitive, and a fraction of a byte is dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Size(pub u64);

/// The unit suffixes and their multipliers. Formatting uses the first suffix listed for each unit.
const SIZE_UNITS: [(&str, u64); 17] = [
    ("B", 1),
    ("kB", 1_000),
    ("KiB", 1 << 10),
    ("k", 1 << 10),
    ("Ki", 1 << 10),
    ("MB", 1_000_000),
    ("MiB", 1 << 20),
    ("M", 1 << 20),
    ("Mi", 1 << 20),
    ("GB", 1_000_000_000),
    ("GiB", 1 << 30),
    ("G", 1 << 30),
    ("Gi", 1 << 30),
    ("TB", 1_000_000_000_000),
    ("TiB", 1 << 40),
    ("T", 1 << 40),
    ("Ti", 1 << 40),
];

/// Clock drift in parts per million, written as `500ppm`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Drift(pub u32);

/// Libraries for sizes do not fit: none reads `4M` as binary and `4MB` as decimal.
fn parse_bytes(text: &str) -> Option<u64> {
    let number = text.trim_end_matches(char::is_alphabetic);
    let factor = match &text[number.len()..] {
        "" => 1,
        unit => SIZE_UNITS.iter().find(|(name, _)| name.eq_ignore_ascii_case(unit))?.1,
    };
    let number = number.trim_end();
    // Without a larger unit, the dot of `65.536` would be a thousands separator.
    let (whole, fraction) = number.split_once('.').filter(|_| factor > 1).unwrap_or((number, ""));
    let digits: u128 = format!("{whole}{fraction}").parse().ok()?;
    let scale = 10_u128.checked_pow(fraction.len().try_into().ok()?)?;
    let bytes = digits.checked_mul(factor.into())? / scale;
    // Zero often means "no limit".
    bytes.try_into().ok().filter(|_| bytes > 0 || digits == 0)
}

/// Whether `humantime` might read something else than was meant: `1M` as a month, `1 30m` as 130 minutes, and `0`, which
/// could also be a position or a date.
fn is_ambiguous_duration(text: &str) -> bool {
    let is_digit = |c: char| c.is_ascii_digit();
    let words = text.split_whitespace();
    let splits_number = words
        .clone()
        .zip(words.skip(1))
        .any(|(a, b)| a.ends_with(is_digit) && b.starts_with(is_digit));
    text == "0" || text.contains('M') || splits_number
}

/// Writes a quantity in the largest of these units that leaves no fraction.
fn write_quantity(f: &mut fmt::Formatter<'_>, quantity: u64, units: &[(&str, u64)]) -> fmt::Result {
    let whole = units.iter().filter(|(_, factor)| quantity.is_multiple_of(*factor));
    let (unit, factor) = whole.min_by_key(|(_, factor)| quantity / factor).unwrap_or(&units[0]);
    write!(f, "{}{unit}", quantity / factor)
}

impl FromStr for Span {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        let duration = humantime::parse_duration(text).ok();
        let micros = duration
            .filter(|it| !is_ambiguous_duration(text) && it.subsec_nanos() % 1_000 == 0)
            .and_then(|it| it.as_micros().try_into().ok());
        micros.map(|micros| Self(Micros(micros))).ok_or_else(|| {
            format!("`{text}` is not a duration; write a number and its unit, like {SPAN_EXAMPLES}")
        })
    }
}

impl FromStr for Size {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        parse_bytes(text.trim()).map(Self).ok_or_else(|| {
            format!("`{text}` is not a size; write a number of bytes, or with a unit, like {SIZE_EXAMPLES}")
        })
    }
}

impl FromStr for Drift {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        let ppm = text.trim().strip_suffix("ppm").and_then(|ppm| ppm.trim_end().parse().ok());
        ppm.map(Self).ok_or_else(|| format!("`{text}` is not a clock drift; write it like 500ppm"))
    }
}

const SPAN_EXAMPLES: &str = "150ms, 2s, 10m, 36h or 7d";
const SIZE_EXAMPLES: &str = "65536, 500k, 4M, 4MiB or 2GB";

impl fmt::Display for Span {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Micros(micros) = self.0;
        if micros == 0 {
            return f.write_str("0s");
        }
        let longest = if micros <= FORMAT_AS_HOURS_MICROS_MAX { HOUR } else { DAY };
        let units: Vec<_> =
            SPAN_UNITS.into_iter().filter(|(_, factor)| *factor <= longest).collect();
        write_quantity(f, micros, &units)
    }
}

impl fmt::Display for Size {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let units = if self.0 == 0 { &SIZE_UNITS[..1] } else { &SIZE_UNITS };
        write_quantity(f, self.0, units)
    }
}

impl fmt::Display for Drift {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}ppm", self.0)
    }
}

impl From<Span> for Duration {
    fn from(span: Span) -> Self {
        Self::from_micros(span.0.0)
    }
}

impl From<Duration> for Span {
    /// Truncates to microseconds, and saturates at about half a million years.
    fn from(duration: Duration) -> Self {
        Self(Micros(u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)))
    }
}

/// Visits a string or a bare number.
struct StringOrNumberVisitor<'a> {
    expected: &'a str,
}

impl Visitor<'_> for StringOrNumberVisitor<'_> {
    type Value = String;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.expected)
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<String, E> {
        Ok(text.to_owned())
    }

    fn visit_i64<E: Error>(self, number: i64) -> Result<String, E> {
        Ok(number.to_string())
    }

    fn visit_u64<E: Error>(self, number: u64) -> Result<String, E> {
        Ok(number.to_string())
    }
}

/// Reads a list of strings, or one string with commas or spaces between the items.
#[doc(hidden)]
pub fn deserialize_string_list<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<Vec<String>>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged, expecting = "expected a string or a list of strings")]
    enum OneOrMany {
        One(String),
        Many(Vec<String>),
    }
    Ok(Some(match OneOrMany::deserialize(deserializer)? {
        OneOrMany::One(text) => list_items(&text).map(str::to_owned).collect(),
        OneOrMany::Many(texts) => texts,
    }))
}

/// Reads a boolean, or a string that holds one, as environment variables do.
#[doc(hidden)]
pub fn deserialize_bool_or_string<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<bool>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged, expecting = "expected true or false")]
    enum BoolOrString {
        Bare(bool),
        Quoted(String),
    }
    match BoolOrString::deserialize(deserializer)? {
        BoolOrString::Bare(flag) => Ok(Some(flag)),
        BoolOrString::Quoted(text) => {
            text.trim().parse().map(Some).map_err(|_| D::Error::custom("expected true or false"))
        }
    }
}

/// Reads a string or a number as a string; `expected` goes into the error for other types.
#[doc(hidden)]
pub fn deserialize_string_or_number<'de, D: Deserializer<'de>>(
    deserializer: D,
    expected: &str,
) -> Result<String, D::Error> {
    deserializer.deserialize_any(StringOrNumberVisitor { expected })
}

fn read<'de, D: Deserializer<'de>, T: FromStr<Err = String>>(
    deserializer: D,
    expected: &str,
) -> Result<T, D::Error> {
    deserialize_string_or_number(deserializer, expected)?.parse().map_err(D::Error::custom)
}

impl<'de> Deserialize<'de> for Span {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        read(deserializer, "a duration, like \"150ms\" or \"36h\"")
    }
}

impl<'de> Deserialize<'de> for Size {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        read(deserializer, "a size, like 65536 or \"4MiB\"")
    }
}

impl<'de> Deserialize<'de> for Drift {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        read(deserializer, "a clock drift, like \"500ppm\"")
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may fail")]
mod tests {
    use super::*;

    fn size(text: &str) -> u64 {
        text.parse::<Size>().unwrap().0
    }

    #[test]
    fn quantities_round_trip_through_parsing_and_formatting() {
        for text in ["0s", "500us", "150ms", "90s", "10m", "12h", "36h", "48h", "72h", "7d", "30d"]
        {
            assert_eq!(text.parse::<Span>().unwrap().to_string(), text);
        }
        for text in ["0B", "17B", "64KiB", "1MiB", "4MB", "500kB", "2GiB", "2GB", "3TiB"] {
            assert_eq!(text.parse::<Size>().unwrap().to_string(), text);
        }
        assert_eq!("500ppm".parse::<Drift>().unwrap().to_string(), "500ppm");
    }

    #[test]
    fn units_are_understood_as_gnu_has_them_in_either_case() {
        assert_eq!(size("65536"), 65_536);
        for text in ["4M", "4m", "4MiB", "4mib", "4 MiB", " 4M "] {
            assert_eq!(size(text), 4 << 20, "{text}");
        }
        assert_eq!(size("4MB"), 4_000_000);
        assert_eq!((size("500k"), size("500K"), size("500kB")), (512_000, 512_000, 500_000));
        assert_eq!((size("2G"), size("2T")), (2 << 30, 2 << 40));
        let span = |text: &str| Duration::from(text.parse::<Span>().unwrap());
        assert_eq!(span("1d"), span("24h"));
        assert_eq!((span("1w"), span("5min")), (span("7d"), span("5m")));
        assert_eq!(Span::from(span("36h")).to_string(), "36h");
    }

    #[test]
    fn an_invalid_quantity_is_refused_with_examples() {
        for text in [
            "",
            "ms",
            "150",
            "0",
            "1 30m",
            "500ns",
            "-1s",
            "99999999999999999999s",
            "1M",
            "1 fortnight",
        ] {
            let error = text.parse::<Span>().unwrap_err();
            assert!(error.contains("like 150ms, 2s, 10m, 36h or 7d"), "{error}");
        }
        for text in [
            "",
            "MiB",
            "65.536",
            "0.0001k",
            "1,5M",
            "1MX",
            "-1",
            "99999999999999999999",
            "99999999999T",
        ] {
            let error = text.parse::<Size>().unwrap_err();
            assert!(error.contains("like 65536, 500k, 4M, 4MiB or 2GB"), "{error}");
        }
        for text in ["", "500", "ppm", "0.05%", "5000000000ppm"] {
            assert!(text.parse::<Drift>().is_err(), "{text}");
        }
    }
}
