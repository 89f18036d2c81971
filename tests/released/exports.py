"""Records the Rust items that a release exports, and checks that today's crates still export them.

    exports.py record COMMIT FILE    writes the facts of the crates in the current directory to FILE
    exports.py check FILE            compares FILE with those crates

Both read the JSON messages of a `cargo check` or `cargo clippy` from standard input, and reuse its output for all dependencies.

A fact is a key and a claim, and a line holds all claims of one key. A change is compatible if every released fact still holds.
Hidden and deprecated items count, and a type may have a new name if the old one is its alias.

    type redoubt_types::Offset: exists
    fields redoubt_replay::sink::GroupsError::Gap: at start    users can name all fields, so none can be added
    variants redoubt_executor::NoticeState: Ended Event Firing    likewise
    fn redoubt_types::Offset::new: (u64) -> Offset | const
    impl redoubt_types::Offset: Clone | Copy | Debug
    same redoubt_archive::JournalArchive: redoubt_archive::Shelf
"""

import json
import os
import re
import subprocess
import sys
import tempfile
from collections import defaultdict
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import Any

Json = Any
Fact = tuple[str, str]

NOT_RELEASED = {"tests", "benches", "examples"}
# The compiler implements these traits, and no program can name them.
UNSTABLE_TRAITS = {"Freeze", "StructuralPartialEq", "TrivialClone", "UnsafeUnpin"}
# In a claim, a type of this workspace is the list of its names, as in «Name,OldName». A record has only the first name.
NAMES = re.compile("«(.*?)»")
# Marks a type that no user can name.
PRIVATE = "\0"


def describe_crates(messages: list[Json], out: Path) -> None:
    """Writes rustdoc's description of each released library, without its optional features, to `out`."""
    if not any(message["reason"] == "build-finished" and message["success"] for message in messages):
        raise SystemExit("Cargo did not check the crates, so their exports are not known")
    host = subprocess.check_output(["rustc", "--print=host-tuple"], text=True).strip()
    command = [*os.environ.get("CARGO", "cargo").split(), "metadata", "--locked", "--format-version=1", "--filter-platform", host]
    metadata = json.loads(subprocess.check_output(command))
    libraries, out_dirs = {}, {}
    for message in messages:
        if message["reason"] == "build-script-executed":
            out_dirs[message["package_id"]] = message["out_dir"]
        elif message["reason"] == "compiler-artifact" and not message["profile"]["test"]:
            kinds, file = message["target"]["kind"], message["filenames"][0]
            # A dependency of a build script has an .rlib, and other features.
            if "proc-macro" in kinds or (("lib" in kinds or "rlib" in kinds) and file.endswith(".rmeta")):
                libraries[message["package_id"]] = Path(file)
    dependencies = {node["id"]: node["deps"] for node in metadata["resolve"]["nodes"]}

    def describe(package: Json, target: Json) -> None:
        command = ["rustdoc", target["src_path"], "--crate-name", target["name"], "--crate-type=lib", "--edition", target["edition"]]
        command += ["-Zunstable-options", "--output-format=json", "--document-hidden-items", "--cap-lints=allow", "-o", str(out)]
        command += [f"-Ldependency={folder}" for folder in {library.parent for library in libraries.values()}]
        for dependency in dependencies[package["id"]]:
            if dependency["pkg"] in libraries and any(use["kind"] is None for use in dependency["dep_kinds"]):
                command += ["--extern", f"{dependency['name']}={libraries[dependency['pkg']]}"]
        variables = {
            # The JSON format is unstable. Cargo must not see this variable, or it would check every dependency again.
            "RUSTC_BOOTSTRAP": "1",
            "CARGO_MANIFEST_DIR": str(Path(package["manifest_path"]).parent),
            "CARGO_PKG_NAME": package["name"],
            "CARGO_PKG_VERSION": package["version"],
            "OUT_DIR": out_dirs.get(package["id"], ""),
        }
        if subprocess.run(command, env=os.environ | variables).returncode != 0:
            raise SystemExit(f"rustdoc can't describe {package['name']}, so its exports are not known")

    with ThreadPoolExecutor(os.cpu_count()) as pool:
        jobs = [
            pool.submit(describe, package, target)
            for package in metadata["packages"]
            if package["id"] in metadata["workspace_members"]
            and NOT_RELEASED.isdisjoint(Path(package["manifest_path"]).relative_to(metadata["workspace_root"]).parts)
            for target in package["targets"]
            if "lib" in target["kind"]
        ]
    for job in jobs:
        job.result()


def variant(value: Json) -> tuple[str, Json]:
    """The name and the content of an enum's value in rustdoc's JSON."""
    return (value, None) if isinstance(value, str) else next(iter(value.items()))


@dataclass(frozen=True)
class Item:
    crate: str
    id: int


