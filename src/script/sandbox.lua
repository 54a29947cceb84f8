-- Builds the script sandbox: the standard library without access to the host system, read-only library tables, and
-- wrappers that raise the same errors as Redis 7.0.15. Runs once in each new Lua state. `raw` holds the functions
-- implemented in Rust, and the tables that they share with this file.
local raw, libs, deprecated = ...
local error, type, tostring, select = error, type, tostring, select
local getmetatable, setmetatable, rawset = getmetatable, setmetatable, rawset
local next, pcall, xpcall = next, pcall, xpcall
local load, loadstring = load, loadstring
local byte, sub, concat, clock = string.byte, string.sub, table.concat, os.clock
local message, where, native, mark_proxy = raw.message, raw.where, raw.native, raw.mark_proxy
local look_up, is_ending, is_replayed = raw.look_up, raw.is_ending, raw.is_replayed
local G = _G

-- The globals as scripts see them. This table becomes a read-only proxy below. It is also the environment of every
-- function in this file, so that `getfenv` cannot return the real globals.
local shown = setmetatable({}, {__index = G})
setfenv(1, shown)

for name, guard in next, raw.guards do G[name] = guard end
G.unpack = raw.unpack

for _, name in next, {'dofile', 'loadfile', 'print', 'require', 'module', 'package', 'os', 'io', 'debug'} do
  G[name] = nil
end
if not deprecated then
  for _, name in next, {'getfenv', 'setfenv', 'newproxy'} do G[name] = nil end
end

-- Maps each read-only proxy to its real table. A proxy is empty, so every assignment reaches `__newindex` and fails.
local real = raw.real

-- Old releases let a script change a library or an existing global, and let a chunk of `loadstring` create a global.
-- They refused only a new global in the script itself. A replayed script gets their error for that, which shows the
-- server that the script failed there too. They had neither `os` nor `server`.
local function refuse(t, name)
  if t == shown and type(name) == 'string' and is_replayed() and where() == '@user_script'
      and (rawget(G, name) == nil or name == 'os' or name == 'server') then
    error("Script attempted to create global variable '" .. name .. "'", 2)
  end
  error('Attempt to modify a readonly table', 2)
end

-- The interpreter finds the real table faster in element 1 of the metatable than under `__index`.
local function make_proxy(proxy, t, meta)
  mark_proxy(setmetatable(proxy, {t, __index = t, __newindex = refuse, __metatable = meta or false}))
  real[proxy] = t
  return proxy
end

local function protect(t)
  return make_proxy({}, t)
end

-- The metatables created by `newproxy`. They must not get a `__gc` finalizer, which could run at any point, including
-- where its error cannot be caught and it cannot be interrupted.
local bare = setmetatable(raw.bare, {__mode = 'k'})

-- The functions below are wrapped by the C function `native`. They return either `false` followed by their results, or
-- an argument number and a message, which `native` raises as an argument error.

local function bad(at, wanted, ...)
  local n = select('#', ...)
  return at, wanted .. ' expected, got ' .. (n < at and 'no value' or type((select(at, ...))))
end

if deprecated then
  local newproxy = newproxy
  local watched = {__metatable = false, __newindex = G.rawset}

  G.newproxy = native(function(like)
    local ok, proxy = pcall(newproxy, like)
    if not ok then return 1, 'boolean or proxy expected' end
    if like == true then
      local meta = getmetatable(proxy)
      bare[meta] = true
      setmetatable(meta, watched)
    end
    return false, proxy
  end)
end

-- Converts an error raised by a Rust function to the string that scripts expect.
local function plain(e)
  if type(e) == 'userdata' then return message(e) or e end
  return e
end

-- Lua bytecode can escape the sandbox, so only source text may be loaded.
local BINARY = "attempt to load a binary chunk: unexpected symbol near 'char(27)'"

-- The number of source bytes compiled between two checks of the script's time limit.
local PIECE = 65536

local MAX_SOURCE_LEN, TOO_LONG = raw.max_source_len, raw.source_too_long

