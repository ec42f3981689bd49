//! Parses sizes such as `512M`, `1.5GiB` and `50%`.

use scios::memory::{MachineMemory, MemoryError};
use thiserror::Error;

#[derive(Debug, Error)]
pub enum SizeError {
    #[error("{text:?} is not a size; use a value such as 512M, 1.5GiB or 50%")]
    Syntax { text: String },
    #[error("{text:?} has unknown unit {unit:?}; use K, M, G, T, P or %")]
    Unit { text: String, unit: String },
    #[error("{text} is zero; use a positive size such as 512M")]
    Zero { text: String },
    #[error("{text} overflows 64 bits; use a smaller size such as 512M")]
    Overflow { text: String },
    #[error("{text} exceeds the machine's memory; use at most 100%")]
    OverHundred { text: String },
    #[error("{text} is out of range: {source}")]
    Machine { text: String, source: MemoryError },
}

/// A parsed size. The original text is kept for error messages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Size {
    text: String,
    amount: Amount,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Amount {
    Bytes(u64),
    /// A fraction of the memory available to this process, in parts per million.
    Millionths(u64),
}

const WHOLE_MILLIONTHS: u64 = 1_000_000;

/// Limits the number of decimal places so that the arithmetic below cannot overflow.
const FRACTION_DIGITS_MAX: usize = 9;

impl Size {
    /// Parses a size. Units are case-insensitive and always binary: `K`, `KB` and `KiB` all mean 1024.
    pub fn parse(text: &str) -> Result<Self, SizeError> {
        let (number, unit) = match text.find(|c: char| !c.is_ascii_digit() && c != '.') {
            Some(at) => text.split_at(at),
            None => (text, ""),
        };
        let decimal = Decimal::parse(number).ok_or_else(|| SizeError::Syntax { text: text.into() })?;
        let amount = if unit.trim() == "%" {
            Amount::Millionths(decimal.times(u128::from(WHOLE_MILLIONTHS / 100), text)?)
        } else {
            let unit_bytes = unit_bytes(unit.trim())
                .ok_or_else(|| SizeError::Unit { text: text.into(), unit: unit.trim().into() })?;
            Amount::Bytes(decimal.times(unit_bytes, text)?)
        };
        match amount {
            Amount::Bytes(0) | Amount::Millionths(0) => Err(SizeError::Zero { text: text.into() }),
            Amount::Millionths(share) if share > WHOLE_MILLIONTHS => {
                Err(SizeError::OverHundred { text: text.into() })
            }
            amount => Ok(Self { text: text.into(), amount }),
        }
    }

    pub fn amount(&self) -> Amount {
        self.amount
    }

    /// Converts the size to bytes and checks that it is a valid memory budget for `machine`.
    pub fn resolve(&self, machine: MachineMemory) -> Result<u64, SizeError> {
        let bytes = match self.amount {
            Amount::Bytes(bytes) => bytes,
            Amount::Millionths(share) => {
                let bytes =
                    u128::from(machine.limit_bytes()) * u128::from(share) / u128::from(WHOLE_MILLIONTHS);
                u64::try_from(bytes).unwrap_or(u64::MAX)
            }
        };
        machine.check(bytes).map_err(|source| SizeError::Machine { text: self.text.clone(), source })?;
        Ok(bytes)
    }
}

/// An exact decimal number: `digits / 10^fraction_digits`.
struct Decimal {
    digits: u128,
    fraction_digits: u32,
}

impl Decimal {
    /// Parses `12` or `1.5`. Returns `None` for other syntax or too many decimal places.
    fn parse(text: &str) -> Option<Self> {
        let (whole, fraction) = match text.split_once('.') {
            Some((_, "")) => return None,
            Some((whole, fraction)) => (whole, fraction),
            None => (text, ""),
        };
        if whole.is_empty() || fraction.len() > FRACTION_DIGITS_MAX {
            return None;
        }
        let digits = [whole, fraction].concat();
        if !digits.bytes().all(|b| b.is_ascii_digit()) {
            return None;
        }
        // Saturate, so that `times` reports an overflow rather than a syntax error.
        let digits = digits.parse().unwrap_or(u128::MAX);
        Some(Self { digits, fraction_digits: fraction.len() as u32 })
    }