class Workspace:
    """The exported items of all crates in a folder of rustdoc's descriptions."""

    def __init__(self, folder: Path) -> None:
        self.crates = {file.stem: json.loads(file.read_bytes()) for file in sorted(folder.glob("*.json"))}
        self.defined = {
            (entry["kind"], *entry["path"]): Item(name, int(id))
            for name, crate in self.crates.items()
            for id, entry in crate["paths"].items()
            if entry["crate_id"] == 0 and id in crate["index"]
        }
        self.paths: dict[Item, list[str]] = defaultdict(list)
        for name, crate in self.crates.items():
            self.visit(Item(name, crate["root"]), name, ())

    def json(self, item: Item) -> Json:
        """None for an item of another project."""
        found = self.crates[item.crate]["index"].get(str(item.id))
        return found if found and found["crate_id"] == 0 else None

    def inner(self, item: Item) -> tuple[str, Json]:
        found = self.json(item)
        return variant(found["inner"]) if found else ("foreign", None)

    def foreign_path(self, item: Item) -> list[str]:
        return list(self.crates[item.crate]["paths"].get(str(item.id), {"path": ["?"]})["path"])

    def definition(self, item: Item) -> Item:
        """Follows `item` into the crate that defines it, and through aliases that only rename a type."""
        entry = self.crates[item.crate]["paths"].get(str(item.id))
        if entry and entry["crate_id"] != 0:
            item = self.defined.get((entry["kind"], *entry["path"]), item)
        kind, alias = self.inner(item)
        if kind == "type_alias" and (path := alias["type"].get("resolved_path")):
            arguments = (path["args"] or {}).get("angle_bracketed", {}).get("args", [])
            passed = [argument.get("lifetime") or argument.get("type", {}).get("generic") for argument in arguments]
            target = self.definition(Item(item.crate, path["id"]))
            if passed == [parameter["name"] for parameter in alias["generics"]["params"]] and self.json(target):
                return target
        return item

    def children(self, parent: Item) -> Iterator[tuple[str, Item]]:
        kind, inner = self.inner(parent)
        for id in inner["variants"] if kind == "enum" else inner["items"] if kind == "module" else []:
            child = Item(parent.crate, id)
            found = self.json(child)
            if not found or (kind == "module" and found["visibility"] != "public"):
                continue
            if use := found["inner"].get("use"):
                target = self.definition(Item(parent.crate, use["id"]))
                yield from self.children(target) if use["is_glob"] else [(use["name"], target)]
            elif found["name"] and not found["inner"].get("module", {}).get("is_stripped"):
                yield found["name"], self.definition(child)

    def visit(self, item: Item, path: str, ancestors: tuple[Item, ...]) -> None:
        if path not in self.paths[item]:
            self.paths[item].append(path)
        if self.inner(item)[0] == "module" and item not in ancestors:
            for name, child in self.children(item):
                self.visit(child, f"{path}::{name}", (*ancestors, item))

    def names(self, item: Item) -> str:
        item = self.definition(item)
        if not (found := self.json(item)):
            path = self.foreign_path(item)
            return path[-1] + PRIVATE * (path[-1] == "?")
        exported = {path.rpartition("::")[2] for path in self.paths.get(item, [])}
        names = sorted(exported or [found["name"]], key=lambda name: (name != found["name"], name))
        return f"«{','.join(names)}»" + PRIVATE * (not exported)

    def facts(self, every_path: bool) -> Iterator[Fact]:
        """Without `every_path`, a type or trait with several paths is described at one of them."""
        for item, paths in self.paths.items():
            paths = sorted(paths, key=lambda path: (not path.startswith(f"{item.crate}::"), len(path), path))
            # Two paths of a function or constant may become two items. Two paths of a type must stay interchangeable.
            has_identity = self.inner(item)[0] in ("struct", "enum", "trait")
            for path in paths[:1] if has_identity and not every_path else paths:
                yield from Describer(self, item).facts(path)
                yield from ((f"same {other}", path) for other in paths if has_identity and other != path)


