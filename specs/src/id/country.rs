//! Country codes.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt;
use core::str::FromStr;

use super::ParseIdError;
use crate::codec::{DecodeError, Reader, Value, Wire};

/// The country of a site that names none.
const ASSUMED: Country = Country(*b"DE");

/// The officially assigned codes of ISO 3166-1 alpha-2, and `XK`, which the Union uses for Kosovo.
/// Source: <https://www.iso.org/iso-3166-country-codes.html>.
const ASSIGNED: &str = "\
    AD AE AF AG AI AL AM AO AQ AR AS AT AU AW AX AZ BA BB BD BE BF BG BH BI BJ BL BM BN BO BQ BR \
    BS BT BV BW BY BZ CA CC CD CF CG CH CI CK CL CM CN CO CR CU CV CW CX CY CZ DE DJ DK DM DO DZ \
    EC EE EG EH ER ES ET FI FJ FK FM FO FR GA GB GD GE GF GG GH GI GL GM GN GP GQ GR GS GT GU GW \
    GY HK HM HN HR HT HU ID IE IL IM IN IO IQ IR IS IT JE JM JO JP KE KG KH KI KM KN KP KR KW KY \
    KZ LA LB LC LI LK LR LS LT LU LV LY MA MC MD ME MF MG MH MK ML MM MN MO MP MQ MR MS MT MU MV \
    MW MX MY MZ NA NC NE NF NG NI NL NO NP NR NU NZ OM PA PE PF PG PH PK PL PM PN PR PS PT PW PY \
    QA RE RO RS RU RW SA SB SC SD SE SG SH SI SJ SK SL SM SN SO SR SS ST SV SX SY SZ TC TD TF TG \
    TH TJ TK TL TM TN TO TR TT TV TW TZ UA UG UM US UY UZ VA VC VE VG VI VN VU WF WS XK YE YT ZA \
    ZM ZW";

/// Codes of languages, the Union's own codes and abbreviated names, with the likely countries.
const CONFUSED: [(&str, &str); 13] = [
    ("CS", "CZ"),
    ("DA", "DK"),
    ("EL", "GR"),
    ("EN", "GB"),
    ("FL", "LI"),
    ("JA", "JP"),
    ("KO", "KR"),
    ("NB", "NO"),
    ("OE", "AT"),
    ("PO", "PL or PT"),
    ("SP", "ES"),
    ("SW", "SE or CH"),
    ("UK", "GB"),
];

/// A country, as two capital letters of ISO 3166-1: `DE`. `EU` stands for any member of the Union.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Country([u8; 2]);

impl Country {
    #[must_use]
    pub fn as_str(&self) -> &str {
        core::str::from_utf8(&self.0).unwrap_or("??")
    }

    #[must_use]
    pub const fn assumed() -> Self {
        ASSUMED
    }

    /// The warning for a code that does not exist, with the likely one. Such codes are accepted,
    /// because stored rules may have them.
    #[must_use]
    pub fn warning(self) -> Option<String> {
        if self.is_assigned() || self.as_str() == "EU" {
            return None;
        }
        let Self([first, second]) = self;
        let swapped = Self([second, first]);
        let confused = CONFUSED.iter().find(|(wrong, _)| *wrong == self.as_str());
        let advice = match confused {
            Some((_, likely)) => format!("did you mean {likely}?"),
            None if swapped.is_assigned() => format!("did you mean {swapped}?"),
            None => "use a code of ISO 3166-1, such as DE".into(),
        };
        Some(format!("{self} is not the code of a country; {advice}"))
    }

    /// Like [`Country::warning`], for the location of a site.
    #[must_use]
    pub fn warning_for_site(self) -> Option<String> {
        if self.as_str() == "EU" {
            return Some("EU is not the code of a country; name the member state".into());
        }
        self.warning()
    }

    fn is_assigned(self) -> bool {
        ASSIGNED.split(' ').any(|code| code == self.as_str())
    }
}

impl FromStr for Country {
    type Err = ParseIdError;
    fn from_str(text: &str) -> Result<Self, ParseIdError> {
        match text.as_bytes() {
            &[a, b] if a.is_ascii_uppercase() && b.is_ascii_uppercase() => Ok(Self([a, b])),
            other => {
                let is_code = other.len() == 2 && other.iter().all(u8::is_ascii_alphabetic);
                let error = ParseIdError::new("country (two capital letters, such as DE)", text);
                Err(error.suggesting(is_code.then(|| text.to_ascii_uppercase())))
            }
        }
    }
}

impl fmt::Display for Country {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

impl Value for Country {
    const WIRE: Wire = Wire::Bytes;
    fn put(&self, out: &mut Vec<u8>) {
        self.as_str().to_string().put(out);
    }
    fn get(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        String::get(reader)?.parse().map_err(|_| DecodeError::Invalid("country"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn warning(code: &str) -> Option<String> {
        code.parse::<Country>().unwrap().warning()
    }

    #[test]
    fn unassigned_code_gets_a_warning_with_the_likely_one() {
        assert_eq!(ASSIGNED.split(' ').count(), 250);
        for code in ["DE", "CH", "NO", "GB", "EU", "AD", "ZW"] {
            assert_eq!(warning(code), None, "{code}");
        }
        for (code, advice) in [("UK", "GB?"), ("EL", "GR?"), ("ED", "DE?"), ("XX", "such as DE")] {
            assert!(warning(code).unwrap().ends_with(advice), "{code}");
        }
        assert!("EU".parse::<Country>().unwrap().warning_for_site().is_some());
    }
}
