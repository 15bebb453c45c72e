//! The single values of a site's file and of a members file. Each is written as its flag is.

use std::fmt::{self, Display};
use std::marker::PhantomData;
use std::str::FromStr;

use federation_client::display::{decimal, moment};
use federation_client::documents::user::parse_role;
use federation_terminal::options::{parse_bytes, parse_span};
use serde::de::{self, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use specs::jobfile::written_span;
use specs::unit::{Millis, Timestamp, parse_decimal};
use specs::wire::client::UserRole;

/// A value that is read from its text, so that an error has its line.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Written<T>(pub(crate) T);

/// A name, or `all`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct OneOrAll<T>(pub(super) Option<T>);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct WrittenSpan(pub(super) Millis);

/// A span, or `none`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct SpanOrNone(pub(super) Option<Millis>);

/// A size in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct WrittenSize(pub(super) u64);

/// A time with its UTC offset. A relative or a local one would differ between two runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct WrittenTime(pub(super) Timestamp);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct WrittenRole(pub(super) UserRole);

/// A number with that many decimal places, without its point.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Decimal<const PLACES: usize>(pub(super) u64);

/// Declares a setting with two values. The flag is true for the second.
macro_rules! choices {
    ($( $name:ident: $first:literal or $second:literal; )*) => { $(
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub(super) struct $name(pub(super) bool);

        impl FromStr for $name {
            type Err = String;

            fn from_str(text: &str) -> Result<Self, String> {
                match text {
                    $first => Ok(Self(false)),
                    $second => Ok(Self(true)),
                    _ => Err(format!("`{text}` is neither `{}` nor `{}`", $first, $second)),
                }
            }
        }

        impl Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(if self.0 { $second } else { $first })
            }
        }
    )* };
}

choices! {
    Refuses: "allow" or "refuse";
    Withholds: "share" or "withhold";
    Separates: "shared" or "separate";
    Renews: "once" or "month";
    Stops: "queue" or "stop";
}

impl<T: FromStr> FromStr for OneOrAll<T> {
    type Err = T::Err;

    fn from_str(text: &str) -> Result<Self, T::Err> {
        if text == "all" { Ok(Self(None)) } else { text.parse().map(Some).map(Self) }
    }
}

impl<T: Display> Display for OneOrAll<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Some(name) => name.fmt(f),
            None => f.write_str("all"),
        }
    }
}

impl FromStr for WrittenSpan {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if ["0", "0s"].contains(&text) {
            Ok(Self(Millis::ZERO))
        } else {
            parse_span(text).map(Self)
        }
    }
}

impl Display for WrittenSpan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0 == Millis::ZERO { f.write_str("0s") } else { f.write_str(&written_span(self.0)) }
    }
}

impl FromStr for SpanOrNone {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if ["none", "never"].contains(&text) {
            return Ok(Self(None));
        }
        text.parse().map(|WrittenSpan(span)| Self(Some(span)))
    }
}

impl Display for SpanOrNone {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Some(span) => WrittenSpan(span).fmt(f),
            None => f.write_str("none"),
        }
    }
}

impl FromStr for WrittenSize {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        // Only the API can set a size that is no multiple of a MiB.
        let exact = text.strip_suffix('B').and_then(|digits| digits.parse().ok());
        exact.map_or_else(|| parse_bytes(text), Ok).map(Self)
    }
}

impl Display for WrittenSize {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut units = [(40, "Ti"), (30, "Gi"), (20, "Mi")].into_iter();
        let exact = units.find(|(shift, _)| self.0 > 0 && self.0.is_multiple_of(1 << shift));
        let (shift, unit) = exact.unwrap_or((0, "B"));
        write!(f, "{}{unit}", self.0 >> shift)
    }
}

