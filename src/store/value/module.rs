//! The extension point for value types that Redis provides through modules, such as JSON and Bloom filters.
//!
//! A type implements [`ModuleValue`] and is registered in `src/modules/lib.rs`. The rest of the server handles every
//! such type in the same way, through [`ModuleBox`] and [`ModuleRef`]. See docs/internals/modules.md.
//!
//! Invariants: the first byte of an inline value is the `INLINE_TAG` of a registered type.
//!
//! Counterpart in C Redis: `RedisModuleTypeMethods`, `moduleValue`.

mod items;

use std::any::Any;
use std::borrow::Cow;
use std::fmt::Debug;
use std::sync::OnceLock;

pub use items::{Item, ItemBuffer, ItemReader, ItemWriter, LoadError};

use super::{Typed, Value, ValueRef};
use crate::ds::arena::DefragContext;

/// The number of bytes that count as one `free` call in the default [`ModuleValue::free_effort`].
const BYTES_PER_FREE: usize = 4096;

/// A value type that is saved as RDB type 7.
pub trait ModuleValue: Clone + Debug + Send + 'static {
    /// The nine-character name that TYPE reports and that identifies the type in RDB files.
    const NAME: &'static str;
    /// The encoding version that `save` normally writes, at most 1023.
    const VERSION: u16;
    /// The first byte of every inline value of this type, or `None` if the type has no inline encoding. No two types
    /// may use the same tag.
    const INLINE_TAG: Option<u8> = None;

    /// What `Keyspace::read_typed` returns. This is `&'a Self` for a type without an inline encoding.
    type Ref<'a>: Copy + From<&'a Self>;

    /// Reads a value that was saved with the encoding `version`. The input is untrusted: validate everything that the
    /// commands rely on, and never reserve memory based only on a number in the input.
    fn load(input: &mut dyn ItemReader, version: u16) -> Result<Self, LoadError>;

    /// Describes a defect of the input that `load` has repaired. The server logs it with the key when it loads a file.
    fn load_warning(&self) -> Option<&'static str> {
        None
    }

    /// Returns the encoding version that `save` writes for this value.
    fn version(&self) -> u16 {
        Self::VERSION
    }

    /// Writes the value in the encoding that `version` returns.
    fn save(&self, out: &mut dyn ItemWriter);

    /// Returns the heap bytes that the value owns, excluding `size_of::<Self>()`. Deleting a large value calls this on
    /// the main thread, so it must be much cheaper than freeing the value.
    fn memory(&self) -> usize;

    /// Returns the approximate number of `free` calls needed to drop the value, which decides whether the background
    /// thread frees it. The default suits a value that consists of a few buffers.
    fn free_effort(&self) -> usize {
        1 + self.memory() / BYTES_PER_FREE
    }

    /// Writes the items that DEBUG DIGEST hashes. They must be the same on a master and its replicas, and before and
    /// after the value is saved and loaded.
    fn digest(&self, out: &mut dyn ItemWriter) {
        self.save(out);
    }

    /// Writes the commands that create the value under `key`, for an AOF rewrite without an RDB preamble.
    fn rewrite(&self, _key: &[u8], out: &mut dyn CommandWriter) {
        out.restore();
    }

    /// Returns the bytes that the value has allocated but does not use, and that `compact` can release. They do not
    /// count as used memory. Called twice per write, so it must take constant time.
    fn spare_bytes(&self) -> usize {
        0
    }

    /// Runs one short defragmentation step if the spare bytes exceed `percent` of the used bytes. Returns true if it
    /// did some work, in which case it is called again. Called only while `spare_bytes` is not zero.
    fn compact(&mut self, _percent: usize, _moves: &mut DefragContext) -> bool {
        false
    }

    /// Returns true if the value belongs in an index that the stream of key changes maintains. Loading or restoring
    /// such a value enables the stream.
    fn is_indexed(&self) -> bool {
        false
    }

    /// Returns the keys that the value refers to by name. RENAME updates the links that both sides have.
    fn linked_keys(&self) -> Vec<&[u8]> {
        Vec::new()
    }

    /// Changes the links to the key `old` into links to `new`, or removes them if `new` is `None`.
    fn relink(&mut self, _old: &[u8], _new: Option<&[u8]>) {}

    /// Returns the value as one byte string that begins with `INLINE_TAG`, if it is currently encoded that way. The
    /// keyspace stores a short string inside the key's entry and drops the value.
    fn as_inline(&self) -> Option<&[u8]> {
        None
    }

    /// Like `as_inline`, but may copy a value of a few kilobytes. The keyspace can store these bytes compressed.
    fn to_inline(&self) -> Option<Cow<'_, [u8]>> {
        self.as_inline().map(Cow::Borrowed)
    }

    /// Creates a value from bytes that `as_inline` returned, including the tag.
    fn from_inline(_bytes: Vec<u8>) -> Self {
        unreachable!("a type with an INLINE_TAG implements from_inline")
    }

    /// Creates a view of bytes that `as_inline` returned, including the tag.
    fn view_inline(_bytes: &[u8]) -> Self::Ref<'_> {
        unreachable!("a type with an INLINE_TAG implements view_inline")
    }

    /// Returns the buffer that `from_inline` received, so that the next write can reuse it.
    fn into_buffer(self) -> Vec<u8> {
        Vec::new()
    }
}

