//! Prints a FileDescriptorProto as text. The descriptor need not be valid.
//!
//! Every message keeps its index among its siblings, because records refer to it by that index. See [`super::indexes`].

use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};

use prost_reflect::text_format::FormatOptions;
use prost_reflect::{DynamicMessage, Kind, ReflectMessage, Syntax, Value};

/// By `FieldDescriptorProto.Type`.
const TYPES: [&str; 19] = [
    "", "double", "float", "int64", "uint64", "int32", "fixed64", "fixed32", "bool", "string", "group", "", "bytes",
    "uint32", "", "sfixed32", "sfixed64", "sint32", "sint64",
];
const GROUP: i32 = 10;
const STRING: i32 = 9;
const BYTES: i32 = 12;
const REQUIRED: i32 = 2;
const REPEATED: i32 = 3;
const FIELD_NUMBER_MAX: i32 = (1 << 29) - 1;
const UNINTERPRETED: &str = "uninterpreted_option";

/// A message of `descriptor.proto`. Unlike the generated types, it keeps custom options.
#[derive(Clone, Copy)]
struct Node<'a>(&'a DynamicMessage);

impl<'a> Node<'a> {
    fn get(self, name: &str) -> Option<&'a Value> {
        match self.0.get_field_by_name(name)? {
            std::borrow::Cow::Borrowed(value) => Some(value),
            std::borrow::Cow::Owned(_) => None,
        }
    }

    fn text(self, name: &str) -> &'a str {
        self.get(name).and_then(Value::as_str).unwrap_or_default()
    }

    fn number(self, name: &str) -> Option<i32> {
        self.get(name).and_then(|value| value.as_i32().or(value.as_enum_number()))
    }

    fn is(self, name: &str) -> bool {
        self.get(name).and_then(Value::as_bool) == Some(true)
    }

    fn list(self, name: &str) -> &'a [Value] {
        self.get(name).and_then(Value::as_list).unwrap_or_default()
    }

    fn children(self, name: &str) -> Vec<Self> {
        self.list(name).iter().filter_map(Value::as_message).map(Self).collect()
    }

    fn is_map_entry(self) -> bool {
        self.get("options").and_then(Value::as_message).is_some_and(|options| Self(options).is("map_entry"))
    }

    /// Returns each option as `NAME = VALUE`.
    fn options(self) -> Vec<String> {
        let Some(options) = self.get("options").and_then(Value::as_message) else { return Vec::new() };
        let interpreted = options.fields().filter(|(field, _)| field.name() != UNINTERPRETED);
        let standard = interpreted.map(|(field, value)| (field.name().to_owned(), field.kind(), value));
        let custom =
            options.extensions().map(|(field, value)| (format!("(.{})", field.full_name()), field.kind(), value));
        let mut printed = Vec::new();
        for (name, kind, value) in standard.chain(custom) {
            for value in known_values(&kind, value) {
                printed.push(format!("{name} = {}", literal(&kind, value)));
            }
        }
        printed.extend(Self(options).children(UNINTERPRETED).into_iter().map(Self::uninterpreted));
        printed
    }

    /// Prints an UninterpretedOption.
    fn uninterpreted(self) -> String {
        let part = |part: Self| match part.text("name_part") {
            name if part.is("is_extension") => format!("({name})"),
            name => name.to_owned(),
        };
        let name: Vec<_> = self.children("name").into_iter().map(part).collect();

        let mut value = String::new();
        for (field, content) in self.0.fields() {
            match (field.name(), content) {
                ("name", _) => {}
                ("identifier_value", Value::String(identifier)) => value.clone_from(identifier),
                ("aggregate_value", Value::String(fields)) => value = format!("{{ {fields} }}"),
                _ => value = literal(&field.kind(), content),
            }
        }
        format!("{} = {value}", name.join("."))
    }
}

#[derive(Clone, Copy, Default)]
pub(super) struct Layout {
    /// Sorts imports and fields.
    pub(super) normalize: bool,
    /// Prints a `map` field even if its entry type precedes another message, which changes the index of that message.
    pub(super) folds_map_entries: bool,
}

pub(super) fn print(file: &DynamicMessage, layout: Layout) -> String {
    print_file(file, layout, false)
}

