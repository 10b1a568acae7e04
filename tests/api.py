#!/usr/bin/env python3
"""Checks that the libraries have all public items of the last release, and no unlisted ones.

An item may move if its old path still leads to it. Types are compared by their names.
"""

import argparse
import gzip
import json
import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

LIBRARIES = ["corosync_client", "corosync_lite", "corosync_os", "pmxcfs", "pvecm"]
# Libraries whose items are released only under the paths by which the others export them.
INNER = ["pmxcfs_core"]
HERE = Path(__file__).resolve().parent
RELEASED = HERE / "vectors/released/api.txt.gz"
ADDED = HERE / "vectors/released/api-added.txt"
# Entry points for this workspace's tests, which are no part of a release.
UNRELEASED = {"fuzzing", "testing"}
# Of the traits that the compiler implements by itself, these can be named.
AUTO_TRAITS = {"Send", "Sync", "UnwindSafe", "RefUnwindSafe"}

Json = dict[str, Any]


def document() -> dict[str, Json]:
    """Has rustdoc describe each library, hidden modules included."""
    names = LIBRARIES + INNER
    # With the features of the whole workspace, for which the dependencies are checked already.
    packages = [f"--package={name.replace('_', '-')}" for name in [*names, "features"]]
    flags = "-D warnings -Z unstable-options --output-format json --document-hidden-items"
    env = os.environ | {"RUSTDOC": str(HERE / "scripts/rustdoc.sh"), "RUSTDOCFLAGS": flags}
    subprocess.run(
        ["cargo", "doc", "--locked", "--no-deps", "--lib", *packages], env=env, check=True
    )
    docs = Path(os.environ.get("CARGO_TARGET_DIR", "target")) / "doc"
    return {name: json.loads((docs / f"{name}.json").read_text()) for name in names}


def show(node: Any) -> str:
    """A type or a signature as text, without the names of modules and parameters."""
    if isinstance(node, list):
        return ", ".join(filter(None, map(show, node)))
    if not isinstance(node, dict):
        return "" if node in (None, False, "none") else str(node)
    if "path" in node:
        args = show(node.get("args"))
        return str(node["path"]).rsplit("::")[-1] + (f"<{args}>" if args else "")
    if "inputs" in node:
        inputs = [it[1] if isinstance(it, list) else it for it in node["inputs"]]
        return f"({show(inputs)}) {show(node['output'])}".strip()
    if "is_mutable" in node:
        return ("&mut " if node["is_mutable"] else "&") + show(node["type"])
    if "slice" in node:
        return f"[{show(node['slice'])}]"
    if "tuple" in node:
        return f"({show(node['tuple'])})"
    return show([value for key, value in sorted(node.items()) if key not in ("id", "lifetime")])


