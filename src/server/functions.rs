//! [`Functions`]: the libraries of functions, and the engine that runs them.
//!
//! *Duty:* load, replace, delete and restore libraries; call a function for its caller; say what a call of FCALL is to
//! the gates. *Does not know:* Lua. *Invariants:* a library is there with all its functions or not at all; what could
//! not be loaded leaves those that were there as they are. The engine is away exactly while it runs a function.
//! *Counterpart in C Redis:* `functions.c`.

use super::Server;
use super::script_host::ScriptKind;
use super::version::{REDIS_VERSION, version_number};
use crate::base::glob::{self, Case};
use crate::call::{Args, Call, CmdError, CmdResult};
use crate::resp::ReplyBuf;
use crate::script::functions::FunctionEngine;
use crate::script::library::{Header, Libraries, Library, Policy};
use crate::script::{Host, KeysAndArgs, ScriptEngine, Verdict};
use crate::server::scripting::ScriptMode;
use crate::sys::clock::{ns_since, ticks};

/// How long the code of a library may run when a client brings it.
const LOAD_TIMEOUT_MS: u64 = 500;
/// The same limit for a file checker. It is longer so that a busy machine does not fail a valid file.
const CHECK_TIMEOUT_MS: u64 = 10_000;

/// Whose library it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source {
    Client,
    /// Somebody has taken it in before: it comes in, however long that takes here.
    Trusted,
    /// A file checker, which must finish even if the library's code does not.
    Checker,
}

#[derive(Default)]
pub struct Functions {
    engine: Option<Box<FunctionEngine>>,
    libraries: Libraries,
}

impl Functions {
    pub fn libraries(&self) -> &Libraries {
        &self.libraries
    }

    /// Bytes of the Lua state; what is known of it while it runs: nothing.
    pub fn vm_memory(&self) -> usize {
        self.engine.as_ref().map_or(0, |engine| engine.memory())
    }

    /// Libraries whose name fits the pattern.
    pub fn matching<'a>(&'a self, pattern: Option<&'a [u8]>) -> impl Iterator<Item = &'a Library> {
        let fits = move |library: &&Library| {
            pattern.is_none_or(|p| glob::matches(p, library.name.as_bytes(), Case::Insensitive))
        };
        self.libraries.iter().filter(fits)
    }

    /// Compiles a library and takes it in; its name. `replace`: in the place of one of the same name.
    fn load(&mut self, code: &[u8], replace: bool, from: Source) -> Result<String, Vec<u8>> {
        let library = self.prepare(code, from, |libraries, name| replace || !libraries.contains(name))?;
        if let Some(function) = self.libraries.conflicting_function(&library) {
            let text = format!("Function {function} already exists");
            self.unregister(&library);
            return Err(text.into_bytes());
        }
        if let Some(old) = self.libraries.remove(&library.name) {
            self.unregister(&old);
        }
        let name = library.name.clone();
        self.libraries.insert(library);
        Ok(name)
    }

    /// Compiles a library and lets it register its functions.
    fn prepare(
        &mut self,
        code: &[u8],
        from: Source,
        name_allowed: impl FnOnce(&Libraries, &str) -> bool,
    ) -> Result<Library, Vec<u8>> {
        let Header { name, body } = Header::parse(code).map_err(String::into_bytes)?;
        if !name_allowed(&self.libraries, &name) {
            return Err(format!("Library '{name}' already exists").into_bytes());
        }
        let Some(engine) = &mut self.engine else { return Err(b"A function runs already".to_vec()) };
        let functions = engine.load(body, &mut LoadHost { began: ticks(), from })?;
        if functions.is_empty() {
            return Err(b"No functions registered".to_vec());
        }
        Ok(Library { name, code: code.to_vec(), functions })
    }

    /// Compiles all these libraries, or none.
    fn prepare_all(&mut self, sources: &[Vec<u8>], from: Source) -> Result<Vec<Library>, Vec<u8>> {
        let mut new = Libraries::default();
        for code in sources {
            let library = self.prepare(code, from, |_, name| !new.contains(name)).and_then(|library| {
                match new.conflicting_function(&library).map(|function| format!("Function {function} already exists")) {
                    Some(text) => {
                        self.unregister(&library);
                        Err(text.into_bytes())
                    }
                    None => Ok(library),
                }
            });
            match library {
                Ok(library) => new.insert(library),
                Err(text) => {
                    new.iter().for_each(|library| self.unregister(library));
                    return Err(text);
                }
            }
        }
        Ok(new.into_list())
    }

    fn restore(&mut self, sources: &[Vec<u8>], policy: Policy, from: Source) -> Result<(), Vec<u8>> {
        let new = self.prepare_all(sources, from)?;
        match self.libraries.join(new, policy) {
            Ok(gone) => {
                gone.iter().for_each(|library| self.unregister(library));
                Ok(())
            }
            Err((text, refused)) => {
                refused.iter().for_each(|library| self.unregister(library));
                Err(text.into_bytes())
            }
        }
    }

    fn unregister(&mut self, library: &Library) {
        if let Some(engine) = &mut self.engine {
            engine.unregister(&library.functions);
        }
    }
}

/// Loads the libraries of a snapshot into a temporary engine. Returns the error with which a server would refuse them.
pub fn check_libraries(sources: &[Vec<u8>]) -> Result<(), Vec<u8>> {
    let engine = ScriptEngine::new((REDIS_VERSION, version_number()), 0, false).and_then(FunctionEngine::new);
    let engine = engine.map_err(|error| format!("The Lua interpreter does not start: {error}").into_bytes())?;
    let mut functions = Functions { engine: Some(Box::new(engine)), ..Functions::default() };
    sources.iter().try_for_each(|code| functions.load(code, false, Source::Checker).map(drop))
}

