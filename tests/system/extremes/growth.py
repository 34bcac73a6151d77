"""Derives from a kind's OpenAPI schema every list, map, text and count that can grow, and builds objects in which they do."""

import json
from collections.abc import Iterator
from dataclasses import dataclass

from variants import BY_TYPE, Change, Json, Path

# The sizes to try for each unit, largest first.
SIZES = {"items": [20_000, 2_000, 200, 20], "characters": [500_000, 5_000], "count": [5_000, 50]}
# The API server sets these, except finalizers, which would keep the object from being deleted.
SKIPPED = {
    *("apiVersion", "kind", "status", "managedFields", "namespace", "resourceVersion", "generation", "selfLink"),
    *("deletionGracePeriodSeconds", "finalizers"),
}
# Valid values for the fields that refuse a plain word.
EXAMPLES: dict[str, Json] = {
    "cidr": "192.0.2.0/24",
    "fieldPath": "metadata.name",
    "image": "keelson.local/web:1",
    "ip": "192.0.2.1",
    "mountPath": "/a",
    "operator": "Exists",
    "resource": "limits.cpu",
}
# These make an item of a list differ from the others.
KEYS = {"name", "path", "mountPath", "host", "topologyKey", "port", "containerPort", "uid", "conditionType"}


@dataclass(frozen=True)
class Dimension:
    path: Path
    unit: str
    # What the sample lacks of the field and its parents, outermost first.
    additions: tuple[Change, ...]

    def __str__(self) -> str:
        return ".".join(map(str, self.path))


Sizes = list[tuple[Dimension, int]]


class Schemas:
    def __init__(self, schemas: Json) -> None:
        self.schemas = schemas

    def resolve(self, schema: Json) -> tuple[str, Json]:
        reference = schema.get("allOf", [schema])[0].get("$ref", "").rpartition("/")[2]
        return reference.rpartition(".")[2], self.schemas.get(reference, schema)

    def example(self, field: str | int, schema: Json) -> Json:
        """The smallest value that has what the schema requires."""
        name, schema = self.resolve(schema)
        if name in BY_TYPE:
            return {"Quantity": "1m", "IntOrString": 1}.get(name, BY_TYPE[name][0])
        if "items" in schema:
            return [self.example(field, schema["items"])]
        if "additionalProperties" in schema:
            return {"a": self.example(field, schema["additionalProperties"])}
        if schema.get("type") == "string":
            return EXAMPLES.get(str(field), schema.get("enum", ["a"])[0])
        fields = schema.get("properties", {})
        required = [key for key in fields if key in schema.get("required", []) or key in ("name", "image")]
        default = {key: self.example(key, fields[key]) for key in required}
        return {"integer": 1, "boolean": False}.get(schema.get("type"), default)

    def dimensions(self, value: Json, schema: Json, path: Path = (), additions: tuple[Change, ...] = ()) -> Iterator[Dimension]:
        if value is None or value == []:
            value = self.example(path[-1], schema)
            additions = (*additions, (path, value))
        name, schema = self.resolve(schema)
        if name in BY_TYPE:
            return
        if schema.get("type") in ("string", "integer") and "enum" not in schema:
            yield Dimension(path, "characters" if isinstance(value, str) else "count", additions)
        elif "items" in schema:
            yield Dimension(path, "items", additions)
            # A new item can have the fields that those of the sample exclude, such as another source of a volume.
            is_extended = not additions and isinstance(value[0], dict)
            for index, item in enumerate([*value, None] if is_extended else value):
                yield from self.dimensions(item, schema["items"], (*path, index), additions)
        elif "additionalProperties" in schema and value:
            yield Dimension(path, "items", additions)
            key = next(iter(value))
            yield from self.dimensions(value[key], schema["additionalProperties"], (*path, key), additions)
        else:
            for key, field in schema.get("properties", {}).items():
                if key not in SKIPPED:
                    yield from self.dimensions(value.get(key), field, (*path, key), additions)


def distinct(item: Json, number: int) -> Json:
    if isinstance(item, dict):
        return {key: distinct(value, number) if key in KEYS else value for key, value in item.items()}
    if isinstance(item, int):
        return item + number
    return f"{item}{number}" if isinstance(item, str) else item


def resized(value: Json, size: int) -> Json:
    if isinstance(value, list):
        return value + [distinct(value[-1], number) for number in range(1, size)]
    if isinstance(value, dict):
        return value | {f"k{number}": next(iter(value.values())) for number in range(1, size)}
    return value + "a" * size if isinstance(value, str) else size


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
        holder[dimension.path[-1]] = resized(holder[dimension.path[-1]], size)
    return result
