//! The files that clients import without a reference, besides `google/protobuf/*`.
//!
//! No light crate ships them. These are their names, types and numbers according to the descriptors in confluent-kafka 2.16.2
//! and googleapis-common-protos 1.76.0, with which `tests/clients/schemas` compares them.

/// Returns the text of a built-in file.
pub(super) fn built_in(path: &str) -> Option<String> {
    let (package, declarations) = match path.strip_suffix(".proto")?.rsplit_once('/')? {
        ("google/type", file) => ("google.type", google_type(file)?),
        ("confluent", "meta") => ("confluent", confluent_meta()),
        ("confluent/type", "decimal") => {
            ("confluent.type", message("Decimal", "bytes value, uint32 precision, int32 scale"))
        }
        ("confluent/type", "variant") => ("confluent.type", message("Variant", "bytes metadata, bytes value")),
        // The path in older clients.
        ("confluent/types", "decimal") => {
            ("confluent.type", "import public 'confluent/type/decimal.proto';".to_owned())
        }
        _ => return None,
    };
    Some(format!("syntax = 'proto3'; package {package}; {declarations}"))
}

/// Returns whether a full name is in a package whose files need no import.
pub(super) fn is_in_built_in_package(name: &str) -> bool {
    ["google.protobuf.", "google.type.", "confluent."].iter().any(|package| name.starts_with(package))
}

/// Returns the path and the text of the built-in file that is named after a type, or that has Confluent's options.
pub(super) fn built_in_with(full_name: &str) -> Option<(String, String)> {
    let (package, name) = full_name.rsplit_once('.')?;
    let joined = name.to_ascii_lowercase();
    let mut separated = String::new();
    for char in name.chars() {
        if char.is_ascii_uppercase() && !separated.is_empty() {
            separated.push('_');
        }
        separated.push(char.to_ascii_lowercase());
    }

    let files = if package == "confluent" { vec!["meta".to_owned()] } else { vec![joined, separated] };
    let mut paths = files.into_iter().map(|file| format!("{}/{file}.proto", package.replace('.', "/")));
    paths.find_map(|path| built_in(&path).map(|text| (path, text)))
}

fn google_type(file: &str) -> Option<String> {
    Some(match file {
        "calendar_period" => {
            enumeration("CalendarPeriod", "CALENDAR_PERIOD_UNSPECIFIED DAY WEEK FORTNIGHT MONTH QUARTER HALF YEAR")
        }
        "color" => {
            import("wrappers")
                + &message("Color", "float red, float green, float blue, google.protobuf.FloatValue alpha")
        }
        "date" => message("Date", "int32 year, int32 month, int32 day"),
        "datetime" => {
            let time =
                fields("int32 year, int32 month, int32 day, int32 hours, int32 minutes, int32 seconds, int32 nanos");
            let offset = "oneof time_offset { google.protobuf.Duration utc_offset = 8; TimeZone time_zone = 9; }";
            let zone = message("TimeZone", "string id, string version");
            import("duration") + &format!("message DateTime {{ {time} {offset} }} {zone}")
        }
        "dayofweek" => {
            enumeration("DayOfWeek", "DAY_OF_WEEK_UNSPECIFIED MONDAY TUESDAY WEDNESDAY THURSDAY FRIDAY SATURDAY SUNDAY")
        }
        "decimal" => message("Decimal", "string value"),
        "expr" => message("Expr", "string expression, string title, string description, string location"),
        "fraction" => message("Fraction", "int64 numerator, int64 denominator"),
        "interval" => {
            import("timestamp")
                + &message("Interval", "google.protobuf.Timestamp start_time, google.protobuf.Timestamp end_time")
        }
        "latlng" => message("LatLng", "double latitude, double longitude"),
        "localized_text" => message("LocalizedText", "string text, string language_code"),
        "money" => message("Money", "string currency_code, int64 units, int32 nanos"),
        "month" => enumeration(
            "Month",
            "MONTH_UNSPECIFIED JANUARY FEBRUARY MARCH APRIL MAY JUNE JULY AUGUST SEPTEMBER OCTOBER NOVEMBER DECEMBER",
        ),
        "phone_number" => {
            let short_code = message("ShortCode", "string region_code, string number");
            let kind = fields("string e164_number, ShortCode short_code");
            format!("message PhoneNumber {{ {short_code} oneof kind {{ {kind} }} string extension = 3; }}")
        }
        "postal_address" => message(
            "PostalAddress",
            "int32 revision, string region_code, string language_code, string postal_code, string sorting_code, \
             string administrative_area, string locality, string sublocality, repeated string address_lines, \
             repeated string recipients, string organization",
        ),
        "quaternion" => message("Quaternion", "double x, double y, double z, double w"),
        "timeofday" => message("TimeOfDay", "int32 hours, int32 minutes, int32 seconds, int32 nanos"),
        _ => return None,
    })
}

/// The options with which Kafka Connect's converter and data contracts annotate a schema.
fn confluent_meta() -> String {
    let mut text = import("descriptor")
        + &message("Meta", "string doc, map<string,string> params, repeated string tags, repeated Rule rules")
        + &message("Rule", "string name, string doc, string expr, string sql");
    for (target, name) in
        [("File", "file"), ("Message", "message"), ("Field", "field"), ("Enum", "enum"), ("EnumValue", "enum_value")]
    {
        text += &format!("extend google.protobuf.{target}Options {{ Meta {name}_meta = 1088; }}");
    }
    text
}

fn import(file: &str) -> String {
    format!("import 'google/protobuf/{file}.proto';")
}

fn message(name: &str, list: &str) -> String {
    format!("message {name} {{ {} }}", fields(list))
}

/// Numbers the fields from 1.
fn fields(list: &str) -> String {
    list.split(", ").zip(1..).map(|(field, number)| format!("{field} = {number};")).collect::<Vec<_>>().concat()
}

/// Numbers the values from 0.
fn enumeration(name: &str, list: &str) -> String {
    let values: Vec<_> = list.split(' ').zip(0..).map(|(value, number)| format!("{value} = {number};")).collect();
    format!("enum {name} {{ {} }}", values.concat())
}
