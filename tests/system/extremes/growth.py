"""Derives from a kind's OpenAPI schema every list, map, text and count that can grow, and builds objects in which they do."""

import json
from collections.abc import Iterator
from dataclasses import dataclass, field
from ipaddress import ip_address

from variants import BY_TYPE, Change, Json, Path

ITEMS, EQUAL_ITEMS, EMPTY_ITEMS, CHARACTERS, COUNT = "items", "equal items", "empty items", "characters", "as a count"
# The sizes to try, largest first. Items and characters start with as many as fit.
SIZES = {ITEMS: [20_000, 2_000, 200, 20], EMPTY_ITEMS: [300_000, 90_000], CHARACTERS: [200_000, 5_000], COUNT: [5_000, 50]}
SIZES[EQUAL_ITEMS] = SIZES[ITEMS]
# These nearly fill a request, and do not fit into the store.
EMPTY_ITEMS_MAX = 1_000_000
# Of two lists of which one contains the other, the outer one has at most this many items.
OUTER_ITEMS_MAX = 200
# The API server sets these.
SKIPPED = {
    *("apiVersion", "kind", "status", "managedFields", "namespace", "resourceVersion", "generation", "selfLink"),
    "deletionGracePeriodSeconds",
}
ADDRESS = "192.0.2.1"
# Valid values for the fields that refuse a plain word.
EXAMPLES: dict[str, Json] = {
    **dict.fromkeys(("ip", "externalIPs", "nameservers"), ADDRESS),
    **dict.fromkeys(("cidr", "except", "loadBalancerSourceRanges"), f"{ADDRESS}/32"),
    "expression": "true",
    "fieldPath": "metadata.name",
    "finalizers": "example.com/a",
    "mountPath": "/a",
    "name": "b",
    "resource": "limits.cpu",
}
REQUIREMENT = {"key": "b", "operator": "NotIn", "values": ["a"]}
CLAIM = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}}
# What an object of a type needs beyond the fields that its schema requires.
NEEDS: dict[str, Json] = {
    "Container": {"image": "keelson.local/web:1"},
    "DeviceConstraint": {"matchAttribute": "example.com/a"},
    "DeviceSelector": {"cel": {"expression": "true"}},
    "DownwardAPIVolumeFile": {"fieldRef": {"fieldPath": "metadata.name"}},
    "EnvFromSource": {"secretRef": {"name": "large"}},
    "LabelSelectorRequirement": REQUIREMENT,
    "MetricSpec": {"type": "External", "external": {"metric": {"name": "a"}, "target": {"type": "Value", "value": "1"}}},
    "NetworkPolicyPeer": {"podSelector": {}},
    "NodeSelectorRequirement": REQUIREMENT | {"key": "metadata.name"},
    "PersistentVolumeClaim": {"metadata": {"name": "b"}, "spec": CLAIM},
    "PersistentVolumeClaimSpec": CLAIM,
    "PodAffinityTerm": {"labelSelector": {}},
    "PodResourceClaim": {"resourceClaimName": "a"},
    "SecretVolumeSource": {"secretName": "large"},
    "Toleration": {"key": "a"},
    "TopologySpreadConstraint": {"labelSelector": {}},
    "VolumeMount": {"name": "disk"},
}
# The keys of these maps name resources, which need a domain.
RESOURCE_MAPS = {"limits", "requests"}
# These make an item of a list differ from the others.
KEYS = {"metadata", "name", "path", "mountPath", "host", "topologyKey", "port", "containerPort", "uid", "conditionType"}


@dataclass(frozen=True)
class Dimension:
    path: Path
    unit: str
    # What the sample lacks of the field and its parents, outermost first.
    additions: tuple[Change, ...] = field(compare=False)

    def __str__(self) -> str:
        return ".".join(map(str, self.path))

    def in_any_item(self) -> Path:
        return tuple(step if isinstance(step, str) else "*" for step in self.path)


Sizes = tuple[tuple[Dimension, int], ...]