/// Receives the commands that recreate one value. The implementation keeps the first I/O error for its caller.
pub trait CommandWriter {
    /// Writes one command, given as its name and its arguments.
    fn command(&mut self, args: &[&[u8]]);
    /// Writes a RESTORE command with the value's DUMP payload.
    fn restore(&mut self);
}

#[derive(Clone, Copy, Default)]
struct Registered {
    types: &'static [&'static [ModuleType]],
    aux_types: &'static [AuxType],
}

static REGISTERED: OnceLock<Registered> = OnceLock::new();

/// Sets the known value types and kinds of records. Only the first call has an effect.
pub fn register(types: &'static [&'static [ModuleType]], aux_types: &'static [AuxType]) {
    REGISTERED.get_or_init(|| Registered { types, aux_types });
}

fn registered() -> Registered {
    REGISTERED.get().copied().unwrap_or_default()
}

/// The functions that create a value of one type, for callers that know only the type's name or inline tag.
#[derive(Clone, Copy, Debug)]
pub struct ModuleType {
    pub name: &'static str,
    pub(crate) inline_tag: Option<u8>,
    pub(crate) load: fn(&mut dyn ItemReader, u16) -> Result<ModuleBox, LoadError>,
    from_inline: fn(Vec<u8>) -> ModuleBox,
}

impl ModuleType {
    pub const fn of<T: ModuleValue>() -> ModuleType {
        assert!(T::NAME.len() == 9 && T::VERSION < 1024, "a type id has nine characters and a 10-bit version");
        ModuleType {
            name: T::NAME,
            inline_tag: T::INLINE_TAG,
            load: |input, version| T::load(input, version).map(ModuleBox::new),
            from_inline: |bytes| ModuleBox::new(T::from_inline(bytes)),
        }
    }

    /// Iterates over the registered types.
    pub fn all() -> impl Iterator<Item = &'static ModuleType> {
        registered().types.iter().copied().flatten()
    }

    /// Returns the registered type with this name.
    pub(crate) fn find(name: &[u8]) -> Option<&'static ModuleType> {
        ModuleType::all().find(|known| known.name.as_bytes() == name)
    }

    fn of_inline(bytes: &[u8]) -> &'static ModuleType {
        let found = ModuleType::all().find(|known| known.inline_tag == Some(bytes[0]));
        found.expect("an inline value begins with the tag of a registered type")
    }
}

/// Where in an RDB file a module's record is, with the number that the file has for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AuxPosition {
    BeforeKeys = 1,
    AfterKeys = 2,
}

/// The contents of a module's record that belongs to no key. Only the module knows the actual type.
pub type AuxRecord = Box<dyn Any + Send>;

