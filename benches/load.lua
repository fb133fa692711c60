-- A wrk script: `wrk --script load.lua URL -- METHOD [PARTNER LIST_LEN]`. It prints its figures as a last line of JSON.
-- With a partner, it sells and buys one watt-hour in turns, and counts the trades that the responses call settled.

local threads = {}
settled = 0

function setup(thread)
  table.insert(threads, thread)
end

function init(args)
  wrk.method = args[1]
  local partner, list_len = args[2], tonumber(args[3])
  if not partner then return end
  local requests, sent = {}, 0
  for first = 0, 1 do
    local trades = {}
    for n = 1, list_len do
      local side = (first + n) % 2 == 0 and "sell" or "buy"
      trades[n] = string.format('{"type":"%s","with":%s,"amount_wh":1}', side, partner)
    end
    local body = list_len == 1 and trades[1] or "[" .. table.concat(trades, ",") .. "]"
    requests[first] = wrk.format(nil, nil, { ["Content-Type"] = "application/json" }, body)
  end
  request = function()
    sent = sent + 1
    return requests[sent % 2]
  end
  response = function(_, _, body)
    local at = 0
    while true do
      at = body:find('"status":"settled"', at + 1, true)
      if not at then return end
      settled = settled + 1
    end
  end
end

function done(summary, latency)
  local errors, trades = 0, 0
  for _, count in pairs(summary.errors) do errors = errors + count end
  for _, thread in ipairs(threads) do trades = trades + thread:get("settled") end
  print(string.format('{"requests":%d,"settled":%d,"errors":%d,"seconds":%f,"p50_ms":%f,"p99_ms":%f}',
    summary.requests, trades, errors, summary.duration / 1e6, latency:percentile(50) / 1e3, latency:percentile(99) / 1e3))
end
