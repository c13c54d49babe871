//! The memory that JSON takes once it is parsed, which can be a hundred times the size of its text.

/// A node of a `BTreeMap`, and the first member.
const OBJECT_BYTES: usize = 768;
/// A member or an item, with its share of unused capacity.
const ELEMENT_BYTES: usize = 128;

/// Estimates the memory of the arrays and objects in `json` as a `serde_json::Value`, without the text of the strings.
pub(crate) fn structure_bytes(json: &[u8]) -> usize {
    let mut total = 0;
    let mut is_in_string = false;
    let mut bytes = json.iter();
    while let Some(byte) = bytes.next() {
        match (byte, is_in_string) {
            (b'"', _) => is_in_string = !is_in_string,
            (b'\\', true) => drop(bytes.next()),
            (b'{', false) => total += OBJECT_BYTES,
            (b'[' | b',', false) => total += ELEMENT_BYTES,
            _ => {}
        }
    }
    total
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strings_have_no_structure() {
        assert_eq!(structure_bytes(br#"{"a":"{\"[,\\","b":[1,{}]}"#), 2 * OBJECT_BYTES + 3 * ELEMENT_BYTES);
    }
}
