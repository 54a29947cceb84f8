//! Resolves addresses to function names through the ELF symbol table of the running executable.
//!
//! This allocates, so it must not be used in a signal handler.
//!
//! Invariants: only the required parts of the file are read. A malformed file yields an error or no name, whatever it
//! contains.
//!
//! Counterpart in C Redis: `backtrace_symbols_fd` of the C library.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

const SECTION_BYTES: usize = 64;
const SYMBOL_BYTES: usize = 24;
const SYMBOL_TABLE: u64 = 2;
const FUNCTION: u8 = 2;
/// A longer symbol is truncated, and then stays mangled. Symbols in the v0 format include their generic arguments.
const NAME_MAX: usize = 4096;

/// A function symbol: its address range and the offset of its name in the string table.
struct Function {
    begin: u64,
    end: u64,
    name: u64,
}

pub(super) struct SymbolTable {
    file: File,
    functions: Vec<Function>,
    /// File offset of the string table.
    strings: u64,
}

/// Reads a little-endian integer of `size` bytes at offset `at`.
fn number(bytes: &[u8], at: usize, size: usize) -> u64 {
    let digits = bytes.get(at..at + size).unwrap_or_default();
    digits.iter().rev().fold(0, |sum, &byte| sum << 8 | u64::from(byte))
}

fn unexpected() -> io::Error {
    io::Error::other("the executable has no usable symbol table")
}

impl SymbolTable {
    pub fn load() -> io::Result<SymbolTable> {
        let file = File::open("/proc/self/exe")?;
        let mut header = [0; 64];
        file.read_exact_at(&mut header, 0)?;
        // Only 64-bit little-endian ELF files are supported.
        if header[..6] != *b"\x7fELF\x02\x01" {
            return Err(unexpected());
        }
        let (offset, count) = (number(&header, 0x28, 8), number(&header, 0x3c, 2) as usize);
        let sections = read(&file, offset, count * SECTION_BYTES)?;
        let section = |index: usize| sections.get(index * SECTION_BYTES..(index + 1) * SECTION_BYTES);
        let table = (0..count).filter_map(section).find(|s| number(s, 4, 4) == SYMBOL_TABLE).ok_or_else(unexpected)?;
        let strings = section(number(table, 0x28, 4) as usize).ok_or_else(unexpected)?;
        let size = usize::try_from(number(table, 0x20, 8)).map_err(|_| unexpected())?;
        let symbols = read(&file, number(table, 0x18, 8), size)?;
        let functions = symbols.as_chunks::<SYMBOL_BYTES>().0.iter().filter(|s| s[4] & 0xf == FUNCTION).map(|s| {
            let begin = number(s, 8, 8);
            Function { begin, end: begin.saturating_add(number(s, 16, 8)), name: number(s, 0, 4) }
        });
        Ok(SymbolTable { functions: functions.collect(), strings: number(strings, 0x18, 8), file })
    }

    /// Returns the name of the function that contains `offset`, which is relative to the start of the executable.
    pub fn at(&self, offset: u64) -> Option<String> {
        let function = self.functions.iter().find(|f| f.begin <= offset && offset < f.end)?;
        let mut bytes = [0; NAME_MAX];
        let read = self.file.read_at(&mut bytes, self.strings + function.name).ok()?;
        let name = bytes[..read].split(|&byte| byte == 0).next()?;
        Some(demangle(&String::from_utf8_lossy(name)))
    }
}

fn read(file: &File, offset: u64, size: usize) -> io::Result<Vec<u8>> {
    // Reject a size that exceeds the file before allocating for it.
    if size as u64 > file.metadata()?.len() {
        return Err(unexpected());
    }
    let mut bytes = vec![0; size];
    file.read_exact_at(&mut bytes, offset)?;
    Ok(bytes)
}

/// Demangles a Rust symbol and omits its hash. Returns other names unchanged.
fn demangle(name: &str) -> String {
    format!("{:#}", rustc_demangle::demangle(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    unsafe extern "C" {
        static __executable_start: u8;
    }

    #[test]
    fn symbol_table_resolves_function_address() {
        let names = SymbolTable::load().unwrap();
        let begin = &raw const __executable_start as u64;
        let here = demangle as fn(&str) -> String as usize as u64 - begin;
        let name = names.at(here + 1).unwrap();
        assert!(name.contains("demangle"), "{name}");
        assert_eq!(names.at(u64::MAX), None);
    }

    #[test]
    fn legacy_and_v0_symbols_are_demangled() {
        let name = "_ZN8redstart6server12debugCommand17h0123456789abcdefE";
        assert_eq!(demangle(name), "redstart::server::debugCommand");
        assert_eq!(demangle("_RINvNtCs1234_8redstart4base5parsemE"), "redstart::base::parse::<u32>");
        for strange in ["main", "_ZN", "_ZN9shortE", "_ZNxE", "_RNvC8redst"] {
            assert_eq!(demangle(strange), strange);
        }
    }
}
