//! `corelog schema`: manages the subjects of a schema registry.

use std::io::Read;
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use corelog_schema_client::{Client, Definition, Error, Format, Reference, Version};
use serde_json::{Value, json};

use crate::connect::Connect;
use crate::exit::{CLIENT_HELP, Failure};
use crate::output::{Table, count, show};
use crate::schemas::{RegistryUrl, SubjectVersion, explain};

/// Well above the limit of any registry.
const FILE_BYTES_MAX: u64 = 16 << 20;
/// The codes with which a registry says that a subject or version is already soft-deleted, or hides it for that reason.
const SOFT_DELETED: [u64; 4] = [40401, 40402, 40404, 40406];

#[derive(Debug, Args)]
#[command(after_help = format!(
    "Works with any registry that has Confluent's API. Serializers use the subjects TOPIC-key and TOPIC-value.\n\n\
     Examples:\n  \
       corelog schema register orders-value order.avsc\n  \
       corelog schema register orders-value order.proto --reference money.proto=money@1\n  \
       corelog schema check orders-value order.avsc      fails if the schema would be refused\n  \
       corelog schema list\n  \
       corelog schema show orders-value@2\n  \
       corelog schema delete orders-value@1\n\n{CLIENT_HELP}"
))]
pub(crate) struct Schema {
    #[command(subcommand)]
    command: SchemaCommand,
    /// Print JSON
    #[arg(long, global = true)]
    json: bool,
    #[command(flatten)]
    url: RegistryUrl,
    #[command(flatten)]
    connect: Connect,
}

#[derive(Debug, Subcommand)]
enum SchemaCommand {
    /// List the subjects, or the versions of one (columns: subject, version, id, format)
    List {
        /// The subject whose versions are listed
        subject: Option<String>,
    },
    /// Print a schema, by default the latest of its subject
    Show {
        /// The subject, and optionally its version
        #[arg(value_name = "SUBJECT[@VERSION]", value_parser = SubjectVersion::parse, required_unless_present = "id")]
        subject: Option<SubjectVersion>,
        /// The schema's id, in place of a subject
        #[arg(long, conflicts_with = "subject")]
        id: Option<i32>,
    },
    /// Add a schema to a subject, unless it is there already (columns: subject, version, id, format)
    Register {
        #[command(flatten)]
        new: NewSchema,
        /// Sort the parts of the schema whose order has no meaning
        #[arg(long)]
        normalize: bool,
    },
    /// Test whether a schema is compatible with a subject, and print the reasons if not
    Check(NewSchema),
    /// Delete a subject or one version. Its records stay readable unless --permanent is given
    Delete {
        /// The subject, and optionally its version
        #[arg(value_name = "SUBJECT[@VERSION]", value_parser = SubjectVersion::parse)]
        subject: SubjectVersion,
        /// Also remove the schemas, so that their records cannot be decoded
        #[arg(long)]
        permanent: bool,
    },
}

#[derive(Debug, Args)]
struct NewSchema {
    /// The subject, such as orders-value
    subject: String,
    /// The schema, or - for standard input
    file: PathBuf,
    /// avro, protobuf or json [default: by the extension .avsc, .proto or .json]
    #[arg(long, value_parser = format)]
    format: Option<Format>,
    /// A schema that this one uses under NAME: an Avro type, an import path or a URL; may be repeated
    #[arg(long, value_name = "NAME=SUBJECT@VERSION", value_parser = reference)]
    reference: Vec<Reference>,
}

fn format(text: &str) -> Result<Format, &'static str> {
    Format::from_name(text).ok_or("expected avro, protobuf or json")
}

fn reference(text: &str) -> Result<Reference, &'static str> {
    match text.split_once('=').map(|(name, target)| (name, SubjectVersion::parse(target))) {
        Some((name, Ok(SubjectVersion { subject, version: Some(version) }))) => {
            Ok(Reference { name: name.to_owned(), subject, version })
        }
        Some(_) | None => Err("expected NAME=SUBJECT@VERSION, such as money.proto=money@1"),
    }
}

impl NewSchema {
    fn read(&self) -> Result<Definition, Failure> {
        let path = self.file.display();
        let format = match (self.format, self.file.extension().and_then(|extension| extension.to_str())) {
            (Some(format), _) => format,
            (None, Some("avsc")) => Format::Avro,
            (None, Some("proto")) => Format::Protobuf,
            (None, Some("json")) => Format::Json,
            (None, _) => return Err(Failure::new(format!("cannot tell the format of {path}; use --format"))),
        };

        let unreadable = |error| Failure::new(format!("{path} cannot be read: {error}"));
        let source: Box<dyn Read> = if self.file == Path::new("-") {
            Box::new(std::io::stdin())
        } else {
            Box::new(std::fs::File::open(&self.file).map_err(unreadable)?)
        };
        let text = std::io::read_to_string(source.take(FILE_BYTES_MAX)).map_err(unreadable)?;
        if text.len() as u64 == FILE_BYTES_MAX {
            return Err(Failure::new(format!("{path} is too large for a schema")));
        }
        Ok(Definition { format, text, references: self.reference.clone() })
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self::new(explain(&error))
    }
}

