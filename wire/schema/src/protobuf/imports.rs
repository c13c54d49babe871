//! The files that clients import without a reference, besides `google/protobuf/*`.
//!
//! No light crate ships them. Unless the caller supplies one, it is replaced by a placeholder that only declares the names
//! of its types. That suffices to print and compare the importing schema, but not to convert its records.

/// The directories of the files.
pub const COMMON_DIRECTORIES: [&str; 2] = ["confluent/", "google/type/"];

const GOOGLE_MESSAGES: &str = "Color Date DateTime Decimal Expr Fraction Interval LatLng LocalizedText Money \
                               PhoneNumber PostalAddress Quaternion TimeOfDay";
const GOOGLE_ENUMS: &str = "CalendarPeriod DayOfWeek Month";
const CONFLUENT_MESSAGES: &str = "Decimal Variant";

pub(super) fn is_common(path: &str) -> bool {
    COMMON_DIRECTORIES.iter().any(|directory| path.starts_with(directory))
}

/// Returns the placeholder for a file. Each is named after its type.
pub(super) fn placeholder(path: &str) -> Option<String> {
    let (directory, file) = path.strip_suffix(".proto")?.rsplit_once('/')?;
    let stem = file.replace('_', "");
    let find = |names: &'static str| names.split(' ').find(|name| name.eq_ignore_ascii_case(&stem));

    let (package, body) = match (directory, find(GOOGLE_ENUMS)) {
        ("google/type", Some(name)) => ("google.type", format!("enum {name} {{ {name}_UNKNOWN = 0; }}")),
        ("google/type", None) if stem == "datetime" => {
            ("google.type", "message DateTime {} message TimeZone {}".into())
        }
        ("google/type", None) => ("google.type", format!("message {} {{}}", find(GOOGLE_MESSAGES)?)),
        ("confluent/type" | "confluent/types", _) => {
            ("confluent.type", format!("message {} {{}}", find(CONFLUENT_MESSAGES)?))
        }
        _ => return None,
    };
    Some(format!("syntax = \"proto3\"; package {package}; {body}"))
}