/// The host of a library that is being loaded, which runs no command.
struct LoadHost {
    began: u64,
    from: Source,
}

impl Host for LoadHost {
    fn call(&mut self, _: Args<'_>, reply: &mut ReplyBuf) -> Verdict {
        reply.error(b"ERR redis.call/pcall can only be called inside a script invocation");
        Verdict::Continue
    }

    fn on_tick(&mut self) -> Verdict {
        let ms = ns_since(self.began) / 1_000_000;
        match self.from {
            Source::Client if ms > LOAD_TIMEOUT_MS => Verdict::Stop,
            Source::Checker if ms > CHECK_TIMEOUT_MS => Verdict::Stop,
            _ => Verdict::Continue,
        }
    }

    fn log(&mut self, level: u8, words: Args<'_>) {
        super::script_host::script_log(level, words);
    }

    fn set_propagation(&mut self, _: bool, _: bool) {}

    fn acl_allows(&mut self, _: Args<'_>) -> Option<bool> {
        None
    }

    fn record_error(&mut self, _: &[u8]) {}
}

fn to_cmd_error(text: Vec<u8>) -> CmdError {
    CmdError::Text([b"ERR ".as_slice(), &text].concat())
}

impl Server {
    /// The engine, made when the first library comes.
    fn ensure_function_engine(&mut self, functions: &mut Functions) -> Result<(), CmdError> {
        if functions.engine.is_none() {
            let engine = FunctionEngine::new(self.new_engine()?);
            let failed = |error| CmdError::text(format!("ERR The Lua interpreter does not start: {error}"));
            functions.engine = Some(Box::new(engine.map_err(failed)?));
        }
        Ok(())
    }

    /// Does something to the libraries, with the engine at hand. Not while a function runs.
    fn with_functions<R>(&mut self, act: impl FnOnce(&mut Functions) -> Result<R, Vec<u8>>) -> Result<R, CmdError> {
        if self.script_run.running.is_some() {
            return Err(CmdError::Fixed("ERR A script runs already"));
        }
        let mut functions = std::mem::take(&mut self.functions);
        let result =
            self.ensure_function_engine(&mut functions).and_then(|()| act(&mut functions).map_err(to_cmd_error));
        self.functions = functions;
        result
    }

    pub fn load_library(&mut self, code: &[u8], replace: bool, from: Source) -> Result<String, CmdError> {
        self.with_functions(|functions| functions.load(code, replace, from))
    }

    /// FUNCTION RESTORE: all these libraries come in, or none does.
    pub fn restore_libraries(&mut self, sources: &[Vec<u8>], policy: Policy, from: Source) -> CmdResult {
        self.with_functions(|functions| functions.restore(sources, policy, from))
    }

    /// A library of a snapshot. `into`: where libraries go that are not to be seen yet.
    pub fn load_saved_library(
        &mut self,
        code: &[u8],
        merge: bool,
        into: Option<&mut Functions>,
    ) -> Result<(), CmdError> {
        match into {
            Some(functions) => {
                self.ensure_function_engine(functions)?;
                functions.load(code, merge, Source::Trusted).map(|_| ()).map_err(to_cmd_error)
            }
            None => self.load_library(code, merge, Source::Trusted).map(|_| ()),
        }
    }

    /// FUNCTION DELETE: whether there was such a library.
    pub fn delete_library(&mut self, name: &[u8]) -> bool {
        let name = std::str::from_utf8(name).unwrap_or_default();
        let Some(library) = self.functions.libraries.remove(name) else { return false };
        self.functions.unregister(&library);
        true
    }

    /// FUNCTION FLUSH, and before another data set comes: all libraries go, and the Lua state with them.
    pub fn flush_functions(&mut self) {
        self.functions = Functions::default();
    }

    /// FCALL and FCALL_RO.
    pub fn call_function(&mut self, call: &mut Call<'_>, mode: ScriptMode) -> CmdResult {
        let Some(function) = self.functions.libraries.callable(call.arg(1)) else {
            return Err(CmdError::Fixed("ERR Function not found"));
        };
        let keys = key_count(call)?;
        if self.script_run.running.is_some() {
            return Err(CmdError::Fixed("ERR A script runs already"));
        }
        let permissions = self.script_permissions(Some(function.flags), mode, *call.caller)?;
        let Some(mut engine) = self.functions.engine.take() else {
            return Err(CmdError::Fixed("ERR Function not found"));
        };
        let given = KeysAndArgs { args: call.args, keys };
        self.declare_keys(call.caller.client, given.keys());
        let result = self.run_script(call, ScriptKind::Function, permissions, |host, reply| {
            engine.call(function.callback, given, host, reply)
        });
        // A data set that came meanwhile has brought its own.
        self.functions.engine.get_or_insert(engine);
        result
    }
}

/// How many of the arguments behind the number of keys are keys.
fn key_count(call: &Call<'_>) -> Result<usize, CmdError> {
    let Ok(keys) = call.args.int(2) else { return Err(CmdError::Fixed("ERR Bad number of keys provided")) };
    if keys > call.args.len() as i64 - 3 {
        return Err(CmdError::Fixed("ERR Number of keys can't be greater than number of args"));
    }
    usize::try_from(keys).map_err(|_| CmdError::Fixed("ERR Number of keys can't be negative"))
}