impl Schema {
    pub(crate) fn run(self) -> Result<(), Failure> {
        let mut remote = self.url.remote(&self.connect)?;
        let client = &mut Client(&mut remote);
        match &self.command {
            SchemaCommand::List { subject } => self.list(client, subject.as_deref()),
            SchemaCommand::Show { subject: Some(SubjectVersion { subject, version }), .. } => {
                let version = client.version(subject, *version)?;
                self.print_schema(&version.definition, version_json(subject, &version))
            }
            SchemaCommand::Show { subject: None, id } => {
                let id = id.expect("clap requires a subject or an id");
                self.print_schema(&client.schema(id)?, json!({"id": id}))
            }
            SchemaCommand::Register { new, normalize } => {
                let version = client.register(&new.subject, &new.read()?, *normalize)?;
                let json = version_json(&new.subject, &version);
                self.print(&json, &version_table(&[(new.subject.clone(), version)]))
            }
            SchemaCommand::Check(new) => self.check(client, new),
            SchemaCommand::Delete { subject, permanent } => self.delete(client, subject, *permanent),
        }
    }

    fn print(&self, json: &Value, table: &Table) -> Result<(), Failure> {
        show(|out| if self.json { out.json(json) } else { out.table(table) })
    }

    fn list(&self, client: &mut Client<'_>, subject: Option<&str>) -> Result<(), Failure> {
        let wanted: Vec<_> = match subject {
            Some(subject) => client.versions(subject)?.into_iter().map(|it| (subject.to_owned(), Some(it))).collect(),
            None => client.subjects()?.into_iter().map(|subject| (subject, None)).collect(),
        };

        let mut versions = Vec::new();
        for (subject, number) in wanted {
            match client.version(&subject, number) {
                Ok(version) => versions.push((subject, version)),
                // It was deleted a moment ago.
                Err(Error::Rejected { status: 404, .. }) => {}
                Err(error) => return Err(error.into()),
            }
        }
        let json = versions.iter().map(|(subject, version)| version_json(subject, version)).collect();
        self.print(&json, &version_table(&versions))
    }

    /// Prints the schema's text, or with `--json` adds it to `json`.
    fn print_schema(&self, definition: &Definition, mut json: Value) -> Result<(), Failure> {
        for (name, value) in definition.to_json().as_object().into_iter().flatten() {
            json[name] = value.clone();
        }
        show(|out| if self.json { out.json(&json) } else { out.line(definition.text.trim_end()) })
    }

    fn check(&self, client: &mut Client<'_>, new: &NewSchema) -> Result<(), Failure> {
        let reasons = client.check(&new.subject, &new.read()?)?;
        show(|out| match &reasons[..] {
            _ if self.json => out.json(&json!({"compatible": reasons.is_empty(), "reasons": reasons})),
            [] => out.line("compatible"),
            reasons => reasons.iter().try_for_each(|reason| out.line(reason)),
        })?;

        if reasons.is_empty() {
            return Ok(());
        }
        Err(Failure::new(format!("the schema is incompatible with subject {}", new.subject)))
    }

    fn delete(&self, client: &mut Client<'_>, target: &SubjectVersion, is_permanent: bool) -> Result<(), Failure> {
        let SubjectVersion { subject, version } = target;
        let mut deleted = match client.delete(subject, *version, false) {
            Err(Error::Rejected { code, .. }) if is_permanent && SOFT_DELETED.contains(&code) => Vec::new(),
            result => result?,
        };
        if is_permanent {
            deleted = client.delete(subject, *version, true)?;
        }

        show(|out| {
            if self.json {
                return out.json(&json!({"subject": subject, "versions": deleted, "permanent": is_permanent}));
            }
            out.line(format_args!("deleted {} of {subject}", count(deleted.len() as u64, "version")))
        })
    }
}

fn version_json(subject: &str, version: &Version) -> Value {
    let Version { number, id, definition } = version;
    json!({"subject": subject, "version": number, "id": id, "schemaType": definition.format.name()})
}

fn version_table(versions: &[(String, Version)]) -> Table {
    let mut table = Table::new(&["SUBJECT", "VERSION", "ID", "FORMAT"]);
    for (subject, Version { number, id, definition }) in versions {
        table.row([subject.clone(), number.to_string(), id.to_string(), definition.format.name().to_owned()]);
    }
    table
}
