-- Makes wrk open a connection for each request, and send the first session cookie that it has received.

wrk.headers["Connection"] = "close"

local threads = {}

function setup(thread)
  table.insert(threads, thread)
end

function init()
  sessions = 0
  message = wrk.format()
end

function request()
  return message
end

function response(status, headers)
  local cookie = headers["Set-Cookie"]
  if cookie then
    sessions = sessions + 1
    wrk.headers["Cookie"] = wrk.headers["Cookie"] or cookie:match("[^;]*")
    message = wrk.format()
  end
end

function done(summary)
  local errors = summary.errors
  local failures = errors.connect + errors.read + errors.write + errors.status + errors.timeout
  print(string.format("result %d %d %d", summary.requests, failures, threads[1]:get("sessions")))
end
