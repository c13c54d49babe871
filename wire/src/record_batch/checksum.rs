//! CRC32C computation, and incremental updates after a header change.
//!
//! A CRC is linear. For two equal-length messages that differ only in a prefix, the CRCs differ by the XOR of the
//! prefix CRCs times x^n modulo the polynomial, where n is the number of bits after the prefix. Polynomials are
//! bit-reversed: the top bit is the coefficient of x^0.

/// The input size from which `crc_fast` outperforms the CRC32 instruction.
const SIMD_BYTES_MIN: usize = 512;

/// Computes the CRC32C of `bytes` with the fastest implementation for their size.
pub fn crc_of(bytes: &[u8]) -> u32 {
    if bytes.len() < SIMD_BYTES_MIN { crc32c::crc32c(bytes) } else { crc_fast::crc32_iscsi(bytes) }
}

const POLYNOMIAL: u32 = 0x82F6_3B78;
const ONE: u32 = 1 << 31;

/// x to the power of 2^(k + 3), for k from 0: the factors for 1, 2, 4, ... bytes.
const BYTE_SHIFTS: [u32; 31] = {
    let mut power = ONE >> 1;
    let mut squarings = 0;
    while squarings < 3 {
        power = multiply(power, power);
        squarings += 1;
    }
    let mut shifts = [0; 31];
    let mut k = 0;
    while k < shifts.len() {
        shifts[k] = power;
        power = multiply(power, power);
        k += 1;
    }
    shifts
};

/// The product of two polynomials, modulo the CRC's.
const fn multiply(a: u32, mut b: u32) -> u32 {
    let mut product = 0;
    let mut bit = ONE;
    while bit != 0 {
        if a & bit != 0 {
            product ^= b;
        }
        bit >>= 1;
        b = if b & 1 == 0 { b >> 1 } else { (b >> 1) ^ POLYNOMIAL };
    }
    product
}

/// Updates `old_crc` after replacing a prefix with one of the same length. `tail_len` (below 2 GiB) bytes follow the
/// prefix.
pub(super) fn crc_with_new_head(old_crc: u32, old_head: &[u8], new_head: &[u8], tail_len: usize) -> u32 {
    assert_eq!(old_head.len(), new_head.len(), "the prefixes must have equal length");
    old_crc ^ shifted(crc32c::crc32c(old_head) ^ crc32c::crc32c(new_head), tail_len)
}

/// Computes the CRC32C of `head` followed by a tail, given only the tail's CRC and length (below 2 GiB).
pub(super) fn crc_combine(head: &[u8], tail_crc: u32, tail_len: usize) -> u32 {
    shifted(crc32c::crc32c(head), tail_len) ^ tail_crc
}

/// Propagates a CRC difference through `tail_len` further bytes.
fn shifted(mut difference: u32, tail_len: usize) -> u32 {
    assert!(tail_len >> BYTE_SHIFTS.len() == 0, "a batch is below 2 GiB");
    for (k, shift) in BYTE_SHIFTS.iter().enumerate() {
        if tail_len >> k == 0 {
            break;
        }
        if tail_len >> k & 1 == 1 {
            difference = multiply(difference, *shift);
        }
    }
    difference
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use super::*;

    #[test]
    fn incremental_crc_matches_full_crc() {
        let bytes: Vec<u8> = (0..200_000u32).map(|i| ((i * 31) >> 3) as u8).collect();
        for tail in (0..70).chain([127, 128, 129, 1000, 4095, 4096, 65_535, 65_536, 199_960]) {
            let mut message = bytes[..40 + tail].to_vec();
            let old_crc = crc32c::crc32c(&message);
            for (i, byte) in message[..40].iter_mut().enumerate() {
                *byte = byte.wrapping_mul(7).wrapping_add(i as u8);
            }
            let new_crc = crc_with_new_head(old_crc, &bytes[..40], &message[..40], tail);
            assert_eq!((new_crc, new_crc), (crc32c::crc32c(&message), crc_of(&message)), "tail length {tail}");
            assert_eq!(crc_combine(&message[..40], crc32c::crc32c(&message[40..]), tail), new_crc);
        }
    }
}
