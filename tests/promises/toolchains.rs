//! Programs built by stock toolchains behave as under stock wasmtime.
