# Input: the settings before and after an example, and the example. Output: the paths that changed, and those of them that it does not name.
def leaves($at):
    if type == "object" then to_entries[] | .key as $key | .value | leaves($at + $key + "/")
    elif type == "array" and (.[0] | type) == "object" then .[] | {($at + .name + "/"): .}
    else {($at): .} end;

map([leaves("")] | add) as [$before, $after, $example]
# A new add-on entry is stored with an empty list of flags.
| [$before + $after | keys[] | select($before[.] != $after[.] and [$before[.], $after[.]] != [null, []])]
# An empty list that gains entries changes only by those entries, which have their own paths.
| map(select(. as $path | $before[$path] == [] and $after[$path] == null and ($after | keys | any(startswith($path))) | not))
# caFile and passwordFile set ca and password.
# openMetricsPorts sets the components' addresses.
| {all: ., unnamed: map(select(($example | has("KeelsonConfiguration/openMetricsPorts/")) and test("bind-address|BindAddress|listen-metrics-urls") | not))
    | map(select(. as $path | $example | keys | any(sub("File/$"; "/") as $named | $path | startswith($named)) | not))}
