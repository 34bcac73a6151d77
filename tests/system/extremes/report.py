"""The limits of the cost benchmark, and what a run has found."""

from dataclasses import dataclass

from meter import CPU, MEMORY, Costs
from trial import Case, Result

LIMITS = {CPU: 2.0, MEMORY: 100.0}
GROWTH_MAX = 15
# In CPU time, which other work on the machine does not change.
REFUSAL_SECONDS_MAX = 1.0
# The programs that upstream has too, with their names in tests/cluster.sh.
COUNTERPARTS = {"kube-store": "etcd"} | {
    name: name for name in ("kube-apiserver", "kube-controller-manager", "kube-scheduler", "kubelet", "kube-proxy")
}


@dataclass
class Miss:
    case: Case
    # The program and the unit.
    key: tuple[str, str]
    cost: float
    tenth: float | None
    step: str
    # Whether a higher cost upstream excuses it. It does not excuse a slow refusal, or time that grows too fast.
    is_excusable: bool
    upstream: float | None = None

    def is_excused(self) -> bool:
        return self.is_excusable and self.upstream is not None and self.upstream > self.cost

    def __str__(self) -> str:
        others = {"for a tenth": self.tenth, "upstream": self.upstream}
        compared = "".join(f", {cost:.2f} {what}" for what, cost in others.items() if cost is not None)
        return f"{self.case}: {self.key[0]} takes {self.cost:.2f} {self.key[1]} ({self.step}){compared}"


class Report:
    def __init__(self) -> None:
        self.objects = self.refusals = 0
        self.faults: list[str] = []
        self.misses: list[Miss] = []
        # By program and measure, with the case.
        self.worst: dict[tuple[str, str], tuple[float, str]] = {}

    def fail(self, fault: str) -> None:
        self.faults.append(fault)
        print(f"fault: {fault}", flush=True)

    def miss(self, miss: Miss) -> None:
        self.misses.append(miss)
        print(f"over a limit: {miss}", flush=True)

    def note(self, case: Case, result: Result, ratios: Costs) -> None:
        self.refusals += case.is_dry
        self.objects += not case.is_dry
        values = {(name, f"{unit} to refuse" if case.is_dry else unit): cost for (name, unit), cost in result.costs.items()}
        values |= {(name, f"times the {unit} of a tenth"): ratio for (name, unit), ratio in ratios.items() if ratio}
        for key, value in values.items():
            self.worst[key] = max(self.worst.get(key, (value, "")), (value, str(case)))

    def merge(self, other: "Report") -> None:
        self.objects += other.objects
        self.refusals += other.refusals
        self.faults += other.faults
        self.misses += other.misses
        self.worst |= {key: max(worst, self.worst.get(key, worst)) for key, worst in other.worst.items()}

    def comparable(self) -> list[Miss]:
        return [miss for miss in self.misses if miss.is_excusable and miss.key[0] in COUNTERPARTS]

    def failures(self) -> list[str]:
        return self.faults + [str(miss) for miss in self.misses if not miss.is_excused()]

    def __str__(self) -> str:
        lines = [
            f"worst of {name}: {value:.2f} {measure} for {case}" for (name, measure), (value, case) in sorted(self.worst.items())
        ]
        lines += [f"costs upstream more: {miss}" for miss in self.misses if miss.is_excused()]
        lines += [f"FAILED: {failure}" for failure in self.failures()]
        return "\n".join([*lines, f"{self.objects} objects, {self.refusals} refusals, {len(self.failures())} failures"])
