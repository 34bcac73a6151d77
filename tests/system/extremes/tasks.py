"""A directory of tasks, which several clusters work on together."""

import pickle
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

from report import Report


class Tasks:
    """A task's file has the suffix `.open`, then `.taken`, and at last `.done`, when it holds the task's report."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        directory.mkdir(exist_ok=True)

    def write(self, name: str, content: object) -> None:
        (draft := self.directory / f"{name}-draft").write_bytes(pickle.dumps(content))
        draft.rename(self.directory / name)

    def add(self, name: str, task: object) -> None:
        """Keeps a task that an earlier run has added."""
        if not any(self.directory.glob(f"{name}.*")):
            self.write(f"{name}.open", task)

    def named(self, suffix: str) -> list[Path]:
        return sorted(self.directory.glob(f"*{suffix}"))

    def reopen(self) -> None:
        for file in self.named(".taken"):
            file.rename(file.with_suffix(".open"))

    def take(self) -> Iterator[tuple[str, Any]]:
        """In the order of their names. Waits for the tasks of other clusters, because they may add more."""
        while (files := self.named(".open")) or self.named(".taken"):
            if not files:
                time.sleep(1)
                continue
            taken = files[0].with_suffix(".taken")
            with suppress(FileNotFoundError):
                files[0].rename(taken)
                yield taken.stem, pickle.loads(taken.read_bytes())

    def finish(self, name: str, report: Report) -> None:
        self.write(f"{name}.done", report)
        (self.directory / f"{name}.taken").unlink()

    def reports(self) -> list[Report]:
        return [pickle.loads(file.read_bytes()) for file in self.named(".done")]
