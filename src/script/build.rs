//! Compiles Lua 5.1 together with `include/redstart_lua.h`, and links it.
//!
//! mlua could compile Lua too, but only `.cargo/config.toml` could add a header to that build. `cargo install --git`
//! ignores that file, and Cargo would not notice a change to the header.

#![allow(unsafe_code)]

use std::env;

/// The path is relative to this crate, because `CFLAGS` is split at spaces. With debug information, the compiler would
/// keep a frame pointer, which makes the interpreter up to a sixth slower.
const FLAGS: &str = "-Iinclude -DLUA_USER_H=<redstart_lua.h> -fomit-frame-pointer";

fn main() {
    println!("cargo::rerun-if-changed=include");
    println!("cargo::rerun-if-env-changed=CC");
    println!("cargo::rerun-if-env-changed=CFLAGS");
    let flags = format!("{} {FLAGS}", env::var("CFLAGS").unwrap_or_default());
    // SAFETY: this process has no other thread. `lua_src` takes compiler flags only from the environment.
    unsafe { env::set_var("CFLAGS", flags) };
    let mut build = lua_src::Build::new();
    // A development build optimises Lua, like the other dependencies.
    if env::var("OPT_LEVEL").is_ok_and(|level| level == "0") {
        build.opt_level("1");
    }
    let artifacts = build.build(lua_src::Lua51);
    println!("cargo::rustc-link-search=native={}", artifacts.lib_dir().display());
    // mlua follows this crate on the linker's command line, and GNU ld does not return to an archive.
    println!("cargo::rustc-link-lib=static:+whole-archive={}", artifacts.libs()[0]);
}