class Describer:
    """States the facts of one item."""

    def __init__(self, workspace: Workspace, item: Item) -> None:
        self.workspace, self.item = workspace, item
        self.self_type = "Self"

    def member(self, id: int | None) -> Json:
        return None if id is None else self.workspace.json(Item(self.item.crate, id))

    def facts(self, path: str) -> Iterator[Fact]:
        kind, inner = self.workspace.inner(self.item)
        found = self.workspace.json(self.item)
        if kind == "foreign":
            yield f"foreign {path}", self.workspace.foreign_path(self.item)[-1]
        elif kind in ("struct", "enum"):
            self.self_type = self.workspace.names(self.item)
            yield f"type {path}", "exists" + self.generics(inner["generics"])
            yield from self.fields(path, found) if kind == "struct" else self.variants(path, found)
            for id in inner["impls"]:
                yield from self.implementation(path, self.member(id))
        elif kind == "trait":
            yield from self.trait(path, inner)
        else:
            yield from self.value(path, found)

    def value(self, path: str, found: Json) -> Iterator[Fact]:
        kind, inner = variant(found["inner"])
        if kind == "function":
            yield f"fn {path}", self.signature(inner["sig"], inner["header"]) + self.generics(inner["generics"])
            if inner["header"]["is_const"]:
                yield f"fn {path}", "const"
        elif kind in ("constant", "assoc_const", "static"):
            yield f"const {path}", self.type(inner["type"])
        elif kind == "type_alias":
            yield f"alias {path}", self.type(inner["type"])
        else:
            yield f"{kind} {path}", "exists"

    def fields(self, path: str, found: Json) -> Iterator[Fact]:
        kind, inner = variant(found["inner"])
        shape, content = variant(inner["kind"])
        has_names = isinstance(content, dict)
        fields = [self.member(id) for id in (content["fields"] if has_names else content or [])]
        public = [field for field in fields if field and (kind == "variant" or field["visibility"] == "public")]
        for field in public:
            yield f"field {path}", f"{field['name']}: {self.type(field['inner']['struct_field'])}"
        is_complete = len(public) == len(fields) and not (has_names and content["has_stripped_fields"])
        if is_complete and "non_exhaustive" not in found["attrs"]:
            yield f"fields {path}", " ".join(sorted(field["name"] for field in public)) or ("none" if has_names else shape)

    def variants(self, path: str, found: Json) -> Iterator[Fact]:
        variants = [self.member(id) for id in found["inner"]["enum"]["variants"]]
        if "non_exhaustive" not in found["attrs"]:
            yield f"variants {path}", " ".join(sorted(each["name"] for each in variants)) or "none"
        # Users can cast a variant to its number only if no variant has fields.
        has_numbers = all(each["inner"]["variant"]["kind"] == "plain" for each in variants)
        number = -1
        for each in variants:
            given = each["inner"]["variant"]["discriminant"]
            number = int(given["value"]) if given else number + 1
            if has_numbers and "non_exhaustive" not in found["attrs"]:
                yield f"number {path}", f"{each['name']} = {number}"
            for key, claim in self.fields(f"{path}::{each['name']}", each):
                yield (f"unit {path}", each["name"]) if claim == "plain" else (key, claim)

    def implementation(self, path: str, found: Json) -> Iterator[Fact]:
        inner = found["inner"]["impl"] if found else None
        if not inner or inner["blanket_impl"] or inner["is_negative"]:
            return
        members = [member for id in inner["items"] if (member := self.member(id))]
        if not inner["trait"]:
            for member in members:
                if member["visibility"] == "public":
                    yield from self.value(f"{path}::{member['name']}", member)
            return
        claim, implementor = self.path(inner["trait"]), self.type(inner["for"])
        if not implementor.startswith(self.self_type):
            claim += f" for {implementor}"
        for member in members:
            if associated := member["inner"].get("assoc_type"):
                claim += f", {member['name']} = {self.type(associated['type'])}"
        if claim not in UNSTABLE_TRAITS and PRIVATE not in claim:
            yield f"impl {path}", claim

    def trait(self, path: str, inner: Json) -> Iterator[Fact]:
        required = []
        for member in map(self.member, inner["items"]):
            yield from self.value(f"{path}::{member['name']}", member)
            kind, content = variant(member["inner"])
            if not content[{"function": "has_body", "assoc_const": "value", "assoc_type": "type"}[kind]]:
                required.append(member["name"])
        yield f"trait {path}", "needs " + (" ".join(sorted(required)) or "nothing")
        yield f"trait {path}", "extends " + (self.bounds(inner["bounds"]) or "nothing") + self.generics(inner["generics"])
        if inner["is_dyn_compatible"]:
            yield f"trait {path}", "dyn"

    def signature(self, signature: Json, header: Json) -> str:
        inputs = ", ".join("self: " * (name == "self") + self.type(type) for name, type in signature["inputs"])
        output = f" -> {self.type(signature['output'])}" if signature["output"] else ""
        qualifiers = "".join(f"{word} " for word in ("async", "unsafe") if header[f"is_{word}"])
        return f"{qualifiers}({inputs}){output}"

    def generics(self, generics: Json) -> str:
        """The type parameters, whether their bounds stand beside them or after `where`."""
        bounds: dict[str, list[Json]] = {}
        for parameter in generics["params"]:
            kind, content = variant(parameter["kind"])
            if kind != "lifetime" and not content.get("is_synthetic"):
                bounds[parameter["name"]] = list(content.get("bounds", []))
        for predicate in generics["where_predicates"]:
            if bound := predicate.get("bound_predicate"):
                bounds.setdefault(self.type(bound["type"]), []).extend(bound["bounds"])
        listed = ", ".join(f"{name}: {self.bounds(each)}".removesuffix(": ") for name, each in bounds.items())
        return f" where {listed}" if listed else ""

    def bounds(self, bounds: list[Json]) -> str:
        traits = [bound["trait_bound"] for bound in bounds if "trait_bound" in bound]
        names = sorted("?" * (trait["modifier"] == "maybe") + self.path(trait["trait"]) for trait in traits)
        return " + ".join(names + ["'static"] * ({"outlives": "'static"} in bounds))

    def path(self, path: Json) -> str:
        name = self.workspace.names(Item(self.item.crate, path["id"]))
        kind, content = variant(path["args"] or "none")
        if kind == "parenthesized":
            output = f" -> {self.type(content['output'])}" if content["output"] else ""
            return f"{name}({', '.join(map(self.type, content['inputs']))}){output}"
        if kind != "angle_bracketed":
            return name
        arguments = [self.type(argument["type"]) for argument in content["args"] if "type" in argument]
        for constraint in content["constraints"]:
            how, bound = variant(constraint["binding"])
            arguments.append(f"{constraint['name']} = {self.type(bound['type']) if how == 'equality' else self.bounds(bound)}")
        return f"{name}<{', '.join(arguments)}>" if arguments else name

    def type(self, type: Json) -> str:
        match variant(type):
            case "resolved_path", path:
                return self.path(path)
            case "generic", "Self":
                return self.self_type
            # `Infallible` is an alias of `!`.
            case "primitive", "never":
                return "Infallible"
            case "generic" | "primitive", name:
                return str(name)
            case "borrowed_ref", to:
                lifetime = "'static " if to["lifetime"] == "'static" else ""
                return f"&{lifetime}{'mut ' * to['is_mutable']}{self.type(to['type'])}"
            case "tuple", types:
                return f"({', '.join(map(self.type, types))})"
            case "slice", element:
                return f"[{self.type(element)}]"
            case "array", array:
                return f"[{self.type(array['type'])}; {array['len']}]"
            case "impl_trait", bounds:
                return f"impl {self.bounds(bounds)}"
            case "dyn_trait", content:
                return "dyn " + " + ".join(sorted(self.path(trait["trait"]) for trait in content["traits"]))
            case "function_pointer", function:
                return "fn" + self.signature(function["sig"], function["header"])
            case "qualified_path", path:
                return f"{self.type(path['self_type'])}::{path['name']}"
        raise SystemExit(f"{__file__} does not know this kind of type: {type}")


