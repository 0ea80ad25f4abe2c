"""Builds container images from the final stage of a Dockerfile, without a registry.

The base is a static busybox and nothing else. This machine stands in for the stage `builder`.
"""

import hashlib
import json
import re
import shlex
import shutil
import tempfile
from pathlib import Path
from typing import Any

from tests.system.deploy.scenarios.commands import shell

# Kubernetes ignores these instructions, or has the same default.
IGNORED = {"ARG", "EXPOSE", "HEALTHCHECK", "STOPSIGNAL"}


def build(dockerfile: str, tags: list[str], binary: Path | None = None) -> None:
    """Builds an image, and imports it into containerd. `binary` is the output of the stage `builder`."""
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name)
        root = directory / "root"
        shell(f"""
            mkdir -p {root}/{{bin,etc}}; mkdir -m 1777 {root}/tmp; cp "$(command -v busybox)" {root}/bin
            for applet in $(busybox --list | grep -vx busybox); do ln -s busybox {root}/bin/$applet; done
        """)

        config: dict[str, Any] = {"Env": ["PATH=/usr/local/bin:/bin"]}
        for instruction, arguments in final_stage(dockerfile):
            apply(instruction, arguments, root, config, binary)

        shell(f"tar --numeric-owner -C {root} -cf {directory}/layer.tar .")
        digest = hashlib.sha256((directory / "layer.tar").read_bytes()).hexdigest()
        layers = {"type": "layers", "diff_ids": [f"sha256:{digest}"]}
        image = {"architecture": shell("dpkg --print-architecture"), "os": "linux", "config": config, "rootfs": layers}
        (directory / "config.json").write_text(json.dumps(image))
        (directory / "manifest.json").write_text(json.dumps([{"Config": "config.json", "RepoTags": tags, "Layers": ["layer.tar"]}]))
        shell(f"cd {directory}; tar -cf image.tar layer.tar *.json; ctr --namespace k8s.io images import image.tar")


def final_stage(dockerfile: str) -> list[list[str]]:
    stage = re.split(r"(?m)^FROM .*$", dockerfile)[-1].replace("\\\n", " ")
    return [line.split(maxsplit=1) for line in stage.splitlines() if line and not line.startswith("#")]


def apply(instruction: str, arguments: str, root: Path, config: dict[str, Any], binary: Path | None) -> None:
    match instruction, arguments.split():
        case "RUN", _:
            shell(f"chroot {root} /bin/env PATH=/bin sh -c {shlex.quote(arguments)}")
        case "COPY", ["--from=builder", source, target] if binary and source.startswith("/build/"):
            copy(binary, root, target)
            # Released binaries are static, but test builds need their libraries. The image has no cache of the dynamic loader,
            # so each library that is found by name goes into a default directory.
            for name, path in re.findall(r"(?:(\S+) => )?(/\S+) \(0x", shell(f"ldd {binary} || true")):
                copy(Path(path), root, f"/lib/{name}" if name else path)
        case "COPY", ["--from=builder", source, target]:
            copy(Path(source), root, target)
        case "ENV", variables:
            config["Env"] += variables
        case "WORKDIR", [path]:
            (root / path.lstrip("/")).mkdir(parents=True, exist_ok=True)
            config["WorkingDir"] = path
        case "USER", [user]:
            config["User"] = user
        case "VOLUME", [path]:
            config["Volumes"] = {path: {}}
        case "ENTRYPOINT" | "CMD", _:
            config[instruction.capitalize()] = json.loads(arguments)
        case _:
            assert instruction in IGNORED, f"unsupported instruction: {instruction} {arguments}"


def copy(source: Path, root: Path, target: str) -> None:
    destination = root / target.lstrip("/")
    destination.parent.mkdir(parents=True, exist_ok=True)
    shutil.copy(source, destination)
