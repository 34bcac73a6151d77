"""A small client for the Kubernetes API."""

import base64
import http.client
import json
import ssl
import tempfile
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import yaml

from .wait import STARTUP_LIMIT_S

Json = dict[str, Any]


class ApiError(Exception):
    def __init__(self, status: int, message: str) -> None:
        super().__init__(f"{status}: {message}")
        self.status = status


def collection_path(item: Json) -> str:
    kind = item["kind"].lower()
    plural = f"{kind[:-1]}ies" if kind.endswith("policy") else f"{kind}es" if kind.endswith("s") else f"{kind}s"
    root = "/api/v1" if item["apiVersion"] == "v1" else f"/apis/{item['apiVersion']}"
    namespace = item["metadata"].get("namespace")
    return f"{root}/namespaces/{namespace}/{plural}" if namespace else f"{root}/{plural}"


def object_path(item: Json) -> str:
    return f"{collection_path(item)}/{item['metadata']['name']}"


class Api:
    def __init__(self, kubeconfig: Path) -> None:
        config = yaml.safe_load(kubeconfig.read_text())
        cluster, user = config["clusters"][0]["cluster"], config["users"][0]["user"]
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.load_verify_locations(cadata=base64.b64decode(cluster["certificate-authority-data"]).decode())
        with tempfile.NamedTemporaryFile(buffering=0) as file:
            file.write(base64.b64decode(user["client-certificate-data"]) + base64.b64decode(user["client-key-data"]))
            context.load_cert_chain(file.name)
        server = urlsplit(cluster["server"]).netloc
        self._connection = http.client.HTTPSConnection(server, context=context, timeout=STARTUP_LIMIT_S)

    def call(self, method: str, path: str, body: object = None, content_type: str = "application/json") -> Json:
        data = None if body is None else json.dumps(body).encode()
        self._connection.request(method, path, data, {"Content-Type": content_type})
        response = self._connection.getresponse()
        text = response.read().decode()
        if response.status >= 300:
            raise ApiError(response.status, f"{method} {path}: {text}")
        return dict(json.loads(text))

    def _call_if_present(self, method: str, item: Json) -> Json:
        try:
            return self.call(method, object_path(item))
        except ApiError as error:
            if error.status != 404:
                raise
            return {}

    def get(self, item: Json) -> Json:
        """Returns the stored object, which is empty if there is none."""
        return self._call_if_present("GET", item)

    def delete(self, item: Json) -> None:
        self._call_if_present("DELETE", item)

    def create(self, item: Json) -> Json:
        return self.call("POST", collection_path(item) + "?fieldValidation=Strict", item)

    def patch(self, item: Json, **fields: object) -> Json:
        path = object_path(item) + ("/status" if "status" in fields else "")
        return self.call("PATCH", path + "?fieldValidation=Strict", fields, "application/merge-patch+json")