local function is_text(value)
  return type(value) == 'string' or type(value) == 'number'
end

-- Returns the compiled function, or nil and an error message.
local function compile(text, name)
  if #text > MAX_SOURCE_LEN then return nil, TOO_LONG end
  if byte(text, 1) == 27 then return nil, BINARY end
  if #text <= PIECE then return loadstring(text, name) end
  -- The parser of Lua 5.1.5 protects the chunk name from the garbage collector only after it has read the first byte
  -- (CVE-2025-49844). This reader's first piece is never empty, so the parser does not call it again before then.
  local at = 1
  return load(function()
    look_up()
    at = at + PIECE
    return sub(text, at - PIECE, at - 1)
  end, name or text)
end

G.loadstring = native(function(...)
  local text, name = ...
  if type(text) ~= 'string' then
    if type(text) ~= 'number' then return bad(1, 'string', ...) end
    text = tostring(text)
  end
  if name ~= nil and not is_text(name) then return bad(2, 'string', ...) end
  return false, compile(text, name)
end)

-- Stops a reader that returns the same short piece forever, long before it has produced `MAX_SOURCE_LEN` bytes.
local MAX_PIECES = 2^21

-- Calls `reader` until it returns nil or an empty string, and returns the joined pieces.
local function read_source(reader)
  local pieces, count, len = {}, 0, 0
  while true do
    local piece = reader()
    if piece == nil or piece == '' then return concat(pieces) end
    if not is_text(piece) then error('reader function must return a string', 0) end
    piece = tostring(piece)
    len = len + #piece
    if len > MAX_SOURCE_LEN then error(TOO_LONG, 0) end
    count = count + 1
    if count > MAX_PIECES then error('reader function has returned too many pieces', 0) end
    pieces[count] = piece
  end
end

-- The script's reader finishes before the parser starts, because it could run the garbage collector at a moment at
-- which that is unsafe for the parser.
G.load = native(function(...)
  local reader, name = ...
  if name ~= nil and not is_text(name) then return bad(2, 'string', ...) end
  if type(reader) ~= 'function' then return bad(1, 'function', ...) end
  local ok, text = pcall(read_source, reader)
  if not ok then return false, nil, plain(text) end
  return false, compile(text, name or '=(load)')
end)

-- Skip the handler if the script is being killed: hooks are off until that error is caught, so it could run forever.
G.xpcall = native(function(...)
  local f, handler = ...
  if select('#', ...) < 2 then return 2, 'value expected' end
  return false, xpcall(f, function(e)
    if is_ending() then return e end
    return handler(plain(e))
  end)
end)

local resume = coroutine.resume
local function resumed(ok, e, ...)
  if ok then return ok, e, ... end
  return ok, plain(e)
end
coroutine.resume = function(...) return resumed(resume(...)) end

local redis = raw.redis
redis.replicate_commands = function() return true end

for name, lib in next, libs do
  G[name] = lib
end
G.redis = redis
-- `server` is Valkey's name for the same table.
G.server = redis
G.os = {clock = clock}

for _, name in next, {'string', 'table', 'math', 'coroutine', 'redis', 'server', 'os'} do
  G[name] = protect(G[name])
end
for name in next, libs do
  G[name] = protect(G[name])
end

-- Hide the string metatable too, because it would expose the real tables behind the proxies.
getmetatable('').__metatable = protect({__index = G.string})

local function missing(_, name)
  error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
end
setmetatable(G, {__index = missing})
G._G = make_proxy(shown, G, protect({__index = missing}))

-- Converts an error to a table that includes its source and line.
local function handler(e)
  local source, line = where()
  e = plain(e)
  if type(e) ~= 'table' then e = {err = 'ERR ' .. tostring(e)} end
  -- The libraries are shared by all scripts, so never write the location into one of them.
  if real[e] then e = {} end
  if source then
    rawset(e, 'source', source)
    rawset(e, 'line', line)
  end
  return e
end

return shown, function(f) return xpcall(f, handler) end, handler, redis, protect
