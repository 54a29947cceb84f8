//! Skipping of module data, which this server cannot decode.
//!
//! Finds the end of a module value, so that a check can continue after it.
//!
//! Counterpart in C Redis: `rdbLoadCheckModuleValue`.
//!
//! ```text
//! 7 module            id (opcode, data)... 0       opcodes: 1 and 2 integer, 3 f32, 4 f64, 5 string
//! ```

use std::io::Read;

use super::RdbErrorKind as Kind;
use super::format::{kind, module};
use super::source::{Result, Source};

const F64_BYTES: u64 = 8;
const F32_BYTES: u64 = 4;

/// Skips a value of type `code`. Returns false if values of that type cannot be skipped.
pub(super) fn skip_value<R: Read>(source: &mut Source<R>, code: u8) -> Result<bool> {
    if code != kind::MODULE_2 {
        return Ok(false);
    }
    source.length()?;
    skip_module_data(source)?;
    Ok(true)
}

/// Skips items up to and including the end marker. Returns true if they held nothing but integers that are zero.
pub(super) fn skip_module_data<R: Read>(source: &mut Source<R>) -> Result<bool> {
    let mut is_empty = true;
    loop {
        match source.length()? {
            module::EOF => return Ok(is_empty),
            module::SINT | module::UINT => {
                is_empty &= source.length()? == 0;
                continue;
            }
            module::FLOAT => source.skip(F32_BYTES)?,
            module::DOUBLE => source.skip(F64_BYTES)?,
            module::STRING => source.skip_string()?,
            _ => return source.fail(Kind::BadModuleData("unknown opcode")),
        }
        is_empty = false;
    }
}

/// Decodes the type name from a module type id, which holds nine 6-bit characters followed by a 10-bit version.
pub(super) fn module_name(id: u64) -> [u8; 9] {
    const CHARACTERS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
    std::array::from_fn(|i| CHARACTERS[(id >> (10 + 6 * (8 - i)) & 63) as usize])
}
