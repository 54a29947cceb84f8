-- Builds the script sandbox: the standard library without access to the host system, read-only library tables, and
-- wrappers that raise the same errors as Redis 7.0.15. Runs once in each new Lua state. `raw` holds the functions
-- implemented in Rust, and the tables that they share with this file.
local raw, libs, deprecated = ...
local error, type, tostring, select = error, type, tostring, select
local getmetatable, setmetatable, rawset = getmetatable, setmetatable, rawset
local next, pcall, xpcall = next, pcall, xpcall
local load, loadstring = load, loadstring
local byte, sub, clock = string.byte, string.sub, os.clock
local message, where, native = raw.message, raw.where, raw.native
local look_up, is_ending = raw.look_up, raw.is_ending
local G = _G

for _, name in next, {'dofile', 'loadfile', 'print', 'require', 'module', 'package', 'os', 'io', 'debug'} do
  G[name] = nil
end
if not deprecated then
  for _, name in next, {'getfenv', 'setfenv', 'newproxy'} do G[name] = nil end
end

-- Maps each read-only proxy to its real table. A proxy is empty, so every assignment reaches `__newindex` and fails.
local real = raw.real

local function refuse()
  error('Attempt to modify a readonly table', 2)
end

local function protect(t, meta)
  local proxy = setmetatable({}, {__index = t, __newindex = refuse, __metatable = meta or false})
  real[proxy] = t
  return proxy
end

-- The metatables created by `newproxy`. They must not get a `__gc` finalizer, which could run at any point, including
-- where its error cannot be caught and it cannot be interrupted.
local bare = setmetatable(raw.bare, {__mode = 'k'})

for name, guard in next, raw.guards do G[name] = guard end
G.unpack = raw.unpack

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

-- Lua bytecode can escape the sandbox, so only source text may be loaded.
local BINARY = "attempt to load a binary chunk: unexpected symbol near 'char(27)'"

-- The number of source bytes compiled between two checks of the script's time limit.
local PIECE = 65536

local function binary(text)
  return byte(text, 1) == 27
end

G.loadstring = native(function(...)
  local text, name = ...
  if type(text) == 'number' then text = tostring(text) end
  if type(text) ~= 'string' then return bad(1, 'string', ...) end
  if binary(text) then return false, nil, BINARY end
  if #text <= PIECE then return false, loadstring(text, name) end
  local at = 1
  return false, load(function()
    look_up()
    at = at + PIECE
    return sub(text, at - PIECE, at - 1)
  end, name or text)
end)

G.load = native(function(...)
  local reader, name = ...
  if type(reader) ~= 'function' then return bad(1, 'function', ...) end
  local first = true
  return false, load(function()
    local piece = reader()
    if first and type(piece) == 'string' and piece ~= '' then
      first = false
      if binary(piece) then error(BINARY, 0) end
    end
    return piece
  end, name)
end)

-- Converts an error raised by a Rust function to the string that scripts expect.
local function plain(e)
  if type(e) == 'userdata' then return message(e) or e end
  return e
end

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
local shown = protect(G, protect({__index = missing}))
G._G = shown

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
