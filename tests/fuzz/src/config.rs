//! Fuzz target for configuration files.

use corelog_engine::config::{LoadError, PropertyError, load};

/// Loads the input as a `server.properties`. An error must have a message and refer to an existing line.
pub fn server_properties(input: &[u8]) {
    let file = tempfile::NamedTempFile::new().expect("create a temporary file");
    std::fs::write(&file, input).expect("write the input");
    if let Err(error) = load(Some(file.path()), &[], &[]) {
        assert!(!error.to_string().is_empty());
        if let LoadError::Line(_, line, _) | LoadError::Syntax(_, PropertyError { line, .. }) = error {
            let lines = input.split(|byte| matches!(byte, b'\n' | b'\r')).count();
            assert!((1..=lines).contains(&line), "line {line} does not exist");
        }
    }
}
