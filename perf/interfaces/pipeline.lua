-- For wrk: 16 pipelined GET requests for random keys. The argument is the number of keys.
local DEPTH = 16
local keys, head, tail

function init(args)
  keys = tonumber(args[1])
  head, tail = wrk.format("GET", "/kv/key-@"):match("^(.-)@(.*)$")
end

function request()
  local batch = {}
  for at = 1, DEPTH do
    batch[at] = string.format("%s%020d%s", head, math.random(keys) - 1, tail)
  end
  return table.concat(batch)
end

function done(summary)
  local errors = summary.errors
  if errors.connect + errors.read + errors.write + errors.status == 0 then
    print(string.format("successful %d", summary.requests))
  end
end
