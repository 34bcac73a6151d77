"""Derives extreme objects from ordinary ones and their OpenAPI schemas. The API server decides which are legal."""

import json
import random
from collections.abc import Iterator
from typing import Any

Json = Any
Path = tuple[str | int, ...]
Change = tuple[Path, Json]

INT32_MAX = 2**31 - 1
NUMBERS: dict[str, list[Json]] = {
    "int32": [INT32_MAX, -INT32_MAX - 1, 65535, 0],
    # Go's durations overflow at 2**63 nanoseconds.
    "int64": [2**63 - 1, -(2**63), 2**63 // 10**9 + 1, 2**32, INT32_MAX, 0],
}
BY_TYPE: dict[str, list[Json]] = {
    "Quantity": ["9223372036854775807", "8Ei", "1e100", "1n", "0"],
    "IntOrString": [INT32_MAX, 65535, f"{INT32_MAX}%", f"{2**63 - 1}%", "100%"],
    "Time": ["9999-12-31T23:59:59Z", "0000-01-01T00:00:00Z", "0001-01-01T00:00:01Z"],
    "MicroTime": ["9999-12-31T23:59:59.999999Z", "0000-01-01T00:00:00.000000Z"],
}
# The API server's limit is 128, and what wraps an object adds a few levels.
DEPTHS = [100, 116, 118, 120, 122, 124]
LENGTHS = [30, 2000]
TEXT_LENGTH = 200_000
# These make an item of a list differ from the others.
KEYS = ["name", "key", "path", "mountPath", "host", "topologyKey", "port", "containerPort"]
# Pod templates are covered by the Pod.
SKIPPED = {"apiVersion", "kind", "status", "template", "managedFields", "namespace", "resourceVersion"}


def nested(depth: int) -> Json:
    value: Json = 1
    for _ in range(depth):
        value = {"a": value}
    return value


def numbered(item: Json, number: int) -> Json:
    if isinstance(item, dict):
        return {key: numbered(value, number) if key in KEYS else value for key, value in item.items()}
    if isinstance(item, int):
        return item + number
    return f"{item}{number}" if isinstance(item, str) else item


def changes(value: Json, schema: Json, schemas: Json, path: Path = ()) -> Iterator[Change]:
    """Each extreme value for a field that the sample has, or that one of its objects could have."""
    reference = schema.get("allOf", [schema])[0].get("$ref", "").rpartition("/")[2]
    name, schema = reference.rpartition(".")[2], schemas.get(reference, schema)
    if name in BY_TYPE:
        yield from ((path, extreme) for extreme in BY_TYPE[name])
    elif name == "RawExtension":
        yield from ((path, nested(depth)) for depth in DEPTHS)
    elif schema.get("type") == "integer":
        yield from ((path, extreme) for extreme in NUMBERS[schema["format"]])
    elif value is None:
        return
    elif isinstance(value, str):
        yield path, value + "a" * TEXT_LENGTH
    elif isinstance(value, list) and value:
        yield from ((path, [numbered(value[-1], number) for number in range(length)]) for length in LENGTHS)
        for index, item in enumerate(value):
            yield from changes(item, schema["items"], schemas, (*path, index))
    elif "additionalProperties" in schema and value:
        yield from ((path, value | {f"k{number}": next(iter(value.values())) for number in range(n)}) for n in LENGTHS)
        for key, item in value.items():
            yield from changes(item, schema["additionalProperties"], schemas, (*path, key))
    elif isinstance(value, dict):
        for key, field in schema.get("properties", {}).items():
            if key not in SKIPPED:
                yield from changes(value.get(key), field, schemas, (*path, key))


def changed(sample: Json, edits: list[Change]) -> Json:
    """Deeper changes come first, so that none loses its parent."""
    result = json.loads(json.dumps(sample))
    for path, value in sorted(edits, key=lambda edit: -len(edit[0])):
        parent = result
        for step in path[:-1]:
            parent = parent[step]
        parent[path[-1]] = value
    return result


def combinations(legal: list[Change], count: int, rng: random.Random) -> Iterator[list[Change]]:
    """Sums and products overflow only when several fields are large."""
    small = [change for change in legal if len(json.dumps(change[1])) < 100]
    for _ in range(count if len(small) > 1 else 0):
        yield list(dict(rng.sample(small, rng.randint(2, min(len(small), 12)))).items())


def describe(edits: list[Change]) -> str:
    def shown(value: Json) -> str:
        text = json.dumps(value)
        return text if len(text) < 40 else f"{text[:12]}... ({len(text)} bytes)"

    return ", ".join(f"{'.'.join(map(str, path))}={shown(value)}" for path, value in edits)