class Schemas:
    def __init__(self, schemas: Json) -> None:
        self.schemas = schemas

    def resolve(self, schema: Json) -> tuple[str, Json]:
        reference = schema.get("allOf", [schema])[0].get("$ref", "").rpartition("/")[2]
        return reference.rpartition(".")[2], self.schemas.get(reference, schema)

    def example(self, key: str | int, schema: Json) -> Json:
        """The smallest value that has what the schema requires."""
        name, schema = self.resolve(schema)
        if name in BY_TYPE:
            return {"Quantity": "1m", "IntOrString": 1}.get(name, BY_TYPE[name][0])
        if "items" in schema:
            return [self.example(key, schema["items"])]
        if "additionalProperties" in schema:
            return {map_key(key, 0): self.example(key, schema["additionalProperties"])}
        if schema.get("type") == "string":
            return EXAMPLES.get(str(key), schema.get("enum", ["YWFh" if schema.get("format") == "byte" else "a"])[0])
        fields = schema.get("properties", {})
        required = [one for one in fields if one in schema.get("required", []) or (one == "name" and name != "ObjectMeta")]
        default = {one: self.example(one, fields[one]) for one in required} | NEEDS.get(name, {})
        return {"integer": 1, "boolean": False}.get(schema.get("type"), default)

    def dimensions(self, value: Json, schema: Json, path: Path = (), additions: tuple[Change, ...] = ()) -> Iterator[Dimension]:
        if value is None or value == []:
            value = self.example(path[-1], schema)
            additions = (*additions, (path, value))
        name, schema = self.resolve(schema)
        if name in BY_TYPE:
            return
        if schema.get("type") in ("string", "integer") and "enum" not in schema:
            yield Dimension(path, CHARACTERS if isinstance(value, str) else COUNT, additions)
        elif "items" in schema:
            yield from (Dimension(path, unit, additions) for unit in (ITEMS, EQUAL_ITEMS, EMPTY_ITEMS))
            # A new item can have the fields that those of the sample exclude, such as another source of a volume.
            is_extended = not additions and isinstance(value[0], dict)
            for index, item in enumerate([*value, None] if is_extended else value):
                yield from self.dimensions(item, schema["items"], (*path, index), additions)
        elif "additionalProperties" in schema and value:
            yield Dimension(path, ITEMS, additions)
            key = next(iter(value))
            yield from self.dimensions(value[key], schema["additionalProperties"], (*path, key), additions)
        else:
            for key, inner in schema.get("properties", {}).items():
                if key not in SKIPPED:
                    yield from self.dimensions(value.get(key), inner, (*path, key), additions)


def map_key(field_name: str | int, number: int) -> str:
    return f"kubernetes.io/k{number}" if field_name in RESOURCE_MAPS else f"k{number}"


def distinct(item: Json, number: int) -> Json:
    if isinstance(item, dict):
        # The name of a mount is that of its volume.
        keys = {"mountPath"} if "mountPath" in item else KEYS
        return {key: distinct(value, number) if key in keys else value for key, value in item.items()}
    if isinstance(item, int):
        return item + number
    if isinstance(item, str) and item.startswith("192.0.2."):
        return f"{ip_address('100.64.0.0') + number}{'/32' if '/' in item else ''}"
    return f"{item}{number}" if isinstance(item, str) else item


def resized(value: Json, dimension: Dimension, size: int) -> Json:
    if dimension.unit == EMPTY_ITEMS:
        return value + [type(value[0])()] * size
    if dimension.unit == EQUAL_ITEMS:
        return value + value[-1:] * (size - 1)
    if isinstance(value, list):
        return value + [distinct(value[-1], number) for number in range(1, size)]
    if isinstance(value, dict):
        return value | {map_key(dimension.path[-1], number): next(iter(value.values())) for number in range(1, size)}
    # Base64 has groups of four characters.
    return "a" * (size + -size % 4) + value if isinstance(value, str) else size


def grown(sample: Json, sizes: Sizes) -> Json:
    """Inner fields grow first, so that a list around one repeats it."""
    result = json.loads(json.dumps(sample))

    def parent(path: Path) -> Json:
        found = result
        for step in path[:-1]:
            found = found[step]
        return found

    for path, value in (addition for dimension, _ in sizes for addition in dimension.additions):
        holder, copy = parent(path), json.loads(json.dumps(value))
        if isinstance(holder, dict):
            holder[path[-1]] = holder.get(path[-1]) or copy
        elif len(holder) == path[-1]:
            holder.append(copy)
    for dimension, size in sorted(sizes, key=lambda pair: -len(pair[0].path)):
        holder = parent(dimension.path)
        holder[dimension.path[-1]] = resized(holder[dimension.path[-1]], dimension, size)
    return result


def ladder(sample: Json, dimension: Dimension, bytes_max: int) -> list[int]:
    """The sizes to try for one field, largest first."""
    if dimension.unit in (EMPTY_ITEMS, COUNT):
        return SIZES[dimension.unit]
    fixed, some = (len(json.dumps(grown(sample, ((dimension, size),)), separators=(",", ":"))) for size in (1, 201))
    # The numbers that make items distinct get longer.
    each = (some - fixed) / 200 + (3 if dimension.unit == ITEMS else 0)
    most = int((bytes_max - fixed) / each)
    return [most, *(size for size in SIZES[dimension.unit] if size < most / 2)]


def is_nested(outer: Dimension, inner: Dimension) -> bool:
    return inner.path[: len(outer.path)] == outer.path


def paired(pair: Sizes) -> Sizes:
    """Two fields share the bytes that each has alone. The outer one comes first."""
    (outer, outer_size), (inner, inner_size) = sorted(pair, key=lambda one: len(one[0].path))
    if COUNT in (outer.unit, inner.unit):
        # The objects that a count asks for are measured too, so their template is smaller.
        return tenth(pair)
    if is_nested(outer, inner):
        outer_size = min(outer_size // 2, OUTER_ITEMS_MAX)
        return (outer, outer_size), (inner, max(inner_size // outer_size // 2, 2))
    return (outer, outer_size // 2), (inner, inner_size // 2)


def tenth(sizes: Sizes) -> Sizes:
    """The sizes of an object with a tenth of the bytes. Work that multiplies two fields falls to a hundredth."""

    def stays(one: Dimension) -> bool:
        return any(one.unit == COUNT or is_nested(other, one) for other, _ in sizes if other != one)

    return tuple((one, size if stays(one) else max(size // 10, 1)) for one, size in sizes)
