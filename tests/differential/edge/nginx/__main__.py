"""Runs the cases and reports the differences."""

import argparse
import contextlib
import fnmatch
import itertools
import ssl
import sys
import time
from collections import Counter

from .accepted import ACCEPTED, Accepted
from .backend import Backend
from .cases import Case, ordinary
from .client import Proxy, play
from .compare import Difference, differences
from .forms import FORMS, generate

START_TIMEOUT_S = 120
REPORTS_PER_FORM_MAX = 2


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="nginx.sh")
    parser.add_argument("--rounds", type=int, default=6, help="cases of each form")
    parser.add_argument("--form", default="*", help="only the forms that match this shell pattern")
    parser.add_argument("--seed", type=int, required=True)
    parser.add_argument("--host", required=True)
    parser.add_argument("--certificate", required=True)
    parser.add_argument("--backend", type=int, required=True, metavar="PORT")
    for proxy in ("--nginx", "--keelson"):
        parser.add_argument(proxy, type=int, nargs=2, required=True, metavar=("HTTP_PORT", "HTTPS_PORT"))
    return parser.parse_args()


def wait_until_serving(proxy: Proxy, backend: Backend) -> None:
    case, deadline = ordinary("start"), time.monotonic() + START_TIMEOUT_S
    case.tls = True
    while time.monotonic() < deadline:
        with contextlib.suppress(OSError):
            if all(seen["outcome"] == "forwarded, relayed" for seen in play(case, proxy, backend)):
                return
        time.sleep(0.1)
    sys.exit(f"the proxy on port {proxy.https_port} does not serve")


def report(case: Case, found: list[Difference]) -> None:
    print(f"FAIL {case.unusual.name} (TLS: {case.tls}, pipelined: {case.pipelined})")
    for message in (case.unusual.request, case.unusual.reply):
        print(f"    sent {message.head()[:600]!a} {message.body[:40]!a}")
    for difference in found:
        print(f"    {difference.aspect}: nginx {difference.nginx[:100]!a}, keelson {difference.keelson[:100]!a}", flush=True)


def main() -> int:
    arguments = parse_arguments()
    if not (forms := fnmatch.filter(FORMS, arguments.form)):
        sys.exit(f"no form matches {arguments.form}")
    backend, tls = Backend(arguments.host, arguments.backend), ssl.create_default_context(cafile=arguments.certificate)
    proxies = [Proxy(arguments.host, http, https, tls) for http, https in (arguments.nginx, arguments.keelson)]
    for proxy in proxies:
        wait_until_serving(proxy, backend)
    equal, accepted, failed = 0, Counter[Accepted](), Counter[str]()
    for round_number, form in itertools.product(range(arguments.rounds), forms):
        case = generate(arguments.seed, form, round_number)
        found = list(differences(*(play(case, proxy, backend) for proxy in proxies)))
        equal += not found
        accepted.update(entry for entry in ACCEPTED if any(entry.covers(form, each) for each in found))
        if unexplained := [each for each in found if not any(entry.covers(form, each) for entry in ACCEPTED)]:
            failed[form] += 1
            if failed[form] <= REPORTS_PER_FORM_MAX:
                report(case, unexplained)
    for entry in ACCEPTED:
        print(f"{accepted[entry]:6} {entry.case}: {entry.why}")
    cases = arguments.rounds * len(forms)
    print(
        f"seed {arguments.seed}: {cases} cases of {len(forms)} forms, {equal} equal,",
        f"{cases - equal - failed.total()} with accepted differences, {failed.total()} failed",
        *(f"\n{count:6} failed: {form}" for form, count in failed.items()),
    )
    return 1 if failed else 0


sys.exit(main())
