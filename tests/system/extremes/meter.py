"""Reads the CPU time and the peak memory of the cluster's programs, which other work on the machine hardly changes."""

import os
import re
import signal
import time
from contextlib import suppress
from pathlib import Path

from cluster import Programs, shell

CPU, MEMORY = "CPU s", "MiB"
# A program that passes one of these is no longer waited for.
RUNAWAY = {CPU: 10.0, MEMORY: 2048.0}
WINDOW_SECONDS = 0.1
# The cluster is at rest when its programs together use less than this share of a core, and no thread waits for one.
REST_SHARE = 0.15
# Work that never ends, such as a probe or a schedule, is measured for this long. A program that is always busy gets longer.
SETTLE_SECONDS, BUSY_SECONDS = 6, 90
NFT_USERS = ("kube-proxy", "keelson-network")
CANARY = """
timeout 120 sh -c 'until kubectl get --raw /readyz 2> /dev/null; do sleep 0.5; done'
kubectl rollout restart deployment target
kubectl rollout status deployment target --timeout 180s
"""

# By program and unit.
Costs = dict[tuple[str, str], float]


class Ended(Exception):
    """A program has ended. The argument is its name."""


def pids() -> dict[str, int]:
    """The container runtime is left out, because it is not ours."""
    files = Path(os.environ["KEELSON_DIR"]).glob("run/*.pid")
    texts = {file.stem: file.read_text() for file in files if file.stem not in ("containerd", "supervisor")}
    # A file is empty for a moment while its program starts.
    return {name: int(text) for name, text in texts.items() if text}


def stat_fields(task: Path) -> list[str]:
    return (task / "stat").read_text().rpartition(")")[2].split()


def cpu_seconds(pid: int) -> float:
    """Includes the helpers that the process has waited for."""
    # Linux derives the clock of a process from its ID.
    own = time.clock_gettime(~pid << 3 | 2)
    return own + sum(map(int, stat_fields(Path(f"/proc/{pid}"))[13:15])) / os.sysconf("SC_CLK_TCK")


def helpers_cpu_seconds(pid: int) -> float:
    """The time of the helpers that are still running."""
    total = 0.0
    for file in Path(f"/proc/{pid}/task").glob("*/children"):
        with suppress(OSError, IndexError):
            total += sum(cpu_seconds(int(child)) for child in file.read_text().split())
    return total


def mebibytes(pid: int, field: str) -> float:
    return int(re.findall(rf"{field}:\s*(\d+)", Path(f"/proc/{pid}/status").read_text())[0]) / 1024


def running() -> set[int]:
    """The other processes of the test host that have a thread on a core, or one that waits for a core or a disk."""
    found = set()
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError, IndexError):
            if any(stat_fields(task)[0] in "RD" for task in (process / "task").iterdir()):
                found.add(int(process.name))
    return found - {os.getpid()}


class Meter:
    """What the programs have used since it was made."""

    def __init__(self) -> None:
        self.pids = pids()
        for pid in self.pids.values():
            # This resets the peak of resident memory.
            with suppress(OSError):
                Path(f"/proc/{pid}/clear_refs").write_text("5")
        self.start = self.totals()

    def totals(self) -> Costs:
        totals: Costs = {}
        for name, pid in self.pids.items():
            try:
                totals |= {(name, CPU): cpu_seconds(pid), (name, MEMORY): mebibytes(pid, "VmHWM")}
                totals[name, CPU] += helpers_cpu_seconds(pid) if name in NFT_USERS else 0
            except (OSError, IndexError):
                raise Ended(name) from None
        return totals

    def costs(self) -> Costs:
        return {key: total - self.start[key] for key, total in self.totals().items()}

    def is_busy(self) -> bool:
        has_helpers = any(helpers_cpu_seconds(pid) for name, pid in self.pids.items() if name in NFT_USERS)
        return has_helpers or bool(running() & set(self.pids.values()))

    def settle(self, at_least: float) -> set[str]:
        """Waits until the cluster is at rest. Returns the programs that were too costly to wait for."""
        began, before, busy_windows = time.monotonic(), self.costs(), 0
        while True:
            time.sleep(WINDOW_SECONDS)
            now, waited = self.costs(), time.monotonic() - began
            used = sum(cost - before[key] for key, cost in now.items() if key[1] == CPU)
            if runaways := {name for (name, unit), cost in now.items() if cost > RUNAWAY[unit]}:
                return runaways
            if waited >= at_least and used < REST_SHARE * WINDOW_SECONDS and not running():
                return set()
            if waited > SETTLE_SECONDS - 1:
                busy_windows = busy_windows + 1 if self.is_busy() else 0
            if waited > (BUSY_SECONDS if busy_windows >= 5 else SETTLE_SECONDS):
                return set()
            before = now


def restart(programs: Programs, names: set[str]) -> None:
    """Makes the supervisor start programs anew, which ends their work and frees the memory that they have kept."""
    if names & {"kube-apiserver", "kube-store"}:
        # These end by themselves if the API is down for longer than they may take to renew their Leases.
        names = names | {"kube-scheduler", "kube-controller-manager"}
    old = {name: pid for name, pid in pids().items() if name in names}
    for ending in (signal.SIGTERM, signal.SIGKILL):
        for pid in old.values():
            with suppress(ProcessLookupError):
                os.kill(pid, ending)
        deadline = time.monotonic() + 3
        while time.monotonic() < deadline and any(Path(f"/proc/{pid}").exists() for pid in old.values()):
            time.sleep(WINDOW_SECONDS)
    deadline = time.monotonic() + 60
    while time.monotonic() < deadline and any(pids().get(name, pid) == pid for name, pid in old.items()):
        time.sleep(WINDOW_SECONDS)
    shell(CANARY)
    programs.started |= {name: state for name, state in programs.state().items() if name in names}
    Meter().settle(1)
