//! Record keys and values derived from a record number, so that readers can verify them without a stored copy.

/// Size of the record number that starts each value.
const NUMBER_BYTES: usize = 4;

/// Returns the value size. Most values are short; one in 64 exceeds a disk block.
fn length(number: u32) -> usize {
    let spread = number.wrapping_mul(0x9e37_79b9) >> 16;
    NUMBER_BYTES + if number % 64 == 63 { 1_000 + spread as usize % 3_000 } else { spread as usize % 200 }
}

fn fill_byte(number: u32) -> u8 {
    number.wrapping_mul(0x85eb_ca6b).to_be_bytes()[0]
}

/// Writes the value of a record.
pub(super) fn write_value(number: u32, value: &mut Vec<u8>) {
    value.clear();
    value.extend_from_slice(&number.to_be_bytes());
    value.resize(length(number), fill_byte(number));
}

/// The number of the record that has this value.
pub(super) fn number(value: &[u8]) -> Option<u32> {
    value.first_chunk().map(|bytes| u32::from_be_bytes(*bytes))
}

/// Returns true if `value` has the length and contents of record `number`.
pub(super) fn is_value(number: u32, value: &[u8]) -> bool {
    let fill_byte = fill_byte(number);
    // No early exit, so that the loop vectorizes.
    value.len() == length(number)
        && value[NUMBER_BYTES..].iter().fold(0, |others, byte| others | (byte ^ fill_byte)) == 0
}

/// Encodes a key number.
pub(super) fn key(number: u32) -> [u8; 4] {
    number.to_be_bytes()
}

/// The number of a key; a record without a key has 0.
pub(super) fn key_number(key: Option<&[u8]>) -> Option<u32> {
    let Some(key) = key else { return Some(0) };
    key.try_into().ok().map(u32::from_be_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_corrupt_values() {
        let mut value = Vec::new();
        for record in [0, 1, 63, 64, 1_000_063] {
            write_value(record, &mut value);
            assert!(number(&value) == Some(record) && is_value(record, &value));
            if let Some(last) = value[NUMBER_BYTES..].last_mut() {
                *last ^= 1;
                assert!(!is_value(record, &value));
            }
            value.pop();
            assert!(!is_value(record, &value));
        }
        assert_eq!(key_number(Some(&key(7))), Some(7));
    }
}