def claims_by_key(facts: Iterator[Fact]) -> dict[str, list[str]]:
    claims = defaultdict(list)
    for key, claim in facts:
        claims[key].append(claim.replace(PRIVATE, ""))
    return claims


def with_first_names(claim: str) -> str:
    return NAMES.sub(lambda names: names[1].partition(",")[0], claim)


def holds(released: str, today: str) -> bool:
    parts = enumerate(NAMES.split(today))
    pattern = "".join(f"(?:{part.replace(',', '|')})" if at % 2 else re.escape(part) for at, part in parts)
    return re.fullmatch(pattern, released) is not None


def record(workspace: Workspace, commit: str, file: Path) -> None:
    claims = claims_by_key(workspace.facts(every_path=False))
    keys = sorted(claims, key=lambda key: key.split()[::-1])
    lines = [f"{key}: {' | '.join(sorted(set(map(with_first_names, claims[key]))))}" for key in keys]
    file.write_text("\n".join([f"# {commit} exports these items. Do not edit: users depend on each line.", *lines, ""]))
    print(f"{file}: {len(lines)} lines")


def check(workspace: Workspace, file: Path) -> None:
    today = claims_by_key(workspace.facts(every_path=True))
    lines = [line.partition(": ") for line in file.read_text().splitlines()[1:]]
    released = [(key, claim) for key, _, claims in lines for claim in claims.split(" | ")]
    if not released:
        raise SystemExit(f"{file} records no exports")
    broken = [
        f"the release has `{key}: {claim}`, but "
        + (f"it is now: {with_first_names(' | '.join(today[key]))}" if today[key] else "that is gone")
        for key, claim in released
        if claim not in today[key] and not any(holds(claim, each) for each in today[key])
    ]
    if broken:
        raise SystemExit("\n".join([*broken, "Released items must keep working. CONTRIBUTING.md says how to change one."]))
    print(f"{len(released)} facts about exported items hold")


def current_workspace() -> Workspace:
    with tempfile.TemporaryDirectory() as folder:
        describe_crates([json.loads(line) for line in sys.stdin], Path(folder))
        return Workspace(Path(folder))


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["record", commit, file]:
            record(current_workspace(), commit, Path(file))
        case ["check", file]:
            check(current_workspace(), Path(file))
        case _:
            raise SystemExit(__doc__)
