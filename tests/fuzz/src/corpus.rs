//! Corpus file format: a sequence of inputs, each prefixed with its length as a little-endian `u16`.

/// Packs inputs into one file, omitting those that are too long.
pub fn pack(inputs: &[Vec<u8>]) -> Vec<u8> {
    let mut file = Vec::new();
    for input in inputs {
        if let Ok(len) = u16::try_from(input.len()) {
            file.extend_from_slice(&len.to_le_bytes());
            file.extend_from_slice(input);
        }
    }
    file
}

/// Iterates over the inputs in a file.
pub fn unpack(mut file: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let (len, rest) = file.split_first_chunk()?;
        let (input, rest) = rest.split_at(usize::from(u16::from_le_bytes(*len)).min(rest.len()));
        file = rest;
        Some(input)
    })
}