    fn times(&self, factor: u128, text: &str) -> Result<u64, SizeError> {
        self.digits
            .checked_mul(factor)
            .and_then(|product| u64::try_from(product / 10u128.pow(self.fraction_digits)).ok())
            .ok_or_else(|| SizeError::Overflow { text: text.into() })
    }
}

fn unit_bytes(unit: &str) -> Option<u128> {
    let unit = unit.to_ascii_lowercase();
    let prefix = unit.strip_suffix("ib").or_else(|| unit.strip_suffix('b')).unwrap_or(&unit);
    let power = match prefix {
        "" if unit != "ib" => 0,
        "k" => 1,
        "m" => 2,
        "g" => 3,
        "t" => 4,
        "p" => 5,
        _ => return None,
    };
    Some(1 << (10 * power))
}

#[cfg(test)]
mod tests {
    use super::*;

    const MACHINE: MachineMemory = MachineMemory { total_bytes: 16 << 30, cgroup_bytes: None };

    #[test]
    fn parses_sizes_with_units() {
        for (text, bytes) in [
            ("1", 1),
            ("4096B", 4096),
            ("512k", 512 << 10),
            ("512M", 512 << 20),
            ("512MB", 512 << 20),
            ("4G", 4 << 30),
            ("4gib", 4 << 30),
            ("4 GiB", 4 << 30),
            ("1.5GiB", 3 << 29),
            ("0.25T", 1 << 38),
            ("2P", 2 << 50),
            ("18446744073709551615", u64::MAX),
        ] {
            assert_eq!(Size::parse(text).unwrap().amount(), Amount::Bytes(bytes), "{text}");
        }
        assert_eq!(Size::parse("50%").unwrap().amount(), Amount::Millionths(500_000));
        assert_eq!(Size::parse("12.5 %").unwrap().amount(), Amount::Millionths(125_000));
        assert_eq!(Size::parse("100%").unwrap().amount(), Amount::Millionths(1_000_000));
    }

    #[test]
    fn rejects_invalid_sizes_with_a_reason() {
        let digits = "9".repeat(60);
        for (text, expected) in [
            ("", "not a size"),
            ("G", "not a size"),
            ("much", "not a size"),
            ("-1G", "not a size"),
            ("+1G", "not a size"),
            (".5G", "not a size"),
            ("1.G", "not a size"),
            ("1.2.3G", "not a size"),
            ("0.0000000001T", "not a size"),
            ("1e9", "unit \"e9\""),
            ("0x10", "unit \"x10\""),
            ("1iB", "unit \"iB\""),
            ("4GG", "unit \"GG\""),
            ("4Gigs", "unit \"Gigs\""),
            ("٤G", "not a size"),
            ("0", "is zero"),
            ("0G", "is zero"),
            ("0.0M", "is zero"),
            ("0%", "is zero"),
            ("101%", "exceeds the machine's memory"),
            ("18446744073709551616", "overflows 64 bits"),
            ("99999999P", "overflows 64 bits"),
            (&digits, "overflows 64 bits"),
        ] {
            let message = Size::parse(text).unwrap_err().to_string();
            assert!(message.contains(expected), "{text:?}: {message}");
        }
    }

    #[test]
    fn a_size_is_checked_against_the_machine() {
        assert_eq!(Size::parse("50%").unwrap().resolve(MACHINE).unwrap(), 8 << 30);
        let group = MachineMemory { cgroup_bytes: Some(1 << 30), ..MACHINE };
        assert_eq!(Size::parse("50%").unwrap().resolve(group).unwrap(), 1 << 29);
        for (text, machine, expected) in [
            ("17G", MACHINE, "17179869184"),
            ("2G", group, "control group"),
            ("1K", MACHINE, "at least"),
            ("0.01%", MACHINE, "at least"),
        ] {
            let message = Size::parse(text).unwrap().resolve(machine).unwrap_err().to_string();
            assert!(message.contains(expected) && message.starts_with(text), "{text:?}: {message}");
        }
    }
}
