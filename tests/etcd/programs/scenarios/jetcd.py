"""Runs ../jetcd/Scenario.java against three nodes."""

from tests.etcd.programs import tools
from tests.etcd.programs.testbed import Testbed, expect, output


def run(bed: Testbed) -> None:
    class_path = f"{tools.jetcd()}/*"
    urls = [member.url for member in bed.cluster(3).members]

    # The scenario is too short to gain from the optimizing compiler.
    java = ["java", "-XX:TieredStopAtLevel=1", "-cp", class_path]
    steps = output([*java, tools.HERE / "jetcd/Scenario.java", *urls], timeout=180)
    expect(steps.split(), ["kv", "watch", "lease", "lock", "election"], "the completed steps")
