"""The entries of deviations.yaml."""

import re
from dataclasses import dataclass
from pathlib import Path

import yaml

from .compare import Difference


@dataclass(frozen=True)
class Accepted:
    reason: str
    why: str
    case: str
    at: str
    upstream: str
    keelson: str

    def covers(self, form: str, found: Difference) -> bool:
        pairs = (self.case, form), (self.at, found.aspect), (self.upstream, found.nginx), (self.keelson, found.keelson)
        return all(re.fullmatch(pattern, text) for pattern, text in pairs)


ACCEPTED = [Accepted(**entry) for entry in yaml.safe_load(Path(__file__).with_name("deviations.yaml").read_bytes())]
