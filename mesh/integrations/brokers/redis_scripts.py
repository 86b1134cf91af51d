"""The Lua scripts with which a route reads a Redis stream. Each takes the stream key, then group and consumer.

Redis limits a read only by its count, and passes over trimmed entries in silence. A script can measure and count in
the same atomic step in which it reads.
"""

_COMMON = """
local stream, group, consumer = KEYS[1], ARGV[1], ARGV[2]

local function named(flat)
  local values = {}
  for at = 1, #flat, 2 do values[flat[at]] = flat[at + 1] end
  return values
end

local function group_info()
  local groups = redis.pcall('XINFO', 'GROUPS', stream)
  for _, flat in ipairs(groups) do
    if flat[2] == group then return named(flat) end
  end
end

local function set_entries_read(id, count)
  redis.call('XGROUP', 'SETID', stream, group, id, 'ENTRIESREAD', string.format('%d', count))
end

-- Returns how many entries were trimmed before the group read them. The group's counter moves past them, so that only
-- one reader reports them. XINFO STREAM copies two entries, so it is not asked while the lag rules out a loss.
local function skip_trimmed()
  local info, length = group_info(), redis.call('XLEN', stream)
  if not info then error({err = 'NOGROUP the stream or its consumer group was deleted'}) end
  local last, read = info['last-delivered-id'], info['entries-read']
  if info['lag'] and info['lag'] < length then return 0 end
  if #redis.call('XRANGE', stream, '-', last, 'COUNT', 1) > 0 then return 0 end
  local removed = named(redis.call('XINFO', 'STREAM', stream))['entries-added'] - length
  if read ~= removed then set_entries_read(last, removed) end
  return math.max(0, removed - (read or removed))
end

-- Returns the size of an entry. One above the limit, if there is one, gets its size in place of its fields.
local function measure(entry, size_max)
  local size = 0
  for _, text in ipairs(entry[2]) do size = size + #text end
  if size_max > 0 and size > size_max then entry[2] = size end
  return size
end
"""

# Creates the group, removes the consumers of ended connections that hold nothing, and returns the id of the stream.
# Redis has no such id, so it is the name of a consumer that never reads: that exists as long as the stream's groups.
# It creates only what is missing, since a server at `maxmemory` refuses even the attempt.
PREPARE = f"""{_COMMON}
local new_id, start = ARGV[3], ARGV[4]
if not group_info() then
  local made = redis.pcall('XGROUP', 'CREATE', stream, group, start, 'MKSTREAM')
  if made.err then return made end
  local info = named(redis.call('XINFO', 'STREAM', stream))
  set_entries_read(start, info['entries-added'] - (start == '$' and 0 or info['length']))
end
local id, has_id = nil, false
for _, other in ipairs(redis.call('XINFO', 'GROUPS', stream)) do
  for _, flat in ipairs(redis.call('XINFO', 'CONSUMERS', stream, other[2])) do
    local member = named(flat)
    local found = string.match(member.name, '^gossamer%.id%.(.+)')
    id = found or id
    if other[2] == group then
      has_id = has_id or found
      local is_unused = member.pending == 0 and member.idle > 60000 and member.name ~= consumer
      if is_unused and string.find(member.name, '^gossamer%.reader%.') then
        redis.call('XGROUP', 'DELCONSUMER', stream, group, member.name)
      end
    end
  end
end
id = id or new_id
if not has_id then redis.call('XGROUP', 'CREATECONSUMER', stream, group, 'gossamer.id.' .. id) end
return id
"""

# Returns the number of lost entries, new entries, and the id after which further ones will appear.
READ = f"""{_COMMON}
local limit, bytes_max, size_max = tonumber(ARGV[3]), tonumber(ARGV[4]), tonumber(ARGV[5])
local lost, entries, bytes, step = skip_trimmed(), {{}}, 0, 1
while #entries < limit and bytes < bytes_max do
  local count = math.min(step, limit - #entries)
  local reply = redis.call('XREADGROUP', 'GROUP', group, consumer, 'COUNT', count, 'STREAMS', stream, '>')
  if not reply then
    -- The group has read all. Deleted entries may have left its counter behind, or unknown.
    local info = group_info()
    if info['lag'] ~= 0 or not info['entries-read'] then
      set_entries_read(info['last-delivered-id'], named(redis.call('XINFO', 'STREAM', stream))['entries-added'])
    end
    break
  end
  local before = bytes
  for _, entry in ipairs(reply[1][2]) do
    bytes = bytes + measure(entry, size_max)
    entries[#entries + 1] = entry
  end
  step = bytes - before < 65536 and 8 or 1
end
return {{lost, entries, group_info()['last-delivered-id']}}
"""

# Takes over entries that other consumers have left. Returns the number of lost ones, the rest, and their deliveries.
CLAIM = f"""{_COMMON}
local limit, bytes_max, size_max = tonumber(ARGV[3]), tonumber(ARGV[4]), tonumber(ARGV[5])
local idle_ms, held, usual_deliveries = ARGV[6], tonumber(ARGV[7]), tonumber(ARGV[8])
local lost, entries, deliveries, bytes = 0, {{}}, {{}}, 0
for _, pending in ipairs(redis.call('XPENDING', stream, group, 'IDLE', idle_ms, '-', '+', limit + held)) do
  if pending[2] ~= consumer then
    local is_suspect = pending[4] + 1 > usual_deliveries
    if #entries >= limit or bytes >= bytes_max or (is_suspect and #entries > 0) then break end
    local entry = redis.call('XCLAIM', stream, group, consumer, 0, pending[1])[1]
    if entry then
      bytes = bytes + measure(entry, size_max)
      entries[#entries + 1] = entry
      deliveries[#entries] = pending[4] + 1
      if is_suspect then break end
    else
      lost = lost + 1
    end
  end
end
return {{lost, entries, deliveries}}
"""

# Applies options of XCLAIM to the entries that the consumer still has. It leaves out trimmed ones: XCLAIM would forget
# them, and the next consumer could not count them if this one ends.
RENEW = f"""{_COMMON}
local pending = redis.call('XPENDING', stream, group, '-', '+', ARGV[3], consumer)
local first = 1
while pending[first] and #redis.call('XRANGE', stream, pending[first][1], pending[first][1]) == 0 do
  first = first + 1
end
for start = first, #pending, 1000 do
  local words = {{}}
  for at = start, math.min(start + 999, #pending) do words[#words + 1] = pending[at][1] end
  for at = 4, #ARGV do words[#words + 1] = ARGV[at] end
  redis.call('XCLAIM', stream, group, consumer, 0, unpack(words))
end
"""

# Returns the number of lost entries, and that of unread and pending ones if Redis knows it.
LAG = f"""{_COMMON}
local lost = skip_trimmed()
local info = group_info()
return {{lost, info['lag'] and info['lag'] + info['pending']}}
"""
