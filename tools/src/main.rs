//! The `corelog` binary. Its code is in the library, which Cargo can compile while it still generates the code of the
//! dependencies.

use std::process::ExitCode;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    corelog::main()
}
