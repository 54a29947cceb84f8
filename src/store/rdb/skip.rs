//! Skipping of the data of modules that are not built in.
//!
//! Finds the end of a module value, so that a check can continue after it.
//!
//! Counterpart in C Redis: `rdbLoadCheckModuleValue`.

use std::io::Read;

use super::RdbErrorKind as Kind;
use super::format::module;
use super::source::{Result, Source};

const F64_BYTES: u64 = 8;
const F32_BYTES: u64 = 4;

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

/// Skips the module metadata of a key: a count, and for each class of metadata a four-byte id and module data.
pub(super) fn skip_key_metadata<R: Read>(source: &mut Source<R>) -> Result<()> {
    for _ in 0..source.count()? {
        source.array::<4>()?;
        skip_module_data(source)?;
    }
    Ok(())
}
