"""Waiting for conditions."""

import os
import time
from collections.abc import Callable, Mapping

LIMIT_S = float(os.environ.get("KEELSON_WAIT", "30"))
# For programs to start and for leader elections, which a short KEELSON_WAIT must not cut off.
STARTUP_LIMIT_S = max(LIMIT_S, 90)


def reached(condition: Callable[[], object], limit_s: float = LIMIT_S) -> bool:
    deadline = time.monotonic() + limit_s
    pause_s = 0.01
    while not condition():
        if time.monotonic() > deadline:
            return False
        time.sleep(pause_s)
        pause_s = min(pause_s * 1.5, 0.1)
    return True


def until(what: str, condition: Callable[[], object], limit_s: float = LIMIT_S) -> None:
    assert reached(condition, limit_s), f"timed out waiting until {what}"


def differences(expected: Mapping[str, object], seen: Mapping[str, object]) -> list[str]:
    """Compares the expected keys only. A set lists alternatives, and None means absent."""
    return [
        f"{key}: expected {value!r}, seen {seen.get(key)!r}"
        for key, value in expected.items()
        if seen.get(key) not in (value if isinstance(value, set) else [value])
    ]