/// Prints a file without the differences that Confluent's printer removes. The result need not parse.
///
/// That printer puts groups and nested messages after all fields, which changes their indexes, and joins the strings of an option.
pub(super) fn identity(file: &DynamicMessage, normalize: bool) -> String {
    let text = print_file(file, Layout { normalize, folds_map_entries: true }, true);

    let mut out = String::with_capacity(text.len());
    let mut is_in_string = false;
    let mut chars = text.chars();
    while let Some(char) = chars.next() {
        match (char, is_in_string) {
            ('\\', true) => out.extend([char].into_iter().chain(chars.next())),
            ('"', false) if out.ends_with('"') => drop(out.pop()),
            (' ' | ',' | ';' | ':', false) if !out.ends_with([' ', '"']) => out.push(' '),
            (' ' | ',' | ';' | ':', false) => {}
            _ => out.push(char),
        }
        is_in_string ^= char == '"';
    }
    out
}

fn print_file(file: &DynamicMessage, layout: Layout, is_identity: bool) -> String {
    let file = Node(file);
    let syntax = Some(file.text("syntax")).filter(|it| !it.is_empty()).unwrap_or("proto2");
    let mut printer = Printer { out: String::new(), depth: 0, is_proto3: syntax == "proto3", layout, is_identity };
    printer.line(&format!("syntax = {};", quote(syntax.as_bytes())));
    let mut scope = String::new();
    if let package @ [_, ..] = file.text("package").as_bytes() {
        scope = format!(".{}", String::from_utf8_lossy(package));
        printer.line(&format!("package {};", &scope[1..]));
    }

    let public: HashSet<_> = file.list("public_dependency").iter().filter_map(Value::as_i32).collect();
    let mut imports = Vec::new();
    for (path, index) in file.list("dependency").iter().filter_map(Value::as_str).zip(0..) {
        imports.push(format!(
            "import {}{};",
            if public.contains(&index) { "public " } else { "" },
            quote(path.as_bytes())
        ));
    }
    if layout.normalize {
        imports.sort_unstable();
    }
    imports.iter().for_each(|import| printer.line(import));

    printer.body(file, "message_type", &scope);
    file.children("service").into_iter().for_each(|service| printer.service(service));
    printer.out
}

/// The messages of a file or message that are still to be printed.
struct Nested<'a> {
    scope: &'a str,
    /// In order. `None` stands for a group, which its field defines.
    slots: VecDeque<Option<Node<'a>>>,
    /// The entry types of `map` fields and groups, by full name.
    implicit: HashMap<String, Node<'a>>,
}

impl<'a> Nested<'a> {
    fn defined_by(&self, field: Node<'_>) -> Option<Node<'a>> {
        self.implicit.get(field.text("type_name")).copied()
    }
}

struct Printer {
    out: String,
    depth: usize,
    is_proto3: bool,
    layout: Layout,
    /// See [`identity`].
    is_identity: bool,
}

impl Printer {
    fn line(&mut self, text: &str) {
        self.out.extend(std::iter::repeat_n("  ", self.depth).chain([text, "\n"]));
    }

    fn block(&mut self, head: &str, contents: impl FnOnce(&mut Self)) {
        self.line(&format!("{head} {{"));
        self.depth += 1;
        contents(self);
        self.depth -= 1;
        self.line("}");
    }

    fn options(&mut self, node: Node<'_>) {
        node.options().iter().for_each(|option| self.line(&format!("option {option};")));
    }

