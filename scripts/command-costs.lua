-- The scripts of command-costs.templates. A line of three dashes and a name starts a script.

--- lock
if redis.call('SET', KEYS[1], ARGV[1], 'NX', 'PX', ARGV[2]) then return 0 end
return redis.call('PTTL', KEYS[1])
--- unlock
if redis.call('GET', KEYS[1]) ~= ARGV[1] then return 0 end
return redis.call('DEL', KEYS[1])
--- lock_all
for _, key in ipairs(KEYS) do
  if redis.call('EXISTS', key) == 1 then return 0 end
end
for _, key in ipairs(KEYS) do redis.call('SET', key, ARGV[1], 'EX', ARGV[2]) end
return #KEYS
--- reentrant
local depth = redis.call('HINCRBY', KEYS[1], ARGV[1], ARGV[2])
if depth > 0 then
  redis.call('EXPIRE', KEYS[1], ARGV[3])
else
  redis.call('DEL', KEYS[1])
  redis.call('PUBLISH', 'released:' .. KEYS[1], ARGV[1])
end
return depth
--- token_bucket
local rate, capacity = tonumber(ARGV[1]), tonumber(ARGV[2])
local clock = redis.call('TIME')
local now = clock[1] + clock[2] / 1e6
local state = redis.call('HMGET', KEYS[1], 'tokens', 'updated')
local tokens = math.min(capacity, (tonumber(state[1]) or capacity) + math.max(0, now - (tonumber(state[2]) or now)) * rate)
local allowed = tokens >= 1
if allowed then tokens = tokens - 1 end
redis.call('HSET', KEYS[1], 'tokens', tokens, 'updated', now)
redis.call('EXPIRE', KEYS[1], math.ceil(capacity / rate) + 60)
return {allowed and 1 or 0, math.floor(tokens), tostring((1 - tokens % 1) / rate)}
--- sliding_window
local tick = redis.call('INCR', KEYS[2])
redis.call('ZREMRANGEBYSCORE', KEYS[1], '-inf', tick - ARGV[1])
local used = redis.call('ZCARD', KEYS[1])
redis.call('ZADD', KEYS[1], tick, ARGV[2] .. ':' .. tick)
redis.call('EXPIRE', KEYS[1], 600)
return ARGV[1] - used
--- enqueue
local waiting, meta, sequence, events, marker = KEYS[1], KEYS[2], KEYS[3], KEYS[4], KEYS[5]
local options = cmsgpack.unpack(ARGV[1])
local id = redis.call('INCR', sequence)
local job = 'queue:job:' .. id
if redis.call('EXISTS', job) == 1 then return redis.error_reply('duplicate job') end
redis.call('HSET', job, 'name', options.name, 'data', ARGV[2], 'options', cjson.encode(options), 'attempts', 0)
local settings = redis.call('HMGET', meta, 'paused', 'history')
redis.call('LPUSH', waiting, id)
if not settings[1] then redis.call('ZADD', marker, 0, 'ready') end
redis.call('XADD', events, 'MAXLEN', '~', settings[2] or 1000, '*', 'event', 'waiting', 'job', id)
return tostring(id)
--- work
local waiting, active, done, events = KEYS[1], KEYS[2], KEYS[3], KEYS[4]
local function emit(event, id) redis.call('XADD', events, 'MAXLEN', '~', 1000, '*', 'event', event, 'job', id) end
local id = redis.call('RPOPLPUSH', waiting, active)
local job = 'queue:job:' .. id
redis.call('SET', job .. ':lock', ARGV[1], 'PX', 30000)
redis.call('HINCRBY', job, 'attempts', 1)
emit('active', id)
local flat, fields = redis.call('HGETALL', job), {}
for i = 1, #flat, 2 do fields[flat[i]] = flat[i + 1] end
local options = cjson.decode(fields.options)
redis.call('LREM', active, -1, id)
redis.call('ZADD', done, id, id)
redis.call('ZREMRANGEBYRANK', done, 0, -101)
redis.call('DEL', job, job .. ':lock')
emit('completed', id)
return {id, options.tag, flat}
--- postpone
local due = redis.call('ZRANGE', KEYS[1], 0, ARGV[1] - 1, 'WITHSCORES')
for i = 1, #due, 2 do
  redis.call('ZADD', KEYS[1], due[i + 1] + 60000, due[i])
  redis.call('LPUSH', KEYS[2], due[i])
end
redis.call('LTRIM', KEYS[2], 0, 99)
return #due / 2
--- read_all
local values = {}
for i, key in ipairs(KEYS) do values[i] = redis.call('GET', key) end
return values
--- update_json
local record = cjson.decode(redis.call('GET', KEYS[1]))
record.id = record.id + 1
return redis.call('SET', KEYS[1], cjson.encode(record))
--- export
local records = {}
for i, text in ipairs(redis.call('MGET', unpack(KEYS))) do records[i] = cjson.decode(text) end
return ARGV[1] == 'json' and cjson.encode(records) or cmsgpack.pack(records)
--- sort_names
local names = redis.call('LRANGE', KEYS[1], 0, -1)
table.sort(names)
return names[1]
--- sort_records
local flat, rows = redis.call('ZRANGE', KEYS[1], 0, -1, 'WITHSCORES'), {}
for i = 1, #flat, 2 do table.insert(rows, {name = flat[i], score = tonumber(flat[i + 1])}) end
table.sort(rows, function(a, b) return a.name > b.name end)
return rows[1].name
--- rewrite
local parts = {}
for i, text in ipairs(ARGV) do
  local slug = string.gsub(string.lower(text), '[^%w]+', '-')
  parts[i] = slug:gsub('%d+', function(digits) return '<' .. #digits .. '>' end)
end
return table.concat(parts, '/')
--- count_words
local counts, distinct = {}, 0
for _, text in ipairs(ARGV) do
  for word in text:gmatch('%w+') do counts[word] = (counts[word] or 0) + 1 end
end
for _ in pairs(counts) do distinct = distinct + 1 end
return redis.sha1hex(string.format('%d:%s', distinct, ARGV[1]))
--- globals
local sum = 0
for i = 1, tonumber(ARGV[1]) do
  if type(KEYS[1]) == 'string' then sum = sum + math.floor(math.sqrt(i)) + string.len(KEYS[1]) + bit.band(i, 7) end
end
return sum
