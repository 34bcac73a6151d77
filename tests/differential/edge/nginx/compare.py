"""Finds the differences between what a case showed under each proxy."""

from collections.abc import Iterator
from dataclasses import dataclass

from .client import Observation

ABSENT = "(absent)"


@dataclass(frozen=True)
class Difference:
    aspect: str
    nginx: str
    keelson: str


def differences(nginx: list[Observation], keelson: list[Observation]) -> Iterator[Difference]:
    prefixes = ["previous "] * (len(nginx) - 2) + ["", "next "]
    has_diverged = False
    for prefix, theirs, ours in zip(prefixes, nginx, keelson, strict=True):
        if theirs["outcome"] == ours["outcome"] != "hangs":
            for aspect in sorted(theirs | ours):
                if theirs.get(aspect) != ours.get(aspect):
                    yield Difference(prefix + aspect, theirs.get(aspect, ABSENT), ours.get(aspect, ABSENT))
        # After different outcomes nginx is no guide, but the next request must still be served properly or not at all.
        elif not (has_diverged and ours["outcome"] in ("closed", "forwarded, relayed")):
            has_diverged = True
            yield Difference(prefix + "outcome", theirs["outcome"], ours["outcome"])
