//! Visits the parts of a FileDescriptorProto.

use prost_reflect::prost_types::{
    DescriptorProto, EnumDescriptorProto, FieldDescriptorProto, FileDescriptorProto, UninterpretedOption,
};

/// Calls `visit` with each message, before those that are nested in it.
pub(super) fn for_each_message(messages: &mut [DescriptorProto], visit: &mut impl FnMut(&mut DescriptorProto)) {
    for message in messages {
        visit(message);
        for_each_message(&mut message.nested_type, visit);
    }
}

/// Calls `visit` with each field and extension.
pub(super) fn for_each_field(file: &mut FileDescriptorProto, mut visit: impl FnMut(&mut FieldDescriptorProto)) {
    file.extension.iter_mut().for_each(&mut visit);
    for_each_message(&mut file.message_type, &mut |message| {
        message.field.iter_mut().chain(&mut message.extension).for_each(&mut visit);
    });
}

/// Calls `visit` with each name that refers to a type.
pub(super) fn for_each_type_name(file: &mut FileDescriptorProto, mut visit: impl FnMut(&mut String)) {
    for_each_field(file, |field| field.type_name.iter_mut().chain(&mut field.extendee).for_each(&mut visit));
    for method in file.service.iter_mut().flat_map(|service| &mut service.method) {
        method.input_type.iter_mut().chain(&mut method.output_type).for_each(&mut visit);
    }
}

/// Calls `visit` with the options of each declaration, as the parser has left them.
pub(super) fn for_each_options(file: &mut FileDescriptorProto, mut visit: impl FnMut(&mut Vec<UninterpretedOption>)) {
    // Each kind of declaration has its own type of options.
    macro_rules! visit_all {
        ($declarations:expr) => {
            for options in $declarations.into_iter().filter_map(|it| it.options.as_mut()) {
                visit(&mut options.uninterpreted_option);
            }
        };
    }
    macro_rules! visit_enums {
        ($enums:expr) => {
            visit_all!($enums.iter_mut());
            visit_all!($enums.iter_mut().flat_map(|it: &mut EnumDescriptorProto| &mut it.value));
        };
    }

    visit_all!([&mut *file]);
    visit_all!(file.service.iter_mut());
    visit_all!(file.service.iter_mut().flat_map(|service| &mut service.method));
    visit_enums!(file.enum_type);
    for_each_field(file, |field| visit_all!([field]));
    for_each_message(&mut file.message_type, &mut |message| {
        visit_all!([&mut *message]);
        visit_all!(message.oneof_decl.iter_mut());
        visit_all!(message.extension_range.iter_mut());
        visit_enums!(message.enum_type);
    });
}
