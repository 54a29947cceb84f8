-- The global environment of a function library while it loads: a `redis` table with `register_function`, `log`, the
-- log levels and the version. `server` is Valkey's name for the same table.
-- Reading any other global raises an error.
local redis, register, protect = ...
local error, tostring, setmetatable, pairs = error, tostring, setmetatable, pairs

local function missing(_, name)
  error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
end

local api = {register_function = register, log = redis.log}
for name, value in pairs(redis) do
  if name:find('^LOG_') or name:find('^REDIS_VERSION') then api[name] = value end
end
local shown = protect(setmetatable(api, {__index = missing}))
return setmetatable({redis = shown, server = shown}, {__index = missing})