class Libraries:
    def __init__(self, crates: dict[str, Json]) -> None:
        self.crates = crates
        self.by_origin = {
            (*crate["paths"][key]["path"], crate["paths"][key]["kind"]): (name, item)
            for name, crate in crates.items()
            for key, item in crate["index"].items()
            if key in crate["paths"] and item["crate_id"] == 0
        }
        # Of each trait implementation that is written in a library: the trait and the type.
        self.headers = {
            name: [
                (item["id"], [impl["trait"], impl["for"]])
                for item in crate["index"].values()
                if (impl := item["inner"].get("impl"))
                and impl["trait"]
                and not (impl["blanket_impl"] or impl["is_synthetic"])
            ]
            for name, crate in crates.items()
        }

    def item(self, crate: str, key: int | None) -> Json | None:
        found: Json | None = self.crates[crate]["index"].get(str(key))
        return found

    def resolve(self, crate: str, key: int | None) -> tuple[str, Json] | None:
        """Also finds the items that one library exports from another."""
        if item := self.item(crate, key):
            return crate, item
        origin = self.crates[crate]["paths"].get(str(key))
        return self.by_origin.get((*origin["path"], origin["kind"])) if origin else None

    def module(self, crate: str, module: Json, path: str) -> Iterator[str]:
        for key in module["inner"]["module"]["items"]:
            item = self.crates[crate]["index"][str(key)]
            use = item["inner"].get("use")
            name = use["name"] if use else item["name"]
            found = self.resolve(crate, use["id"]) if use else (crate, item)
            if found is None:
                yield f"{path}::{name} from another library"
            elif use and use["is_glob"]:
                yield from self.module(found[0], found[1], path)
            elif name not in UNRELEASED:
                yield from self.describe(found[0], found[1], f"{path}::{name}")

    def describe(self, crate: str, item: Json, path: str) -> Iterator[str]:
        ((kind, inner),) = item["inner"].items()
        if kind == "module":
            yield from self.module(crate, item, path)
        elif kind == "function":
            yield f"{path} fn{show(inner['sig'])}"
        elif kind in ("struct", "enum"):
            yield from self.shape(crate, item, path)
            yield from self.impls(crate, inner["impls"], path)
            if crate in INNER:
                outer = path.split("::")[0]
                yield from self.impls(outer, self.outer_impls(outer, item), path)
        elif kind == "trait":
            members = [self.crates[crate]["index"][str(key)] for key in inner["items"]]
            given = [it for it in members if it["inner"].get("function", {}).get("has_body")]
            required = sorted(it["name"] for it in members if it not in given)
            yield f"{path} trait, requires {show(required)}"
            for member in members:
                yield from self.describe(crate, member, f"{path}::{member['name']}")
        elif kind == "struct_field":
            yield f"{path} field {show(inner)}"
        else:
            yield f"{path} {kind} {show(inner.get('type') if isinstance(inner, dict) else None)}"

    def shape(self, crate: str, item: Json, path: str) -> Iterator[str]:
        """The fields or variants; if a program can list them all, also that there are no others."""
        ((kind, inner),) = item["inner"].items()
        form = inner.get("kind", inner)
        form = next(iter(form.values())) if kind != "enum" and isinstance(form, dict) else form
        if isinstance(form, dict):
            keys = form["variants"] if "variants" in form else form["fields"]
            is_open = form.get("has_stripped_fields") or form.get("has_stripped_variants")
        else:
            keys = form if isinstance(form, list) else []
            is_open = None in keys
        parts = [part for key in keys if (part := self.item(crate, key))]
        yield f"{path} {kind}"
        if not (is_open or "non_exhaustive" in str(item["attrs"])):
            yield f"{path} has {len(parts)} parts"
        for part in parts:
            describe = self.shape if kind == "enum" else self.describe
            yield from describe(crate, part, f"{path}::{part['name']}")

    def outer_impls(self, crate: str, item: Json) -> list[int]:
        """The trait implementations of a library that mention a type of an inner library."""

        def mentions(node: Any) -> bool:
            if isinstance(node, list):
                return any(map(mentions, node))
            if not isinstance(node, dict):
                return False
            found = self.resolve(crate, node["id"]) if "path" in node else None
            return (found is not None and found[1] is item) or mentions(list(node.values()))

        return [key for key, header in self.headers[crate] if mentions(header)]

    def impls(self, crate: str, keys: list[int], path: str) -> Iterator[str]:
        for impl in (it["inner"]["impl"] for key in keys if (it := self.item(crate, key))):
            if impl["trait"] is None:
                for member in filter(None, (self.item(crate, key) for key in impl["items"])):
                    yield from self.describe(crate, member, f"{path}::{member['name']}")
            elif not impl["blanket_impl"] and not impl["is_negative"]:
                name = show(impl["trait"])
                if name in AUTO_TRAITS or not (impl["is_synthetic"] or "Structural" in name):
                    yield f"{path} is {name}"

    def root(self, crate: str) -> Json:
        found: Json = self.crates[crate]["index"][str(self.crates[crate]["root"])]
        return found

    def facts(self) -> set[str]:
        roots = ((name, self.root(name)) for name in LIBRARIES)
        return {fact.strip() for name, root in roots for fact in self.module(name, root, name)}


def additions(facts: set[str], released: set[str]) -> set[str]:
    """The new facts, without the traits and the number of parts of new types."""
    old_items = {fact.split()[0] for fact in released}
    return {
        fact
        for fact in facts - released
        if fact.split()[0] in old_items or fact.split()[1] not in ("is", "has")
    }


def lines(facts: set[str]) -> str:
    return "".join(f"{fact}\n" for fact in sorted(facts))


def report(problem: str, facts: set[str]) -> None:
    sys.stderr.write(lines({f"{problem}: {fact}" for fact in facts}))


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    modes = parser.add_mutually_exclusive_group()
    modes.add_argument("--update", action="store_true", help=f"list the new items in {ADDED.name}")
    modes.add_argument("--release", action="store_true", help=f"freeze all in {RELEASED.name}")
    modes.add_argument("--print", action="store_true", help="print all items")
    options = parser.parse_args()
    os.chdir(HERE.parent)
    facts = Libraries(document()).facts()
    if options.print:
        sys.stdout.write(lines(facts))
        return 0
    released = set(gzip.decompress(RELEASED.read_bytes()).decode().splitlines())
    report("not true any more", released - facts)
    print(f"{len(released & facts)} of {len(released)} facts about released items hold")
    if released - facts:
        return 1
    if options.release:
        RELEASED.write_bytes(gzip.compress(lines(facts).encode(), mtime=0))
        released = facts
    added = additions(facts, released)
    if options.update or options.release:
        ADDED.write_text(lines(added))
    listed = set(ADDED.read_text().splitlines())
    report("new and not listed", added - listed)
    report("listed but gone", listed - added)
    if added != listed:
        print("make private what can be, and then run: tests/api.py --update", file=sys.stderr)
    return int(added != listed)


if __name__ == "__main__":
    sys.exit(main())
