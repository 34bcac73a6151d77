#!/usr/bin/env python3
"""Starts a control plane as controller-runtime's envtest does, for test.sh and tests/bench/envtest.sh.

It has the steps, flags and polling intervals of `Environment.Start()` in controller-runtime 0.24.1. It prints the
milliseconds until the store, the API server and the default namespace were there, and runs COMMAND with KUBECONFIG set.
"""

import argparse
import http.client
import json
import os
import re
import socket
import ssl
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

TIMEOUT_S = 60
HEALTH_INTERVAL_S = 0.1
NAMESPACE_INTERVAL_S = 0.05
HOST = "127.0.0.1"


def write_certificates(directory: Path) -> None:
    def issue(name: str, subject: str, *options: str) -> None:
        # `req -newkey` would write PKCS #8, which Java clients take for RSA.
        key = f"ecparam -genkey -noout -name prime256v1 -out {name}.key".split()
        certificate = f"req -x509 -key {name}.key -subj {subject} -out {name}.crt".split()
        for arguments in (key, [*certificate, *options]):
            subprocess.run(["openssl", *arguments], cwd=directory, check=True, capture_output=True)

    leaf = ["-CA", "ca.crt", "-CAkey", "ca.key", "-addext", "basicConstraints=CA:FALSE"]
    issue("ca", "/CN=envtest")
    issue("sa-signer", "/CN=signer")
    issue("apiserver", "/CN=localhost", *leaf, "-addext", f"subjectAltName=IP:{HOST}")
    issue("admin", "/CN=admin/O=system:masters", *leaf, "-addext", "extendedKeyUsage=clientAuth")


def write_kubeconfig(directory: Path, port: int) -> Path:
    cluster = {"server": f"https://{HOST}:{port}", "certificate-authority": "ca.crt"}
    config = {
        "apiVersion": "v1",
        "kind": "Config",
        "current-context": "envtest",
        "contexts": [{"name": "envtest", "context": {"cluster": "envtest", "user": "admin"}}],
        "clusters": [{"name": "envtest", "cluster": cluster}],
        "users": [{"name": "admin", "user": {"client-certificate": "admin.crt", "client-key": "admin.key"}}],
    }
    path = directory / "kubeconfig"
    path.write_text(json.dumps(config))
    return path


def free_ports(count: int) -> list[int]:
    with ExitStack() as stack:
        return [stack.enter_context(socket.create_server((HOST, 0))).getsockname()[1] for _ in range(count)]


def flags_if_in_help(program: Path, name: str, value: str) -> list[str]:
    output = subprocess.run([program, "--help"], check=True, stdout=subprocess.PIPE, stderr=subprocess.STDOUT).stdout
    return [f"--{name}={value}"] if re.search(rf"(?m)^\s*--{name}\b", output.decode()) else []


def store_command(program: Path, directory: Path, port: int, peer_port: int) -> list[str]:
    (directory / "data").mkdir(mode=0o700)
    return [
        str(program),
        f"--advertise-client-urls=http://{HOST}:{port}",
        f"--data-dir={directory}/data",
        f"--listen-client-urls=http://{HOST}:{port}",
        f"--listen-peer-urls=http://{HOST}:{peer_port}",
        *flags_if_in_help(program, "unsafe-no-fsync", "true"),
    ]


def server_command(program: Path, directory: Path, port: int, store_port: int) -> list[str]:
    return [
        str(program),
        "--allow-privileged=true",
        "--authorization-mode=RBAC",
        f"--bind-address={HOST}",
        f"--cert-dir={directory}",
        f"--client-ca-file={directory}/ca.crt",
        "--disable-admission-plugins=ServiceAccount",
        f"--etcd-servers=http://{HOST}:{store_port}",
        f"--secure-port={port}",
        f"--service-account-issuer=https://{HOST}:{port}/",
        f"--service-account-key-file={directory}/sa-signer.crt",
        f"--service-account-signing-key-file={directory}/sa-signer.key",
        "--service-cluster-ip-range=10.0.0.0/24",
        *flags_if_in_help(program, "insecure-port", "0"),
    ]


def answers(connection: http.client.HTTPConnection, path: str) -> bool:
    try:
        connection.request("GET", path)
        response = connection.getresponse()
        response.read()
    except (OSError, http.client.HTTPException):
        connection.close()
        return False
    return response.status == http.HTTPStatus.OK


class Program:
    """A server that is stopped with the stack."""

    def __init__(self, stack: ExitStack, command: list[str], directory: Path) -> None:
        self.log = directory / f"{Path(command[0]).name}.log"
        with self.log.open("wb") as log:
            self.process = subprocess.Popen(command, stdout=log, stderr=log)
        stack.callback(self.stop)

    def wait_for(self, connection: http.client.HTTPConnection, path: str, interval_s: float) -> None:
        deadline = time.monotonic() + TIMEOUT_S
        while not answers(connection, path):
            if self.process.poll() is not None or time.monotonic() > deadline:
                sys.exit(f"error: {path} did not succeed\n{self.log.read_text()}")
            time.sleep(interval_s)

    def wait_until_healthy(self, connection: http.client.HTTPConnection, path: str) -> None:
        # envtest's first probe races with the program's start, and finds the port closed.
        time.sleep(HEALTH_INTERVAL_S)
        self.wait_for(connection, path, HEALTH_INTERVAL_S)

    def stop(self) -> None:
        self.process.terminate()
        try:
            self.process.wait(TIMEOUT_S)
        finally:
            self.process.kill()


def start(stack: ExitStack, assets: Path, directory: Path) -> Path:
    """Returns the kubeconfig."""
    store_port, peer_port, port = free_ports(3)
    write_certificates(directory)
    anonymous = ssl.create_default_context(cafile=directory / "ca.crt")
    admin = ssl.create_default_context(cafile=directory / "ca.crt")
    admin.load_cert_chain(directory / "admin.crt", directory / "admin.key")

    began = time.monotonic()
    store = Program(stack, store_command(assets / "etcd", directory, store_port, peer_port), directory)
    store.wait_until_healthy(http.client.HTTPConnection(HOST, store_port, TIMEOUT_S), "/health")
    times = [time.monotonic()]

    server = Program(stack, server_command(assets / "kube-apiserver", directory, port, store_port), directory)
    server.wait_until_healthy(http.client.HTTPSConnection(HOST, port, timeout=TIMEOUT_S, context=anonymous), "/healthz")
    times.append(time.monotonic())

    connection = http.client.HTTPSConnection(HOST, port, timeout=TIMEOUT_S, context=admin)
    for path in "/api", "/apis", "/api/v1/namespaces/default":
        server.wait_for(connection, path, NAMESPACE_INTERVAL_S)
    times.append(time.monotonic())
    connection.close()
    print(*(round((at - began) * 1000) for at in times), flush=True)
    return write_kubeconfig(directory, port)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("assets", type=Path, help="a directory with etcd and kube-apiserver")
    parser.add_argument("command", nargs=argparse.REMAINDER)
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory, ExitStack() as stack:
        kubeconfig = start(stack, arguments.assets.absolute(), Path(directory))
        if not arguments.command:
            return 0
        return subprocess.call(arguments.command, env={**os.environ, "KUBECONFIG": str(kubeconfig)})


if __name__ == "__main__":
    sys.exit(main())