    /// Prints the contents of a file or message, whose messages are in the field `messages`.
    fn body(&mut self, node: Node<'_>, messages: &str, scope: &str) {
        self.options(node);
        self.ranges(node, 1);

        let mut fields = node.children("field");
        let extensions = node.children("extension");
        let groups = fields.iter().chain(&extensions).filter(|field| field.number("type") == Some(GROUP));
        let groups: HashSet<_> = groups.map(|field| field.text("type_name")).collect();
        let mut nested = Nested { scope, slots: VecDeque::new(), implicit: HashMap::new() };
        let messages = node.children(messages);
        let last_counted = messages.iter().rposition(|message| !message.is_map_entry());
        for (index, message) in messages.into_iter().enumerate() {
            let name = format!("{scope}.{}", message.text("name"));
            let affects_indexes = last_counted.is_some_and(|last| index < last);
            if message.is_map_entry() && (self.layout.folds_map_entries || !affects_indexes) {
                nested.implicit.insert(name, message);
            } else if groups.contains(name.as_str()) {
                nested.slots.push_back(None);
                nested.implicit.insert(name, message);
            } else {
                nested.slots.push_back(Some(message));
            }
        }
        let has_map = fields.iter().any(|field| nested.defined_by(*field).is_some_and(Node::is_map_entry));

        if self.layout.normalize {
            fields.sort_by_key(|field| field.number("number"));
        }
        let oneof_of = |field: Node<'_>| if field.is("proto3_optional") { None } else { field.number("oneof_index") };

        // Java's serializer prints oneofs last, and must find the schema that it was generated from.
        let is_moved_group = |field: Node<'_>| self.is_identity && field.number("type") == Some(GROUP);
        fields.sort_by_key(|field| (oneof_of(*field).is_some(), is_moved_group(*field)));
        let mut oneofs: BTreeMap<_, Vec<_>> = BTreeMap::new();
        fields.iter().for_each(|field| oneofs.entry(oneof_of(*field)).or_default().push(*field));
        let declared = node.children("oneof_decl");
        for field in fields {
            let Some(index) = oneof_of(field) else {
                self.reach(&[field], &mut nested);
                self.field(field, &mut nested, false);
                continue;
            };
            let (Some(members), Some(oneof)) = (oneofs.remove(&Some(index)), declared.get(index as usize)) else {
                continue;
            };
            self.reach(&members, &mut nested);
            self.block(&format!("oneof {}", oneof.text("name")), |printer| {
                printer.options(*oneof);
                members.into_iter().for_each(|member| printer.field(member, &mut nested, true));
            });
        }
        for field in extensions {
            self.reach(&[field], &mut nested);
            self.block(&format!("extend {}", field.text("extendee")), |printer| {
                printer.field(field, &mut nested, false)
            });
        }

        // The empty line distinguishes the text from a legacy one: see `indexes::place_map_entries`.
        if has_map && last_counted.is_some() {
            self.out.push('\n');
        }
        nested.slots.into_iter().flatten().for_each(|message| self.message(message, scope));
        node.children("enum_type").into_iter().for_each(|it| self.enumeration(it));
    }

