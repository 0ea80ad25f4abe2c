"""Tests the API check on a tiny facade and its internal crate: python3 scripts/compat/rust_api/test.py"""

import os
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

from listing import list_api
from record import Record, breaking_additions, parse, removals, render
from rustdoc import Workspace

TYPES = """
pub struct Point { pub x: u32 }
pub struct Handle { id: u8 }
pub enum Change { Put(Point), Tick }
pub enum Level { Low, High }
#[non_exhaustive] pub enum Open { First }
pub trait Store { fn get(&self); fn put(&self) {} }
mod private { pub struct Receipt { pub index: u64 } }
#[doc(hidden)] pub fn apply(change: Change) -> private::Receipt { loop {} }
#[macro_export] macro_rules! table { () => {} }
"""
INTERNAL = TYPES + "pub mod working { pub enum Change { Put(crate::Point), Tick } }"
FACADE = "pub use demo_internal::{Change, Handle, Level, Open, Point, Store, apply, table};"


def document(directory: Path, internal: str, facade: str) -> None:
    def run(source: str, command: str) -> None:
        arguments = f'{command} - --edition 2024 --crate-type lib --cap-lints allow --cfg feature="testing"'.split()
        arguments += ["--out-dir", str(directory), "-L", str(directory)]
        subprocess.run(arguments, input=source, text=True, check=True, env={**os.environ, "RUSTC_BOOTSTRAP": "1"})

    rustdoc = "rustdoc -Z unstable-options --output-format json --document-private-items --document-hidden-items"
    run(internal, "rustc --emit metadata --crate-name demo_internal")
    run(internal, f"{rustdoc} --crate-name demo_internal")
    run(facade, f"{rustdoc} --crate-name demo --extern demo_internal")


def describe(internal: str, facade: str, released: Record) -> Record:
    with tempfile.TemporaryDirectory() as directory:
        document(Path(directory), internal, facade)
        return list_api(Workspace(Path(directory)), released)


def edited(*replacements: tuple[str, str]) -> str:
    source = INTERNAL
    for old, new in replacements:
        assert old in source, old
        source = source.replace(old, new, 1)
    return source


class ApiCheck(unittest.TestCase):
    released = describe("", TYPES, set())

    def test_text_round_trip(self) -> None:
        self.assertEqual(parse(render(self.released)), self.released)

    def test_internal_changes_are_invisible(self) -> None:
        internal = edited(("enum Level", "enum OldLevel"), ("change: Change", "renamed: Alias"))
        internal += """
            pub type Alias = Change;
            pub trait PointExt { fn norm(&self) {} }
            impl PointExt for Point {}
            impl From<working::Change> for Change { fn from(_: working::Change) -> Self { loop {} } }
        """
        self.assertEqual(describe(internal, FACADE.replace("Level", "OldLevel as Level"), self.released), self.released)

    def test_changes_are_detected(self) -> None:
        internal = edited(
            ("pub x: u32", "pub x: u32, y: u32"),
            ("id: u8", "id: std::cell::Cell<u8>"),
            ("Low, High", "High, Low"),
            ("fn put(&self) {}", "fn put(&self);"),
            ("index: u64", "index: u32"),
            ("change: Change", "change: working::Change"),
        )
        current = describe(internal, FACADE.replace(", table", ""), self.released)

        changed = {path.rpartition("::")[2] for path, _ in removals(self.released, current)}
        self.assertEqual(changed, {"Point", "Handle", "Level", "Store", "Receipt", "apply()", "table!"})

    def test_breaking_additions_are_distinguished(self) -> None:
        internal = edited(
            ("pub x: u32", "pub x: u32, pub y: u32"),
            ("Tick", "Tick, Split"),
            ("fn get(&self);", "fn get(&self) {} fn scan(&self); fn count(&self) {}"),
            ("id: u8", "id: u8, pub name: u8"),
            ("First", "First, Second"),
        )
        facade = FACADE.replace("apply", "Point as Dot") + '#[cfg(feature = "testing")] pub use demo_internal::apply;'
        current = describe(internal, facade, self.released)

        self.assertEqual(removals(self.released, current), set())
        breaking = {fact for _, fact in breaking_additions(self.released, current)}
        self.assertEqual(breaking, {"field y: u32", "variant Split", "required fn scan(&self)", "#[testing]"})

    def test_only_compatible_additions_can_be_listed(self) -> None:
        directory = Path(self.enterContext(tempfile.TemporaryDirectory()))
        released = directory / "released"
        released.write_text(render(self.released))
        additions = directory / "additions"
        additions.touch()

        def check(*options: str) -> int:
            command = [sys.executable, "-B", *map(str, (Path(__file__).parent, directory, released, additions)), *options]
            return subprocess.run(command, capture_output=True, check=False).returncode

        document(directory, INTERNAL + "impl Point { pub fn leaked() {} }", FACADE)
        self.assertEqual([check(), check("--update"), check()], [1, 0, 0])

        document(directory, edited(("Tick", "Tick, Split")), FACADE)
        additions.write_text("demo::Change\n  variant Split\n")
        self.assertEqual([check(), check("--update")], [1, 1])


if __name__ == "__main__":
    unittest.main()
