"""Installs the programs under test at pinned versions, once, into ~/.cache/kvstore-tools."""

import functools
import os
import shutil
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

from tests.system.harness import require

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[2]
CACHE = Path.home() / ".cache/kvstore-tools"

COREDNS = "1.15.0"
JETCD = "0.8.7"
PATRONI = "4.1.6"
POSTGRESQL = "18.6"
TRAEFIK = "3.7.1"
# Patroni's database driver and the library under its etcd client.
PATRONI_LIBRARIES = ("psycopg2-binary==2.9.13", "python-etcd==0.4.5")


def install_once(name: str, install: Callable[[Path], None]) -> Path:
    prefix = CACHE / name
    marker = prefix / "installed"
    if not marker.exists():
        print(f"installing {name}", flush=True)
        # An interrupted installation may have left an incomplete directory.
        shutil.rmtree(prefix, ignore_errors=True)
        install(prefix)
        marker.touch()
    return prefix


def installer(*command: str | Path) -> None:
    require(shutil.which(command[0]), f"{command[0]} is not on PATH, and is needed to install the program under test")
    status = subprocess.run(command, stdout=sys.stderr, check=False).returncode
    require(status == 0, f"{command[0]} failed with exit code {status}")


def conda(prefix: Path, *packages: str) -> None:
    channel = ["--override-channels", "--channel=conda-forge"]
    installer("micromamba", "create", "--quiet", "--yes", f"--prefix={prefix}", *channel, *packages)


def go_build(module: Path, *arguments: str | Path) -> None:
    # The flags match those in .ci/etcd-tools, so that both share Go's build cache.
    installer("env", "CGO_ENABLED=0", "go", "build", "-C", module, "-trimpath", "-ldflags=-w", *arguments)


@functools.cache
def etcd_tool(name: str) -> Path:
    """Returns the path of `etcd`, `etcdctl`, `etcdutl` or `benchmark`."""
    optional = [name] if name == "benchmark" else []
    directory = subprocess.check_output([str(ROOT / ".ci/etcd-tools"), *optional], text=True)
    return Path(directory.strip()) / name


@functools.cache
def kubernetes() -> Path:
    """Returns the directory of kubeadm, kubectl and the control plane's binaries."""
    return Path(subprocess.check_output([ROOT / ".ci/kubernetes-tools"], text=True).strip())


def coredns() -> Path:
    """Builds CoreDNS, because conda-forge has only 1.8.4, whose etcd client sends an invalid `:authority` header."""

    def install(prefix: Path) -> None:
        shutil.copytree(HERE / "coredns", prefix)
        (prefix / "go.mod").write_text(f"module coredns\n\nrequire github.com/coredns/coredns v{COREDNS}\n")
        go_build(prefix, "-mod=mod", "-o", "coredns", ".")

    return install_once(f"coredns-{COREDNS}", install) / "coredns"


def traefik() -> Path:
    return install_once(f"traefik-{TRAEFIK}", lambda prefix: conda(prefix, f"traefik={TRAEFIK}")) / "bin/traefik"


def lua() -> list[str]:
    """Returns the command that runs Lua with lua-cjson, both from the distribution's Debian packages."""

    def install(prefix: Path) -> None:
        prefix.mkdir(parents=True)
        installer("env", "-C", prefix, "apt-get", "download", "-qq", "lua5.1", "lua-cjson")
        for package in prefix.glob("*.deb"):
            installer("dpkg", "--extract", package, prefix)

    prefix = install_once("lua-cjson", install)
    modules = next(prefix.glob("usr/lib/*/lua/5.1"))
    return ["env", f"LUA_CPATH={modules}/?.so", str(prefix / "usr/bin/lua5.1")]


def jetcd() -> Path:
    """Returns a directory with the jar files of jetcd and its dependencies."""

    def install(prefix: Path) -> None:
        goal = "org.apache.maven.plugins:maven-dependency-plugin:3.11.0:copy-dependencies"
        properties = [f"-Djetcd.version={JETCD}", f"-DoutputDirectory={prefix}"]
        installer("mvn", "--quiet", "--batch-mode", "--file", HERE / "jetcd/pom.xml", goal, *properties)

    return install_once(f"jetcd-{JETCD}", install)


def patroni(prefix: Path) -> Path:
    """Installs Python, Patroni and PostgreSQL into the prefix, and returns the directory of the binaries.

    Only the downloads are cached, because PostgreSQL may run as a user who cannot read CACHE, and cannot be moved.
    """
    conda(prefix, f"postgresql={POSTGRESQL}", "python=3.15", "pip")
    pip = ["-m", "pip", "install", "--quiet", "--root-user-action=ignore"]
    installer(prefix / "bin/python", *pip, f"patroni[etcd3]=={PATRONI}", *PATRONI_LIBRARIES)
    return prefix / "bin"


def kvstore() -> str:
    binary = os.environ.get("KVSTORE", str(ROOT / "target/debug/kvstore"))
    found = shutil.which(binary)
    require(found, f"{binary} is not an executable; build kvstore, or set KVSTORE to its path")
    return os.path.abspath(found or binary)


def objects(directory: Path) -> Path:
    """Builds objects.go into the directory, with the etcd client that the module in tests/etcd/go pins."""
    binary = directory / "objects"
    go_build(HERE.parent / "go", "-o", binary, HERE / "objects.go")
    return binary