    /// Prints the messages that precede the groups that `fields` define.
    fn reach(&mut self, fields: &[Node<'_>], nested: &mut Nested<'_>) {
        if self.is_identity {
            return;
        }
        for field in fields {
            if nested.defined_by(*field).is_none_or(Node::is_map_entry) {
                continue;
            }
            while let Some(Some(message)) = nested.slots.pop_front() {
                self.message(message, nested.scope);
            }
        }
    }

    fn message(&mut self, message: Node<'_>, scope: &str) {
        let name = message.text("name");
        self.block(&format!("message {name}"), |printer| {
            printer.body(message, "nested_type", &format!("{scope}.{name}"))
        });
    }

    fn field(&mut self, field: Node<'_>, nested: &mut Nested<'_>, is_in_oneof: bool) {
        let label = match field.number("label") {
            Some(REPEATED) => "repeated ",
            Some(REQUIRED) => "required ",
            _ if is_in_oneof || (self.is_proto3 && !field.is("proto3_optional")) => "",
            _ => "optional ",
        };
        let name = field.text("name");

        let mut options = Vec::new();
        if let Some(default) = field.get("default_value").and_then(Value::as_str) {
            options.push(match field.number("type") {
                Some(STRING) => format!("default = {}", quote(default.as_bytes())),
                // The descriptor has it in escaped form.
                Some(BYTES) => format!("default = \"{default}\""),
                _ => format!("default = {default}"),
            });
        }
        let json_name = field.text("json_name");
        if !json_name.is_empty() && json_name != default_json_name(name) && field.get("extendee").is_none() {
            options.push(format!("json_name = {}", quote(json_name.as_bytes())));
        }
        options.extend(field.options());
        let tail = format!("= {}{}", field.number("number").unwrap_or(0), bracketed(&options));

        match nested.implicit.remove_entry(field.text("type_name")) {
            Some((_, entry)) if entry.is_map_entry() => {
                let types: Vec<_> = entry.children("field").into_iter().map(type_name).collect();
                self.line(&format!("map<{}> {name} {tail};", types.join(", ")));
            }
            Some((scope, group)) => {
                let head = format!("{label}group {} {tail}", group.text("name"));
                self.block(&head, |printer| printer.body(group, "nested_type", &scope));
            }
            None => self.line(&format!("{label}{} {name} {tail};", type_name(field))),
        }
    }

    /// Prints reserved names and ranges. `overshoot` is 1 if the end of a range is exclusive.
    fn ranges(&mut self, node: Node<'_>, overshoot: i32) {
        for (keyword, key) in [("reserved", "reserved_range"), ("extensions", "extension_range")] {
            for range in node.children(key) {
                let start = range.number("start").unwrap_or(0);
                let end = range.number("end").unwrap_or(0).saturating_sub(overshoot);
                let end = match end {
                    _ if end == start => String::new(),
                    FIELD_NUMBER_MAX.. if overshoot == 1 => " to max".to_owned(),
                    _ => format!(" to {end}"),
                };
                self.line(&format!("{keyword} {start}{end}{};", bracketed(&range.options())));
            }
        }
        for name in node.list("reserved_name").iter().filter_map(Value::as_str) {
            self.line(&format!("reserved {};", quote(name.as_bytes())));
        }
    }

    fn enumeration(&mut self, node: Node<'_>) {
        self.block(&format!("enum {}", node.text("name")), |printer| {
            printer.options(node);
            printer.ranges(node, 0);
            for value in node.children("value") {
                let number = value.number("number").unwrap_or(0);
                printer.line(&format!("{} = {number}{};", value.text("name"), bracketed(&value.options())));
            }
        });
    }

    fn service(&mut self, service: Node<'_>) {
        self.block(&format!("service {}", service.text("name")), |printer| {
            printer.options(service);
            for method in service.children("method") {
                let [input, output] =
                    [("client_streaming", "input_type"), ("server_streaming", "output_type")].map(|(stream, kind)| {
                        format!("{}{}", if method.is(stream) { "stream " } else { "" }, method.text(kind))
                    });
                let head = format!("rpc {}({input}) returns ({output})", method.text("name"));
                printer.block(&head, |printer| printer.options(method));
            }
        });
    }
}

fn type_name(field: Node<'_>) -> &str {
    match field.text("type_name") {
        "" => TYPES.get(field.number("type").unwrap_or(0) as usize).copied().unwrap_or_default(),
        name => name,
    }
}

pub(super) fn default_json_name(name: &str) -> String {
    let mut json_name = String::new();
    for (index, word) in name.split('_').enumerate() {
        let mut letters = word.chars();
        json_name.extend(letters.next().map(|first| if index > 0 { first.to_ascii_uppercase() } else { first }));
        json_name.extend(letters);
    }
    json_name
}

fn bracketed(options: &[String]) -> String {
    if options.is_empty() { String::new() } else { format!(" [{}]", options.join(", ")) }
}

fn quote(bytes: &[u8]) -> String {
    let escaped = bytes.iter().map(|byte| match byte {
        b' '..=b'~' if !matches!(byte, b'"' | b'\\') => char::from(*byte).to_string(),
        _ => format!("\\{byte:03o}"),
    });
    format!("\"{}\"", escaped.collect::<String>())
}

/// Returns the values of an option's field. A number that a proto2 enum lacks is an unknown field, and has no text form.
///
/// Such numbers come from a client whose `descriptor.proto` is newer than the built-in one.
fn known_values<'a>(kind: &'a Kind, value: &'a Value) -> impl Iterator<Item = &'a Value> {
    let values = value.as_list().unwrap_or(std::slice::from_ref(value));
    values.iter().filter(move |value| match (kind, value) {
        (Kind::Enum(enumeration), Value::EnumNumber(number)) => {
            enumeration.parent_file().syntax() == Syntax::Proto3 || enumeration.get_value(*number).is_some()
        }
        _ => true,
    })
}

fn literal(kind: &Kind, value: &Value) -> String {
    match value {
        Value::String(text) => quote(text.as_bytes()),
        Value::Bytes(bytes) => quote(bytes),
        Value::EnumNumber(number) => {
            let value = kind.as_enum().and_then(|it| it.get_value(*number));
            value.map_or_else(|| number.to_string(), |it| it.name().to_owned())
        }
        Value::Message(message) => aggregate(message),
        Value::F32(number) => format!("{number:?}").to_lowercase(),
        Value::F64(number) => format!("{number:?}").to_lowercase(),
        other => other.to_string(),
    }
}

/// Prints a message in the text format. The library would print maps in a random order.
fn aggregate(message: &DynamicMessage) -> String {
    let mut parts = Vec::new();
    for (field, value) in message.fields() {
        let name = field.name();
        match (value, field.kind()) {
            (Value::Map(map), Kind::Message(entry)) => {
                let kind = entry.map_entry_value_field().kind();
                let entries = map.iter().map(|(key, value)| {
                    format!(
                        "{name}: {{ key: {} value: {} }}",
                        literal(&kind, &key.clone().into()),
                        literal(&kind, value)
                    )
                });
                parts.extend(entries.collect::<std::collections::BTreeSet<_>>());
            }
            (_, _) if field.is_group() => {
                let mut group = DynamicMessage::new(message.descriptor());
                group.set_field(&field, value.clone());
                parts.push(group.to_text_format_with_options(&FormatOptions::new().expand_any(false)));
            }
            (_, kind) => {
                parts.extend(known_values(&kind, value).map(|value| format!("{name}: {}", literal(&kind, value))));
            }
        }
    }
    format!("{{ {} }}", parts.join(" "))
}
