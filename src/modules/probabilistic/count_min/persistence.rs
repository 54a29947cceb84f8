//! Saves and loads a Count-min sketch.
//!
//! Counterpart in C Redis: `CMSRdbLoad` and `CMSRdbSave` in RedisBloom.

use redstart_store::value::module::{ItemReader, ItemWriter, LoadError, ModuleValue};

use super::sketch::{COUNTER_LEN, CountMinSketch};
use crate::probabilistic::{MAX_DEPTH, require, require_known_version};

impl ModuleValue for CountMinSketch {
    const NAME: &'static str = "CMSk-TYPE";
    const VERSION: u16 = 0;
    type Ref<'a> = &'a CountMinSketch;

    fn load(input: &mut dyn ItemReader, version: u16) -> Result<CountMinSketch, LoadError> {
        require_known_version::<Self>(version)?;
        let (width, depth, total, counters) =
            (input.unsigned()?, input.unsigned()?, input.unsigned()?, input.string()?);
        require(width > 0 && (1..=MAX_DEPTH).contains(&depth), "the width or the depth is out of range")?;
        let len = width.checked_mul(depth * COUNTER_LEN as u64);
        require(len == Some(counters.len() as u64), "the counters do not match the width and the depth")?;
        Ok(CountMinSketch { width, depth: depth as u32, total, counters })
    }

    fn save(&self, out: &mut dyn ItemWriter) {
        out.unsigned(self.width);
        out.unsigned(self.depth.into());
        out.unsigned(self.total);
        out.string(&self.counters);
    }

    fn memory(&self) -> usize {
        self.counters.capacity()
    }
}
