"""Applies an object, reads a log and runs commands with lightkube."""

# The library is installed only when the suite runs.
# mypy: disable-error-code="import-not-found"

import os

from lightkube import Client, KubeConfig
from lightkube.models.meta_v1 import ObjectMeta
from lightkube.resources.core_v1 import ConfigMap


def check(description: str, expected: object, actual: object) -> None:
    if expected != actual:
        raise SystemExit(f"{description}: expected {expected!r}, got {actual!r}")
    print(f"ok: {description}")


def main() -> None:
    client = Client(KubeConfig.from_file(os.environ["KUBECONFIG"]), field_manager="lightkube")
    for state in ("created", "changed"):
        client.apply(ConfigMap(metadata=ObjectMeta(name="lightkube"), data={"state": state}))
        check(f"apply {state} the object", state, client.get(ConfigMap, "lightkube").data["state"])

    check("logs", "started\n", "".join(client.log("target")))

    for code in (0, 3):
        command = ["sh", "-c", f"echo out; echo err >&2; exit {code}"]
        result = client.exec("target", command=command, stdout=True, stderr=True)
        check(f"exec with exit code {code}", ("out\n", "err\n", code), (result.stdout, result.stderr, result.exit_code))


if __name__ == "__main__":
    main()
