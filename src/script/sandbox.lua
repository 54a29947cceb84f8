-- What a script finds around it: the standard functions less those that reach outside, libraries nobody can change,
-- and functions that raise errors as scripts of 7.0.15 see them. Runs once in a new Lua state. `raw` holds functions
-- in Rust, and the tables that they share with this file.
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

-- Tables that are shown through an empty one, so that each assignment is seen, and refused.
local real = raw.real

local function refuse()
  error('Attempt to modify a readonly table', 2)
end

local function protect(t, meta)
  local proxy = setmetatable({}, {__index = t, __newindex = refuse, __metatable = meta or false})
  real[proxy] = t
  return proxy
end

-- Metatables of `newproxy`, which take no finalizer: it would run in the middle of anything, also where nobody catches
-- its error or could stop it.
local bare = setmetatable(raw.bare, {__mode = 'k'})

for name, guard in next, raw.guards do G[name] = guard end
G.unpack = raw.unpack

-- What follows is called by a function in C, `native`, which raises what these return: `false` and the results, or the
-- number of an argument and what is wrong with it.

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

-- Compiled code can do anything to the machine that runs it, so only text is loaded.
local BINARY = "attempt to load a binary chunk: unexpected symbol near 'char(27)'"

-- What is compiled between two looks at the time.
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

-- An error that a function in Rust has raised is a text for scripts.
local function plain(e)
  if type(e) == 'userdata' then return message(e) or e end
  return e
end

-- The error that ends a script comes from Lua's hook, and hooks rest until it is caught: nothing could stop a handler.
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
-- Scripts written for Valkey know the same table by this name.
G.server = redis
G.os = {clock = clock}

for _, name in next, {'string', 'table', 'math', 'coroutine', 'redis', 'server', 'os'} do
  G[name] = protect(G[name])
end
for name in next, libs do
  G[name] = protect(G[name])
end

-- What the metatable of all strings is must not be found either: it would lead to the tables behind.
getmetatable('').__metatable = protect({__index = G.string})

local function missing(_, name)
  error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
end
setmetatable(G, {__index = missing})
local shown = protect(G, protect({__index = missing}))
G._G = shown

-- What went wrong becomes a table, with the place where it did.
local function handler(e)
  local source, line = where()
  e = plain(e)
  if type(e) ~= 'table' then e = {err = 'ERR ' .. tostring(e)} end
  -- All scripts share the libraries: nothing is written into one.
  if real[e] then e = {} end
  if source then
    rawset(e, 'source', source)
    rawset(e, 'line', line)
  end
  return e
end

return shown, function(f) return xpcall(f, handler) end, handler, redis, protect
