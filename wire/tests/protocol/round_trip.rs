//! Property tests of every message and version: round trips and malformed input.

use corelog_wire::encoder::EncodeErrorKind;
use corelog_wire::header::RequestHeader;
use proptest::collection::vec;
use proptest::prelude::*;

use corelog_wire_testing::{every_version, generate};

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn bytes_round_trip(choices in vec(any::<u8>(), 0..400)) {
        for (entry, version) in every_version() {
            let bytes = generate(&entry, version, &choices, false);
            let again = entry.round_trip(&bytes, version);
            prop_assert_eq!(again.as_ref(), Ok(&bytes), "{} version {}", entry.name(), version);
        }
    }

    #[test]
    fn unknown_tagged_fields_are_skipped_everywhere(choices in vec(any::<u8>(), 0..400)) {
        for (entry, version) in every_version() {
            let known = generate(&entry, version, &choices, false);
            let with_unknown = generate(&entry, version, &choices, true);
            prop_assert_eq!(with_unknown != known, entry.api.is_flexible(version));
            let again = entry.round_trip(&with_unknown, version);
            prop_assert_eq!(again.as_ref(), Ok(&known), "{} version {}", entry.name(), version);
        }
    }

    #[test]
    fn rejects_truncated_messages(choices in vec(any::<u8>(), 0..200)) {
        for (entry, version) in every_version() {
            let bytes = generate(&entry, version, &choices, false);
            for cut in (0..bytes.len()).rev().take(40).chain(0..bytes.len().min(40)) {
                let read = (entry.convert)(&bytes[..cut], version, version);
                prop_assert!(read.is_err(), "{} version {} cut at {}", entry.name(), version, cut);
            }
        }
    }

    #[test]
    fn converts_between_versions(choices in vec(any::<u8>(), 0..400)) {
        for (entry, from) in every_version() {
            let bytes = generate(&entry, from, &choices, false);
            for to in entry.api.versions.min..=entry.api.versions.max {
                let (_, written) = (entry.convert)(&bytes, from, to).unwrap();
                match written {
                    Ok(written) => {
                        // Fields may be dropped, but the result must be valid in the target version.
                        prop_assert_eq!(entry.round_trip(&written, to), Ok(written));
                    }
                    Err(error) => prop_assert!(
                        matches!(error.kind, EncodeErrorKind::NotInVersion(_) | EncodeErrorKind::UnexpectedNull),
                        "{} from {} to {}: {}", entry.name(), from, to, error
                    ),
                }
            }
        }
    }

    #[test]
    fn mutated_bytes_never_panic(
        choices in vec(any::<u8>(), 0..300),
        changes in vec((any::<prop::sample::Index>(), any::<u8>()), 1..8),
    ) {
        for (entry, version) in every_version() {
            let mut bytes = generate(&entry, version, &choices, false);
            if !bytes.is_empty() {
                for (index, byte) in &changes {
                    let index = index.index(bytes.len());
                    bytes[index] = *byte;
                }
            }
            check_reencodes(&entry, version, &bytes)?;
        }
    }

    #[test]
    fn random_bytes_never_panic(bytes in vec(prop_oneof![any::<u8>(), Just(0), Just(1), Just(0xff)], 0..200)) {
        for (entry, version) in every_version() {
            check_reencodes(&entry, version, &bytes)?;
        }
        let mut decoder = corelog_wire::decoder::Decoder::new(&bytes);
        let _ = RequestHeader::decode(&mut decoder);
    }
}

/// If `bytes` decode, checks that the message re-encodes and round-trips.
fn check_reencodes(entry: &corelog_wire_testing::Entry, version: i16, bytes: &[u8]) -> Result<(), TestCaseError> {
    if let Ok((_, written)) = (entry.convert)(bytes, version, version) {
        let written = written.expect("a decoded message should re-encode");
        prop_assert_eq!(entry.round_trip(&written, version), Ok(written));
    }
    Ok(())
}
