"""Lists the public API of crates as Rust source that stops compiling when the API breaks.

Each line uses one thing: a path, a function with its signature, a constant, a field, a variant,
all fields of a struct, all variants of an enum, or the standard traits of a type. The macro `api!`
gives the line a scope, and `any()` stands for an argument whose type has no public name.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace

from rust_types import Json, TypeWriter, UnnamedTypeError, format_angles, split_enum

TRAITS = re.compile("Clone|Copy|Debug|Default|Display|Eq|Error|FromStr|Hash|Iterator|Ord|PartialEq|Send|Sync")
PRELUDE = re.compile(
    r"std::(?:option|result|vec|string|boxed|clone|marker|default|cmp|iter|convert)::"
    r"(?=(?:Option|Result|Vec|String|Box|Clone|Copy|Send|Sync|Default|Eq|Ord|PartialEq|Iterator)\b)"
)


def walk_module(crate: Json, module: Json, path: str) -> Iterator[tuple[str, int | None]]:
    """Yields each public path with the id of its item."""
    for child in module["inner"]["module"]["items"]:
        item = crate["index"][str(child)]
        use = item["inner"].get("use")
        name, id_ = (use["name"], use["id"]) if use else (item["name"], child)
        target = crate["index"].get(str(id_))
        if use and use["is_glob"]:
            yield from walk_module(crate, target, path)
            continue
        yield f"{path}::{name}", id_
        if target and "module" in target["inner"]:
            yield from walk_module(crate, target, f"{path}::{name}")


def list_paths(crate: Json) -> list[tuple[str, int | None]]:
    """Shortest first."""
    root = crate["index"][str(crate["root"])]
    return sorted(walk_module(crate, root, root["name"]), key=lambda p: (p[0].count(":"), p[0]))


@dataclass(frozen=True)
class Scope:
    """The generic parameters that a line declares, and the type that it is about."""

    types: TypeWriter
    parameters: tuple[str, ...] = ()
    predicates: tuple[str, ...] = ()

    def add_generics(self, generics: Json) -> Scope:
        parameters = (*self.parameters, *self.types.list_parameters(generics).values())
        return Scope(self.types, parameters, (*self.predicates, *self.types.list_predicates(generics)))

    def set_self(self, self_type: str) -> Scope:
        return replace(self, types=replace(self.types, self_type=self_type))

    def find_items(self, ids: list[int | None]) -> list[Json]:
        return [self.types.crate["index"][str(id_)] for id_ in ids if id_ is not None]

    def format_local_type(self, type_: Json) -> str:
        return replace(self.types, can_infer=True).format_type(type_) if type_ else "()"

    def format_line(self, body: str, arguments: Sequence[str] = ()) -> str:
        """After `return` the compiler checks types, but no borrows."""
        where = f" where {', '.join(self.predicates)}" if self.predicates else ""
        head = f"fn f{format_angles(self.parameters)}({', '.join(arguments)}){where}"
        return f"api!({head} {{ return; {body} }});"

    def format_use_of_value(self, body: str) -> str:
        return self.format_line(body, [f"v: {self.types.self_type}"])


def format_call(scope: Scope, path: str, function: Json) -> str:
    scope = scope.add_generics(function["generics"])
    declared, passed = [], []
    for number, (_, type_) in enumerate(function["sig"]["inputs"]):
        try:
            declared.append(f"a{number}: {scope.types.format_type(type_)}")
            passed.append(f"a{number}")
        except UnnamedTypeError:
            if "impl_trait" in str(type_):
                raise
            passed.append("any()")
    generics = format_angles(scope.types.list_parameters(function["generics"]))
    call = f"{path}{'::' if generics else ''}{generics}({', '.join(passed)})"
    if function["header"]["is_unsafe"]:
        call = f"unsafe {{ {call} }}"
    if function["header"]["is_async"]:
        call = f"wait({call})"
    return scope.format_line(f"let _: {scope.format_local_type(function['sig']['output'])} = {call};", declared)


def list_value(scope: Scope, path: str, item: Json) -> Iterator[str]:
    kind, inner = split_enum(item["inner"])
    if kind == "function":
        try:
            yield format_call(scope, path, inner)
        except UnnamedTypeError:
            yield f"// A bound has no public name: {path}"
    elif kind in ("constant", "assoc_const"):
        yield scope.format_line(f"let _: {scope.format_local_type(inner['type'])} = {path};")


def find_fields(scope: Scope, shape: Json) -> tuple[dict[str, str], bool]:
    """Returns the types of the public fields of a struct or variant, and whether these are all."""
    kind, inner = split_enum(shape)
    if inner is None:
        return {}, True
    ids = inner if kind == "tuple" else inner["fields"]
    fields = {f["name"]: scope.format_local_type(f["inner"]["struct_field"]) for f in scope.find_items(ids)}
    return fields, None not in ids and (kind == "tuple" or not inner["has_stripped_fields"])


def is_exhaustive(item: Json) -> bool:
    return "non_exhaustive" not in item["attrs"]


def list_fields(scope: Scope, path: str, item: Json) -> Iterator[str]:
    fields, is_complete = find_fields(scope, item["inner"]["struct"]["kind"])
    for name, type_ in fields.items():
        yield scope.format_use_of_value(f"let _: {type_} = v.{name};")
    if is_complete and is_exhaustive(item):
        yield scope.format_use_of_value(f"let {path} {{ {', '.join(f'{name}: _' for name in fields)} }} = v;")


def list_variants(scope: Scope, path: str, item: Json) -> Iterator[str]:
    enum = item["inner"]["enum"]
    patterns = []
    for variant in scope.find_items(enum["variants"]):
        name, shape = variant["name"], variant["inner"]["variant"]["kind"]
        fields, is_complete = find_fields(scope, shape)
        parts = [f"{field}: f{number}" for number, field in enumerate(fields)]
        parts += [] if is_complete and is_exhaustive(variant) else [".."]
        checks = "".join(f"let _: {type_} = f{number}; " for number, type_ in enumerate(fields.values()))
        content = "" if shape == "plain" else f" {{ {', '.join(parts)} }}"
        yield scope.format_use_of_value(f"if let {path}::{name}{content} = v {{ {checks}}}")
        patterns.append(f"Enum::{name}{' { .. }' if content else ''}")
    if patterns and is_exhaustive(item) and not enum["has_stripped_variants"]:
        yield scope.format_use_of_value(f"use {path} as Enum; let ({' | '.join(patterns)}) = v;")


def list_type(scope: Scope, path: str, item: Json) -> Iterator[str]:
    kind, inner = split_enum(item["inner"])
    lifetimes = ["'static" for parameter in inner["generics"]["params"] if "lifetime" in parameter["kind"]]
    self_type = path + format_angles([*lifetimes, *scope.types.list_parameters(inner["generics"])])
    own = scope.add_generics(inner["generics"]).set_self(self_type)
    yield from (list_fields if kind == "struct" else list_variants)(own, path, item)
    traits = set()
    for block in (found["inner"]["impl"] for found in scope.find_items(inner["impls"])):
        if block["trait"] is None:
            owner = scope.types.format_type(block["for"])
            within = scope.add_generics(block["generics"]).set_self(owner)
            for member in scope.find_items(block["items"]):
                yield from list_value(within, f"<{owner}>::{member['name']}", member)
        elif TRAITS.fullmatch(block["trait"]["path"]) and not (block["is_negative"] or block["blanket_impl"]):
            traits.add(scope.types.format_path({**block["trait"], "args": None}))
    if traits and not own.parameters:
        yield f"api!(fn f() where {self_type}: {' + '.join(sorted(traits))} {{}});"


def list_trait(scope: Scope, path: str, trait: Json) -> Iterator[str]:
    bound = path + format_angles(scope.types.list_parameters(trait["generics"]))
    scope = Scope(scope.types, (f"This: {bound}",)).set_self("This").add_generics(trait["generics"])
    for member in scope.find_items(trait["items"]):
        yield from list_value(scope, f"<This as {bound}>::{member['name']}", member)


def list_crate(crate: Json, public_paths: dict[str, str]) -> Iterator[str]:
    scope = Scope(TypeWriter(crate, public_paths))
    paths = list_paths(crate)
    shortest = {id_: path for path, id_ in reversed(paths)}
    for path, id_ in sorted(paths):
        yield f"use {path} as _;"
        item = crate["index"].get(str(id_))
        if item is None or shortest[id_] != path:
            continue
        kind, inner = split_enum(item["inner"])
        try:
            if kind in ("struct", "enum"):
                yield from list_type(scope, path, item)
            elif kind == "trait":
                yield from list_trait(scope, path, inner)
            else:
                yield from list_value(scope, path, item)
        except UnnamedTypeError:
            yield f"// A bound has no public name: {path}"


def list_api(crates: dict[str, Json]) -> dict[str, str]:
    """Returns the listing of each crate. A crate must come after those that it depends on."""
    public_paths: dict[str, str] = {}
    listings = {}
    for name, crate in crates.items():
        for path, id_ in list_paths(crate):
            if defined := crate["paths"].get(str(id_)):
                public_paths.setdefault("::".join(defined["path"]), path)
        listings[name] = "".join(PRELUDE.sub("", line) + "\n" for line in list_crate(crate, public_paths))
    return listings
