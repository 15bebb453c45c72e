//! Reads the quantities of Kubernetes, such as `500m`, `1.5Gi` and `129e6`.

const DECIMAL: [(&str, i32); 7] =
    [("m", -3), ("", 0), ("k", 3), ("M", 6), ("G", 9), ("T", 12), ("P", 15)];
const BINARY: [&str; 5] = ["Ki", "Mi", "Gi", "Ti", "Pi"];

/// The quantity in whole `unit`s, rounded up. None for another text.
#[must_use]
pub fn in_units(text: &str, unit: u64) -> Option<u64> {
    scaled(text, 0, unit)
}

/// The quantity in thousandths, rounded up. None for another text.
#[must_use]
pub fn in_thousandths(text: &str) -> Option<u64> {
    scaled(text, 3, 1)
}

fn scaled(text: &str, power_of_ten: i32, unit: u64) -> Option<u64> {
    let end = text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len());
    let (number, suffix) = text.split_at(end);
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let mut numerator: u128 = [whole, fraction].concat().parse().ok()?;
    let mut exponent = power_of_ten - i32::try_from(fraction.len()).ok()?;
    if let Some(position) = BINARY.iter().position(|it| *it == suffix) {
        numerator = numerator.checked_mul(1 << (10 * (position + 1)))?;
    } else {
        let named = DECIMAL.iter().find(|(name, _)| *name == suffix).map(|(_, power)| *power);
        let written = suffix.strip_prefix(['e', 'E']).and_then(|power| power.parse().ok());
        exponent = exponent.checked_add(named.or(written)?)?;
    }
    let power = 10_u128.checked_pow(exponent.unsigned_abs())?;
    let units = if exponent < 0 {
        numerator.div_ceil(power.checked_mul(unit.into())?)
    } else {
        numerator.checked_mul(power)?.div_ceil(unit.into())
    };
    units.try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantities_are_rounded_up() {
        assert_eq!(["2", "500m", "1.5", "2001m"].map(|it| in_units(it, 1)), [2, 1, 2, 3].map(Some));
        let mebibytes = ["1.5Gi", "129e6", "129M", "1Ki"].map(|it| in_units(it, 1 << 20));
        assert_eq!(mebibytes, [1_536, 124, 124, 1].map(Some));
        for text in ["", "Gi", "1GB", "-1", "1.2.3", "1e999", "1 Gi"] {
            assert_eq!(in_units(text, 1), None, "{text}");
        }
    }
}
