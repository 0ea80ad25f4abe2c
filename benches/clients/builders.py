"""Builds the programs of the client benchmark."""

import functools
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

from tests.system.harness import ROOT

HERE = Path(__file__).resolve().parent
TARGET = HERE / "target"
JAVA = ("java", "-Xms512m", "-Xmx512m")


def build(directory: Path, *command: str | Path) -> None:
    subprocess.run(command, cwd=directory, check=True, stdout=sys.stderr)


def java_class_path(pom: Path, name: str) -> str:
    """Compiles a Maven project, and returns its classes and libraries."""
    goal = "org.apache.maven.plugins:maven-dependency-plugin:3.11.0:build-classpath"
    listing = TARGET / f"{name}.classpath"
    build(pom.parent, "mvn", "-q", "-B", "-f", pom, "compile", goal, "-DincludeScope=runtime", f"-Dmdep.outputFile={listing}")
    return f"{pom.parent / 'target/classes'}:{listing.read_text().strip()}"


# Each function builds a language's load generator, and returns the command that runs it for a library.


def go() -> Callable[[str], list[str]]:
    build(HERE / "go", "go", "build", "-o", TARGET / "load-go", ".")
    return lambda _: [str(TARGET / "load-go")]


def node() -> Callable[[str], list[str]]:
    for directory in (ROOT / "clients/typescript", HERE / "node"):
        build(directory, "npm", "ci", "--ignore-scripts", "--no-audit", "--no-fund")
    build(ROOT / "clients/typescript", "npx", "tsc")
    return lambda _: ["node", str(HERE / "node/load.mjs")]


@functools.cache
def install_python_libraries() -> None:
    build(HERE, sys.executable, "-m", "venv", TARGET / "venv")
    build(HERE, TARGET / "venv/bin/pip", "install", "--quiet", "redis[hiredis]~=8.2", "pydantic~=2.14", ROOT / "clients/python")


def python(variant: str = "asyncio") -> Callable[[str], list[str]]:
    install_python_libraries()
    return lambda _: [str(TARGET / "venv/bin/python"), str(HERE / "python/load.py"), variant]


def java() -> Callable[[str], list[str]]:
    commands = {}
    for name, project in (("Kvstore", ROOT / "clients/java/kvstore-client"), ("Etcd", HERE / "java")):
        class_path = f"{TARGET / name}:{java_class_path(project / 'pom.xml', name)}"
        build(HERE / "java/src/bench", "javac", "-cp", class_path, "-d", TARGET / name, "Load.java", f"{name}Load.java")
        commands[name] = [*JAVA, "-cp", class_path, f"bench.{name}Load"]
    return lambda library: commands["Etcd" if library == "jetcd" else "Kvstore"]


def rust() -> Callable[[str], list[str]]:
    build(HERE / "rust", "cargo", "build", "--quiet", "--locked", "--release", "--examples", "--target-dir", TARGET)
    return lambda _: [str(TARGET / "release/examples/load")]


BUILDERS: dict[str, Callable[[], Callable[[str], list[str]]]] = {
    "go": go,
    "node": node,
    "python": python,
    "python-threads": lambda: python("threads"),
    "java": java,
    "rust": rust,
}


# Each function builds a program that measures its own cost, and returns its command.


def typed_go() -> list[str]:
    build(HERE / "go", "go", "build", "-o", TARGET / "values-go", "./values")
    return [str(TARGET / "values-go")]


def typed_node() -> list[str]:
    node()
    return ["node", str(HERE / "node/typed.mjs")]


def typed_python() -> list[str]:
    install_python_libraries()
    return [str(TARGET / "venv/bin/python"), str(HERE / "python/typed.py")]


def typed_java() -> list[str]:
    own = ROOT / "clients/java/kvstore-client"
    libraries = f"{java_class_path(own / 'pom.xml', 'Kvstore')}:{java_class_path(HERE / 'java/lettuce.xml', 'Lettuce')}"
    build(HERE / "java/src/bench", "javac", "-cp", libraries, "-d", TARGET / "Typed", "TypedDocuments.java")
    return [*JAVA, "-cp", f"{TARGET / 'Typed'}:{libraries}", "bench.TypedDocuments"]


def typed_rust() -> list[str]:
    rust()
    return [str(TARGET / "release/examples/values")]


def locks() -> list[str]:
    build(HERE / "go", "go", "build", "-o", TARGET / "locks-go", "./locks")
    return [str(TARGET / "locks-go")]


TYPED_BUILDERS: dict[str, Callable[[], list[str]]] = {
    "go": typed_go,
    "node": typed_node,
    "python": typed_python,
    "java": typed_java,
    "rust": typed_rust,
}
