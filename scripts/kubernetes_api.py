"""Validates a manifest with a real kube-apiserver on the loopback interface, for scripts/check-kubernetes."""

import json
import secrets
import subprocess
from pathlib import Path
from typing import Any, TypeAlias

from server_harness import HOST, ServerError, free_port, spawned, wait_until

# A Kubernetes object or a part of one, parsed from JSON.
Object: TypeAlias = dict[str, Any]
NAMESPACE = "shop"


def validate(manifest: Path, programs: Path, work: Path, own_address: str) -> dict[str, Object]:
    """Applies the manifest twice under the restricted Pod Security Standard. Returns the stored objects by kind.

    `own_address` is an address of this machine other than loopback, which the API server refuses to advertise.
    """
    token, key = secrets.token_hex(), work / "service-account.key"
    (work / "tokens").write_text(f"{token},admin,1,system:masters\n")
    subprocess.run(["openssl", "genrsa", "-out", key, "2048"], check=True, capture_output=True)
    port, etcd_url = free_port(), f"http://{HOST}:{free_port()}"
    etcd = [f"--data-dir={work}/etcd", f"--listen-client-urls={etcd_url}", f"--advertise-client-urls={etcd_url}"]
    api_server = [
        f"--etcd-servers={etcd_url}",
        f"--bind-address={HOST}",
        f"--secure-port={port}",
        f"--advertise-address={own_address}",
        f"--cert-dir={work}",
        f"--token-auth-file={work}/tokens",
        f"--service-account-issuer=https://{HOST}",
        f"--service-account-key-file={key}",
        f"--service-account-signing-key-file={key}",
    ]
    client = [
        f"{programs}/kubectl",
        "--kubeconfig=/dev/null",
        f"--cache-dir={work}/cache",
        f"--server=https://{HOST}:{port}",
        f"--certificate-authority={work}/apiserver.crt",
        f"--token={token}",
        f"--namespace={NAMESPACE}",
        "--warnings-as-errors",
    ]

    def kubectl(*words: str) -> str:
        return subprocess.check_output([*client, *words], text=True)

    def is_ready() -> bool:
        if server.poll() is not None:
            raise ServerError("kube-apiserver has exited")
        return subprocess.run([*client, "get", "--raw=/readyz"], capture_output=True, check=False).returncode == 0

    with (
        spawned(programs / "etcd", *etcd, log=work / "etcd.log"),
        spawned(programs / "kube-apiserver", *api_server, log=work / "kube-apiserver.log") as server,
    ):
        wait_until("kube-apiserver", is_ready)
        kubectl("create", "namespace", NAMESPACE)
        kubectl("label", "namespace", NAMESPACE, "pod-security.kubernetes.io/warn=restricted")
        for _ in range(2):
            kubectl("apply", "--validate=strict", f"--filename={manifest}")
        print(f"kube-apiserver {json.loads(kubectl('get', '--raw=/version'))['gitVersion']} accepts the manifest")
        stored = json.loads(kubectl("get", f"--filename={manifest}", "--output=json"))
    return {item["kind"]: item for item in stored["items"]}
