//! A stack overflow cannot be caught, so every recursion needs a limit. References nest deeply in a flat text.

#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use corelog_schema::framing::{Framed, prefix};
use corelog_schema::{Budget, Dependency, Error, Format, JsonStyle, Policy, STACK_BYTES, Schema, Validation};

/// Types in a chain of references: about as many as fit into one schema.
const LINKS: usize = 9_000;

fn on_service_stack(test: fn()) {
    std::thread::Builder::new().stack_size(STACK_BYTES).spawn(test).unwrap().join().unwrap();
}

fn parse(format: Format, text: &str, dependencies: &[Dependency]) -> Result<Schema, Error> {
    Schema::parse(format, text, dependencies, Validation::Strict, &mut Budget::default())
}

/// Repeats `link`, in which `THIS` and `NEXT` stand for type names. The chain leads from `Head` to `T0`.
fn chain(link: &str) -> String {
    let name = |number| if number == LINKS { "Head".to_owned() } else { format!("T{number}") };
    (1..=LINKS).map(|number| link.replace("THIS", &name(number)).replace("NEXT", &name(number - 1))).collect()
}

fn compare([reader, writer]: &[Schema; 2]) -> Result<Vec<String>, Error> {
    reader.incompatibilities(writer, Policy::Strict, &mut Budget::default())
}

#[test]
fn chain_of_avro_records_is_too_complex() {
    on_service_stack(|| {
        let links = chain(r#",{"type":"record","name":"THIS","fields":[{"name":"f","type":"NEXT"}]}"#);
        let schemas = [1, 2].map(|size| {
            let text = format!(r#"[{{"type":"fixed","name":"T0","size":{size}}}{links}]"#);
            parse(Format::Avro, r#""Head""#, &[Dependency { name: "types".into(), text }]).unwrap()
        });

        assert_eq!(compare(&schemas), Err(Error::TooComplex));
        assert_eq!(schemas[0].print_resolved(), Err(Error::TooComplex));
        assert_eq!(
            schemas[0].decode(&Framed::parse(&prefix(1), None).unwrap(), JsonStyle::Plain),
            Err(Error::TooComplex)
        );
    });
}

#[test]
fn chain_of_json_references_is_too_complex() {
    on_service_stack(|| {
        let next = r##"{"$ref":"#/$defs/NEXT"}"##;
        for link in ["REF", r#"{"allOf":[REF]}"#, r#"{"oneOf":[REF]}"#, r#"{"not":REF}"#] {
            let links = chain(&format!(r#","THIS":{}"#, link.replace("REF", next)));
            let schemas = ["integer", "string"].map(|last| {
                let text = format!(r##"{{"$ref":"#/$defs/Head","$defs":{{"T0":{{"type":"{last}"}}{links}}}}}"##);
                parse(Format::Json, &text, &[]).unwrap()
            });

            assert_ne!(compare(&schemas), Ok(Vec::new()), "{link}");
            assert_eq!(
                schemas[0].encode(b"1", JsonStyle::Plain, None, &mut Vec::new()),
                Err(Error::TooComplex),
                "{link}"
            );
        }
    });
}

#[test]
fn texts_nest_up_to_a_limit() {
    on_service_stack(|| {
        for (format, open, innermost, accepted, refused) in [
            (Format::Avro, r#"{"type":"array","items":"#, r#""int""#, 127, 128),
            (Format::Json, r#"{"items":"#, "true", 127, 128),
            (Format::Protobuf, "message M {", "", 30, 49),
        ] {
            let nested = |depth| parse(format, &format!("{}{innermost}{}", open.repeat(depth), "}".repeat(depth)), &[]);
            assert_eq!(compare(&[accepted; 2].map(|depth| nested(depth).unwrap())), Ok(Vec::new()), "{format:?}");
            assert!(nested(refused).is_err(), "{format:?}");
        }
    });
}
