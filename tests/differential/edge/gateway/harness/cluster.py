"""What a test does to the cluster: creating objects and waiting for their status."""

import functools
import itertools
import json
import os
import time
from collections.abc import Callable
from datetime import datetime
from pathlib import Path

import yaml

from .api import Api, Json
from .objects import CONTROLLER, GROUP, gateway_class, resource
from .traffic import Client
from .wait import LIMIT_S, STARTUP_LIMIT_S, differences, reached, until

POOL = "198.51.100.64-198.51.100.250"
ACCEPTED = {"Accepted": "True/Accepted", "ResolvedRefs": "True/ResolvedRefs"}
PROGRAMMED = {"Accepted": "True/Accepted", "Programmed": "True/Programmed"}
HEALTHY = ACCEPTED | PROGRAMMED

_serial = itertools.count(1)


@functools.cache
def bundle() -> list[Json]:
    """The standard CRDs and their admission policy."""
    files = sorted(Path(os.environ["GATEWAY_CRDS"]).glob("*.yaml"))
    assert files, "GATEWAY_CRDS holds no manifests"
    return [item for file in files for item in yaml.load_all(file.read_text(), yaml.CSafeLoader) if item]


def age(item: Json) -> None:
    """Waits until new objects are younger than this one. Timestamps have whole seconds."""
    created = datetime.fromisoformat(item["metadata"]["creationTimestamp"]).timestamp()
    until("the next second", lambda: time.time() >= created + 1)


def _status_facts(entry: Json, generation: int | None, expected: Json) -> Json:
    facts = {"attachedListenerSets": 0, **entry}
    facts["kinds"] = sorted(kind["kind"] for kind in entry.get("supportedKinds", []) if kind["group"] == GROUP)
    conditions = entry.get("conditions", [])
    facts["current"] = bool(conditions) and all(one.get("observedGeneration") == generation for one in conditions)
    for one in conditions:
        any_reason = isinstance(expected.get(one["type"]), bool)
        facts[one["type"]] = (
            {"True": True, "False": False}.get(one["status"]) if any_reason else "{status}/{reason}".format(**one)
        )
    return facts


class Cluster:
    """An expected condition is `STATUS/REASON`, or a boolean for any reason. All conditions must be of the current generation."""

    def __init__(self, api: Api) -> None:
        self.api = api
        self._created: list[Json] = []

    def create(self, *items: Json) -> Json:
        """Creates objects that last until `clean_up`, and returns the last one as stored."""
        self._created += items
        return [self.api.create(item) for item in items][-1]

    def clean_up(self) -> None:
        for item in reversed(self._created):
            self.api.delete(item)

    def install_crds(self) -> None:
        for item in bundle():
            self.api.create(item)
        for item in bundle():
            if item["kind"] == "CustomResourceDefinition":
                until("the CRD is established", functools.partial(self._is_established, item), STARTUP_LIMIT_S)
        self.expect(gateway_class("keelson"), STARTUP_LIMIT_S, Accepted="True/Accepted")

    def _is_established(self, crd: Json) -> bool:
        return any((one["type"], one["status"]) == ("Established", "True") for one in self.status(crd).get("conditions") or [])

    def gateway(self, *listeners: Json, name: str | None = None, **spec: object) -> Json:
        """Creates a Gateway that outlasts the test, so that no later one gets its address."""
        spec = {"gatewayClassName": "keelson", "listeners": listeners, **spec}
        return self.api.create(resource("Gateway", name or f"gateway-{next(_serial)}", spec=spec))

    def client(self, gateway: Json) -> Client:
        self.expect(gateway, Programmed="True/Programmed")
        (address,) = self.status(gateway)["addresses"]
        assert address["type"] == "IPAddress"
        return Client(address["value"])

    def attach(self, *routes: Json) -> Json:
        """Creates routes, waits until they are accepted, and returns the last one."""
        last = self.create(*routes)
        for route in routes:
            self.expect_parent(route, None, **ACCEPTED)
        return last

    def status(self, item: Json) -> Json:
        return dict(self.api.get(item).get("status", {}))

    def services(self, gateway: Json | None = None) -> list[Json]:
        """The Services that were made for one Gateway, or for any."""
        selector = f"{GROUP}/gateway-name" + (f"%3D{gateway['metadata']['name']}" if gateway else "")
        items = self.api.call("GET", f"/api/v1/services?labelSelector={selector}")["items"]
        return [{"apiVersion": "v1", "kind": "Service", **item} for item in items]

    def expect(self, item: Json, limit_s: float = LIMIT_S, **expected: object) -> None:
        self._expect_entry(item, lambda status: [status], expected, limit_s)

    def expect_listener(self, item: Json, name: str, **expected: object) -> None:
        self._expect_entry(item, lambda status: [one for one in status.get("listeners", []) if one["name"] == name], expected)

    def expect_parent(self, item: Json, parent: Json | None = None, **expected: object) -> None:
        """Checks the entry of a route or policy for this reference, or else its only one."""

        def select(status: Json) -> list[Json]:
            ours = [one for one in status.get("parents", []) + status.get("ancestors", []) if one["controllerName"] == CONTROLLER]
            return [one for one in ours if not differences(parent or {}, one.get("parentRef") or one["ancestorRef"])]

        self._expect_entry(item, select, expected)

    def _expect_entry(self, item: Json, select: Callable[[Json], list[Json]], expected: Json, limit_s: float = LIMIT_S) -> None:
        def faults() -> list[str]:
            stored = self.api.get(item)
            entries = select(stored.get("status", {}))
            if len(entries) != 1:
                return [f"expected one matching entry in {stored.get('status')}"]
            facts = _status_facts(entries[0], stored.get("metadata", {}).get("generation"), expected)
            found = differences({"current": True, **expected}, facts)
            return [*found, json.dumps(entries[0])] if found else []

        assert reached(lambda: not faults(), limit_s), "\n".join([f"{item['kind']} {item['metadata']['name']}", *faults()])