/// A kind of record in RDB files that belongs to no key.
#[derive(Clone, Copy, Debug)]
pub struct AuxType {
    pub name: &'static str,
    /// Returns true if a record of this encoding version is skipped instead of being passed to `load`.
    pub skips_version: fn(u16) -> bool,
    /// Reads a record of the given encoding version, under the same rules as [`ModuleValue::load`].
    pub load: fn(&mut dyn ItemReader, u16, AuxPosition) -> Result<AuxRecord, LoadError>,
    /// Returns true if `load` has left search indexes out of the record.
    pub has_skipped_indexes: fn(&AuxRecord) -> bool,
    /// Returns the names of the things in a loaded record, such as search indexes.
    pub names: fn(&AuxRecord) -> Vec<&[u8]>,
    /// Returns the commands with which a client creates the thing of this name, on a server that may have keys.
    pub commands: fn(&AuxRecord, &[u8]) -> Commands,
}

/// A list of commands, each as its name and arguments.
pub type Commands = Vec<Vec<Vec<u8>>>;

impl AuxType {
    /// Returns the registered kind of record with this name.
    pub fn find(name: &[u8]) -> Option<&'static AuxType> {
        registered().aux_types.iter().find(|known| known.name.as_bytes() == name)
    }
}

/// The object-safe part of [`ModuleValue`], whose methods are documented there.
pub trait DynValue: Any + Debug + Send {
    fn name(&self) -> &'static str;
    fn load_warning(&self) -> Option<&'static str>;
    fn version(&self) -> u16;
    fn save(&self, out: &mut dyn ItemWriter);
    /// Returns the heap usage including the box.
    fn memory(&self) -> usize;
    fn free_effort(&self) -> usize;
    fn digest(&self, out: &mut dyn ItemWriter);
    fn rewrite(&self, key: &[u8], out: &mut dyn CommandWriter);
    fn spare_bytes(&self) -> usize;
    fn compact(&mut self, percent: usize, moves: &mut DefragContext) -> bool;
    fn is_indexed(&self) -> bool;
    fn linked_keys(&self) -> Vec<&[u8]>;
    fn relink(&mut self, old: &[u8], new: Option<&[u8]>);
    fn as_inline(&self) -> Option<&[u8]>;
    fn to_inline(&self) -> Option<Cow<'_, [u8]>>;
    fn into_buffer(self: Box<Self>) -> Vec<u8>;
    fn duplicate(&self) -> ModuleBox;
}

/// Implements `DynValue` for a `ModuleValue`. A wrapper keeps the equally named methods of the two traits apart.
#[derive(Debug)]
struct Erased<T>(T);

impl<T: ModuleValue> DynValue for Erased<T> {
    fn name(&self) -> &'static str {
        T::NAME
    }

    fn load_warning(&self) -> Option<&'static str> {
        self.0.load_warning()
    }

    fn version(&self) -> u16 {
        self.0.version()
    }

    fn save(&self, out: &mut dyn ItemWriter) {
        self.0.save(out);
    }

    fn memory(&self) -> usize {
        size_of::<T>() + self.0.memory()
    }

    fn free_effort(&self) -> usize {
        self.0.free_effort()
    }

    fn digest(&self, out: &mut dyn ItemWriter) {
        self.0.digest(out);
    }

    fn rewrite(&self, key: &[u8], out: &mut dyn CommandWriter) {
        self.0.rewrite(key, out);
    }

    fn spare_bytes(&self) -> usize {
        self.0.spare_bytes()
    }

    fn compact(&mut self, percent: usize, moves: &mut DefragContext) -> bool {
        self.0.compact(percent, moves)
    }

    fn is_indexed(&self) -> bool {
        self.0.is_indexed()
    }

    fn linked_keys(&self) -> Vec<&[u8]> {
        self.0.linked_keys()
    }

    fn relink(&mut self, old: &[u8], new: Option<&[u8]>) {
        self.0.relink(old, new);
    }

    fn as_inline(&self) -> Option<&[u8]> {
        let bytes = self.0.as_inline()?;
        debug_assert!(T::INLINE_TAG.is_some() && bytes.first() == T::INLINE_TAG.as_ref());
        Some(bytes)
    }

    fn to_inline(&self) -> Option<Cow<'_, [u8]>> {
        self.0.to_inline()
    }

    fn into_buffer(self: Box<Self>) -> Vec<u8> {
        self.0.into_buffer()
    }

    fn duplicate(&self) -> ModuleBox {
        ModuleBox::new(self.0.clone())
    }
}