impl FromStr for WrittenTime {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, &'static str> {
        const HINT: &str = "write a time with its UTC offset, such as `2027-06-30T23:59:00+02:00`";
        // PyYAML writes a space in place of the `T`, which the parser accepts.
        let time: jiff::Timestamp = text.parse().map_err(|_| HINT)?;
        let millis = u64::try_from(time.as_millisecond()).ok().filter(|millis| *millis > 0);
        Ok(Self(Timestamp(millis.ok_or(HINT)?)))
    }
}

impl Display for WrittenTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&moment(self.0).replace(".000Z", "Z"))
    }
}

impl FromStr for WrittenRole {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        parse_role(text).map(Self).map_err(|error| error.to_string())
    }
}

impl Display for WrittenRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl<const PLACES: usize> FromStr for Decimal<PLACES> {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        // Larger numbers lose digits in programs that read the file as floating point.
        let max = 10_u64.pow(9) * 10_u64.pow(u32::try_from(PLACES).unwrap_or_default());
        let number = parse_decimal(text, PLACES).filter(|number| *number <= max);
        number.map(Self).ok_or_else(|| {
            format!(
                "`{text}` is not a number from 0 to 1000000000 with at most {PLACES} decimal \
                 places, such as `1.5`"
            )
        })
    }
}

impl<T: Display> Serialize for Written<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&self.0)
    }
}

impl<const PLACES: usize> Serialize for Decimal<PLACES> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let number: serde_json::Number =
            decimal(self.0, PLACES).parse().map_err(serde::ser::Error::custom)?;
        number.serialize(serializer)
    }
}

impl<'de, T: FromStr<Err: Display>> Deserialize<'de> for Written<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(ScalarVisitor(PhantomData)).map(Self)
    }
}

impl<'de, const PLACES: usize> Deserialize<'de> for Decimal<PLACES> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(ScalarVisitor(PhantomData))
    }
}

/// Parses a text or a number, because YAML takes a name such as `2027` for a number.
struct ScalarVisitor<T>(PhantomData<T>);

impl<T: FromStr<Err: Display>> Visitor<'_> for ScalarVisitor<T> {
    type Value = T;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a text or a number, zero or more")
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<T, E> {
        text.parse().map_err(E::custom)
    }

    fn visit_u64<E: de::Error>(self, number: u64) -> Result<T, E> {
        self.visit_str(&number.to_string())
    }

    fn visit_f64<E: de::Error>(self, number: f64) -> Result<T, E> {
        self.visit_str(&number.to_string())
    }
}

#[cfg(test)]
mod tests {
    use std::borrow::Cow;

    use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};

    use super::*;

    impl<T> JsonSchema for Written<T> {
        fn inline_schema() -> bool {
            true
        }

        fn schema_name() -> Cow<'static, str> {
            "Text".into()
        }

        fn json_schema(_: &mut SchemaGenerator) -> Schema {
            json_schema!({ "type": "string" })
        }
    }

    impl<const PLACES: usize> JsonSchema for Decimal<PLACES> {
        fn inline_schema() -> bool {
            true
        }

        fn schema_name() -> Cow<'static, str> {
            "Decimal".into()
        }

        fn json_schema(_: &mut SchemaGenerator) -> Schema {
            json_schema!({ "type": "number", "minimum": 0 })
        }
    }

    #[test]
    fn decimals_and_sizes_survive_a_round_trip() {
        for millionths in [0, 1, 2_350_000, 999_999_999_999_999, 1_000_000_000_000_000] {
            let text = serde_json::to_string(&Decimal::<6>(millionths)).unwrap();
            assert_eq!(serde_json::from_str::<Decimal<6>>(&text).unwrap().0, millionths, "{text}");
        }
        for wrong in ["-1", "1.2345678", "\"1,5\"", "1000000001", "true"] {
            assert!(serde_json::from_str::<Decimal<6>>(wrong).is_err(), "{wrong}");
        }
        for text in ["2Ti", "1025Gi", "5Mi", "1000B", "0B"] {
            assert_eq!(text.parse::<WrittenSize>().unwrap().to_string(), text);
        }
    }
}
