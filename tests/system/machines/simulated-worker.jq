# Prints how the simulated worker node-0 at $simulated differs from the real w1 at $real, in a slurped audit log:
# in the watches that are open at its end, and in the other requests from the time $since on.

def side:
    if .sourceIPs[-1] == $real then "real"
    elif .user.username // "" | endswith(":node-0") then "simulated"
    elif .sourceIPs[-1] == $simulated and .user.username == "system:anonymous" then "simulated"
    else empty end;

# Who asks for what, without the node's name.
def request:
    (.requestURI | split("?")) as [$path, $query]
    | [.user.username, .verb, $path] + ($query // "" | split("&") | map(select(test("^(field|label)Selector="))) | sort)
    | join(" ") | gsub("w1|node-0"; "NODE");

def counts:
    reduce (.[] | [request, side] | select(length == 2)) as [$request, $side]
        ({}; .[$request] //= {real: 0, simulated: 0} | .[$request][$side] += 1)
    | to_entries[];

def open_watches:
    map(select(.verb == "watch" and .stage != "RequestReceived"))
    | group_by(.auditID) | map(select(all(.stage == "ResponseStarted")) | first);

def idle_requests: map(select(.verb != "watch" and .stage == "ResponseComplete" and .stageTimestamp >= $since));

# Periods do not begin together, and the agent's varies.
def is_close: [.real, .simulated] | min > 0 and max - min <= 1 + max / 5;

if [open_watches | counts] == [] then "the log has no watch of either worker" else
    (open_watches | counts | select(.value.real != .value.simulated)),
    (idle_requests | counts | select(.value | is_close | not))
    | "\(.key): \(.value.real) real, \(.value.simulated) simulated"
end