/// An owned value of any module type.
#[derive(Debug)]
pub struct ModuleBox(pub(crate) Box<dyn DynValue>);

impl ModuleBox {
    fn new<T: ModuleValue>(value: T) -> ModuleBox {
        ModuleBox(Box::new(Erased(value)))
    }

    /// See [`ModuleValue::load_warning`].
    pub fn load_warning(&self) -> Option<&'static str> {
        self.0.load_warning()
    }

    pub(super) fn from_inline(bytes: Vec<u8>) -> ModuleBox {
        (ModuleType::of_inline(&bytes).from_inline)(bytes)
    }

    #[inline]
    fn downcast<T: ModuleValue>(&self) -> Option<&T> {
        (&*self.0 as &dyn Any).downcast_ref().map(|Erased(value)| value)
    }

    #[inline]
    fn downcast_mut<T: ModuleValue>(&mut self) -> Option<&mut T> {
        (&mut *self.0 as &mut dyn Any).downcast_mut().map(|Erased(value)| value)
    }
}

impl Clone for ModuleBox {
    fn clone(&self) -> ModuleBox {
        self.0.duplicate()
    }
}

/// A borrowed value of any module type.
#[derive(Clone, Copy, Debug)]
pub enum ModuleRef<'a> {
    /// The bytes of a value that is stored inside its entry, including the tag.
    Inline(&'a [u8]),
    Heap(&'a ModuleBox),
}

impl ModuleRef<'_> {
    pub fn type_name(self) -> &'static str {
        match self {
            ModuleRef::Inline(bytes) => ModuleType::of_inline(bytes).name,
            ModuleRef::Heap(value) => value.0.name(),
        }
    }

    pub(super) fn memory(self) -> usize {
        match self {
            ModuleRef::Inline(bytes) => bytes.len(),
            ModuleRef::Heap(value) => value.0.memory(),
        }
    }

    pub(super) fn free_effort(self) -> usize {
        match self {
            ModuleRef::Inline(_) => 1,
            ModuleRef::Heap(value) => value.0.free_effort(),
        }
    }

    /// Calls `visit` with the value, which is a temporary copy if the value is stored inline.
    pub fn with<R>(self, visit: impl FnOnce(&dyn DynValue) -> R) -> R {
        match self {
            ModuleRef::Inline(bytes) => visit(&*ModuleBox::from_inline(bytes.to_vec()).0),
            ModuleRef::Heap(value) => visit(&*value.0),
        }
    }
}

impl<T: ModuleValue> Typed for T {
    type Ref<'a> = <T as ModuleValue>::Ref<'a>;

    #[inline]
    fn of(value: ValueRef<'_>) -> Option<<T as ModuleValue>::Ref<'_>> {
        match value {
            ValueRef::Module(ModuleRef::Inline(bytes)) if T::INLINE_TAG == Some(bytes[0]) => {
                Some(T::view_inline(bytes))
            }
            ValueRef::Module(ModuleRef::Heap(value)) => value.downcast::<T>().map(Into::into),
            _ => None,
        }
    }

    #[inline]
    fn of_owned(value: &Value) -> Option<&T> {
        if let Value::Module(value) = value { value.downcast() } else { None }
    }

    #[inline]
    fn of_mut(value: &mut Value) -> Option<&mut T> {
        if let Value::Module(value) = value { value.downcast_mut() } else { None }
    }

    fn into_value(self) -> Value {
        Value::Module(ModuleBox::new(self))
    }
}
